"""Follows a packet through the loaded rules of nftables and of iptables' legacy tables.

A condition that is not understood may or may not match, and both ways are followed. A packet is therefore
known to be dropped only if every way drops it.
"""

from __future__ import annotations

import dataclasses
import fnmatch
import ipaddress
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Literal

from kubeboot.components.network import firewall
from kubeboot.host.api import HostView
from kubeboot.host.model import Chain, IptablesTable, Rule

LEGACY_TOOLS = ("iptables-legacy", "ip6tables-legacy")
"""For a legacy table, the tool's name takes the place of the family."""
_FAMILIES = {4: ("ip", "inet", LEGACY_TOOLS[0]), 6: ("ip6", "inet", LEGACY_TOOLS[1])}
_NO_EFFECT = re.compile(
    r'\bcounter( packets \d+ bytes \d+)?|\bcomment "[^"]*"|xt match "comment"|\blog( prefix "[^"]*")?'
)
_VERDICT = re.compile(r'(?:^| )(accept|drop|return|reject\b.*|xt target "REJECT"|(?:jump|goto) \S+)$')
_OTHER_VERDICT = re.compile(r"\b(vmap|queue|xt target|xt_[A-Z]+|jump|goto|accept|return)\b")
_CONDITION = re.compile(
    r"([io]if(?:name)?|ip6? [sd]addr|(?:tcp|udp|th) [sd]port|meta (?:l4|nf)proto|ip protocol|ip6 nexthdr|"
    r"ct state) (!= )?(\{[^}]*\}|[\w\":@]\S*)(?: (?![&|./^])|$)"
)
_LEGACY_OPTIONS = {
    "-i": "iifname", "-o": "oifname", "-s": "{} saddr", "-d": "{} daddr", "-p": "meta l4proto",
    "--dport": "th dport", "--dports": "th dport", "--ctstate": "ct state", "--state": "ct state",
}  # fmt: skip
_LEGACY_NO_EFFECT = re.compile(
    r'-m (tcp|udp|multiport|conntrack|state|comment) |--comment ("[^"]*"|\S+) | --reject-with \S+'
)

Outcome = Rule | Chain | Literal["accept", "return", "unknown"]
"""A rule that drops the packet, a chain whose policy does, or another end."""


@dataclasses.dataclass(frozen=True)
class Packet:
    """A class of packets. The addresses may be ranges, and an empty field can have any value."""

    hook: str
    source: str
    destination: str
    arrives: str = ""
    leaves: str = ""
    protocol: str = ""
    port: int = 0
    state: str = "new"

    @property
    def version(self) -> int:
        return 6 if ":" in self.source + self.destination else 4


@dataclasses.dataclass(frozen=True)
class Filter:
    """The chains that packets enter, and the rules of each chain, without the cluster's own tables."""

    chains: Sequence[Chain]
    rules: Mapping[tuple[str, str, str], Sequence[Rule]]

    def find_drop(self, packet: Packet) -> Rule | Chain | None:
        """Return the rule, or the chain with the policy, that is certain to drop the packet."""
        for chain in self.chains:
            *earlier, last = self.outcomes(chain, packet)
            if not isinstance(last, str) and not any(isinstance(each, str) for each in earlier):
                return last
        return None

    def outcomes(self, chain: Chain, packet: Packet) -> list[Outcome]:
        """Return everything that may happen to the packet in this chain."""
        if chain.hook != packet.hook or chain.family not in _FAMILIES[packet.version]:
            return ["accept"]
        policy: Outcome = chain if chain.policy == "drop" else "accept"
        return [policy if each == "return" else each for each in self._walk(chain, chain.name, packet)]

    def _walk(self, base: Chain, name: str, packet: Packet) -> Iterator[Outcome]:
        for rule in self.rules.get((base.family, base.table, name), ()):
            conditions, verdict = _parse(rule)
            matches = _matches(conditions, packet) if verdict else False
            if matches is False:
                continue
            results = self._follow(base, rule, verdict, packet)
            comes_back = verdict.startswith("jump") and "return" in results
            yield from (each for each in results if not (comes_back and each == "return"))
            if matches and not comes_back:
                return
        yield "return"

    def _follow(self, base: Chain, rule: Rule, verdict: str, packet: Packet) -> list[Outcome]:
        match verdict.split():
            case ["jump" | "goto", target]:
                return list(dict.fromkeys(self._walk(base, target.strip('"'), packet)))
            case ["accept"]:
                return ["accept"]
            case ["return"]:
                return ["return"]
            case ["unknown"]:
                return ["unknown"]
        return [rule]


def read(host: HostView) -> Filter:
    """Return the filter that is loaded on the machine."""
    chains = [each for each in host.nft_chains() if each.hook and not firewall.is_cluster_table(each.table)]
    rules = list(host.nft_rules()) if chains else []
    for table in host.iptables():
        if table.tool in LEGACY_TOOLS and table.name != "nat":
            chains += _legacy_chains(table)
            rules += (Rule(table.tool, table.name, *each.partition(" ")[::2]) for each in table.rules)
    by_chain: dict[tuple[str, str, str], list[Rule]] = {}
    for rule in rules:
        by_chain.setdefault((rule.family, rule.table, rule.chain), []).append(rule)
    dormant = {(rule.family, rule.table) for rule in rules if not rule.chain}
    return Filter([each for each in chains if (each.family, each.table) not in dormant], by_chain)


def _legacy_chains(table: IptablesTable) -> Iterator[Chain]:
    for name in ("PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"):
        yield Chain(
            table.tool, table.name, name, name.lower(), "drop" if name in table.dropping else "accept"
        )


def _parse(rule: Rule) -> tuple[str, str]:
    """Return a rule's conditions, and its verdict if it has one."""
    text = _translate(rule) if rule.family in LEGACY_TOOLS else rule.text
    text = " ".join(_NO_EFFECT.sub("", text).split())
    if verdict := _VERDICT.search(text):
        return text[: verdict.start()], verdict[1]
    return text, "unknown" if _OTHER_VERDICT.search(text) else ""


def _translate(rule: Rule) -> str:
    """Return a legacy rule in nft's syntax. Unknown options stay, and so count as not understood."""

    def option(found: re.Match[str]) -> str:
        negation, name, value = found.groups()
        if name in ("-j", "-g"):
            verdict = f"{'jump' if name == '-j' else 'goto'} {value}"
            is_built_in = value in ("ACCEPT", "DROP", "REJECT", "RETURN", "QUEUE")
            return value.lower() if is_built_in else verdict
        if name not in _LEGACY_OPTIONS:
            return found[0]
        key = _LEGACY_OPTIONS[name].format("ip6" if ":" in value else "ip")
        return f"{key} {'!= ' if negation else ''}{value.replace('+', '*')}"

    return re.sub(r"(?<!\S)(! )?(-\S+) ([^\s!-]\S*)", option, _LEGACY_NO_EFFECT.sub("", rule.text))


def _matches(conditions: str, packet: Packet) -> bool | None:
    """Return whether all such packets meet the conditions, or none of them; otherwise None."""
    results: list[bool | None] = []
    position = 0
    while found := _CONDITION.match(conditions, position):
        key, negation, text = found.groups()
        result = _any(_equals(key, value.strip(' "'), packet) for value in text.strip("{}").split(","))
        results += (_has_header(key.split()[0], packet), None if result is None else result != bool(negation))
        position = found.end()
    if False in results:
        return False
    return None if None in results or position < len(conditions) else True


def _any(results: Iterable[bool | None]) -> bool | None:
    found = set(results)
    return True if True in found else None if None in found else False


def _has_header(name: str, packet: Packet) -> bool | None:
    if name in ("tcp", "udp"):
        return name == packet.protocol if packet.protocol else None
    return name != ("ip6" if packet.version == 4 else "ip")


def _equals(key: str, value: str, packet: Packet) -> bool | None:
    if value.startswith("@") or value == "vmap" or not re.match(r"[\w:]", value) or key.endswith("sport"):
        return None
    if key.endswith("addr"):
        return _is_within(packet.source if key.endswith("saddr") else packet.destination, value)
    if key.endswith("dport"):
        ports = re.fullmatch(r"(\d+)(?:[-:](\d+))?", value)
        return int(ports[1]) <= packet.port <= int(ports[2] or ports[1]) if ports and packet.port else None
    if key[1:3] == "if":
        link = packet.arrives if key[0] == "i" else packet.leaves
        return fnmatch.fnmatchcase(link, value) if link else None
    own = {"ct state": packet.state, "meta nfproto": f"ipv{packet.version}"}.get(key, packet.protocol)
    return own == value.lower() if own and not value[0].isdigit() else None


def _is_within(addresses: str, value: str) -> bool | None:
    try:
        own, listed = ipaddress.ip_network(addresses), ipaddress.ip_network(value, strict=False)
    except ValueError:
        return None
    if own.version != listed.version or not own.overlaps(listed):
        return False
    return True if own.prefixlen >= listed.prefixlen else None
