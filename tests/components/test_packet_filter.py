"""A packet counts as dropped only if the loaded rules leave it no other way."""

from __future__ import annotations

import itertools

import pytest

from kubeboot.components.effective import packet_filter
from kubeboot.host.model import Chain, IptablesTable, Rule
from tests.fakes.host import FakeHost

QUERY = packet_filter.Packet("forward", "10.244.0.0/24", "10.244.1.0/24", "cni0", "flannel.1", "udp", 53)
ALWAYS = (
    "", "counter packets 1 bytes 60", 'iifname "cni0" oifname "flannel*"', 'oifname != "docker0"',
    "ip saddr 10.0.0.0/8", "udp dport { 1-100, 8472 }", "meta l4proto udp ct state new",
)  # fmt: skip
NEVER = (
    'iifname != "docker0" oifname "docker0"', "ct state established,related", "tcp dport != 22",
    "ip6 saddr != fd00::/8", "ip daddr != 10.244.0.0/16", 'oifname "docker0" xt match "conntrack"',
)  # fmt: skip
SOMETIMES = (
    "meta length > 1400", "ip saddr @banned", "ip saddr 10.244.0.7", "limit rate 1/second",
    'iifname . oifname { "cni0" . "eth0" }', "ct state ! established", "ip saddr & 0.0.0.1 == 0.0.0.1",
)  # fmt: skip


def is_dropped(policy: str, **chains: list[str]) -> bool:
    host = FakeHost()
    host.chains.append(Chain("inet", "site", "base", "forward", policy))
    host.earlier_rules += (Rule("inet", "site", name, text) for name in chains for text in chains[name])
    return packet_filter.read(host).find_drop(QUERY) is not None


def test_a_drop_is_certain_if_it_always_matches_and_no_earlier_rule_can_accept() -> None:
    for first, second in itertools.product((*ALWAYS, *NEVER, *SOMETIMES), repeat=2):
        expected, drop = first in NEVER and second in ALWAYS, f'{second} drop comment "accept"'
        assert is_dropped("accept", base=[f"{first} accept", drop]) == expected, (first, second)
        assert is_dropped("accept", base=["jump own"], own=[f"{first} return", drop]) == expected
        assert is_dropped("accept", base=[f"{first} goto empty", drop]) == expected
        never = first in NEVER or second in NEVER
        assert is_dropped("drop", base=[f"{first} jump own"], own=[f"{second} accept"]) == never


@pytest.mark.parametrize("rule", ["queue to 1", 'iifname vmap { "cni0" : accept }', "ip saddr vmap @zones"])
def test_an_unknown_verdict_may_accept(rule: str) -> None:
    assert not is_dropped("drop", base=[rule])


@pytest.mark.parametrize(
    ("rule", "accepts"),
    [
        ('-i cni+ -m comment --comment "for pods" -j ACCEPT', True),
        ("-p udp -m multiport --dports 22,50:60 -j ACCEPT", True),
        ("-m mark --mark 0x1 -j ACCEPT", True),
        ("-j NFQUEUE --queue-num 1", True),
        ("! -s 10.244.0.0/16 -j ACCEPT", False),
        ("-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT", False),
        ("-j DOCKER-USER", False),
    ],
)
def test_legacy_tables_count_too(rule: str, accepts: bool) -> None:
    host = FakeHost()
    host.iptables_tables.append(
        IptablesTable("iptables-legacy", "filter", (), (f"FORWARD {rule}",), ("FORWARD",))
    )
    assert (packet_filter.read(host).find_drop(QUERY) is None) == accepts
