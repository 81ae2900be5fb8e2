"""The rules of iptables, in nftables and in the kernel's older tables, which nft does not show."""

from __future__ import annotations

from collections.abc import Iterator

from kubeboot.host import parse
from kubeboot.host.command import Command, Query
from kubeboot.host.commands import sh
from kubeboot.host.model import IptablesTable

TOOLS = ("iptables-nft", "ip6tables-nft", "iptables-legacy", "ip6tables-legacy")
_SAVE = """\
for tool; do
    command -v "$tool-save" >/dev/null || continue
    echo "TOOL $tool"
    "$tool-save" 2>/dev/null
done
exit 0
"""
_EMPTY = """\
built_in='PREROUTING|INPUT|FORWARD|OUTPUT|POSTROUTING'
line="table [^ ]* [^ ]* [{]|[[:space:]]*(chain ($built_in) [{]|type .* policy accept;|[}])?"
nft list chains 2>/dev/null | grep -E '^table ip6? (filter|nat|mangle) ' | while read -r _ family name _; do
    nft list table "$family" "$name" 2>&1 | grep -qvxE "$line" || echo "table $family $name"
done
"""


def tables() -> Query[tuple[IptablesTable, ...]]:
    """Query the tables of all installed variants."""
    return Query(sh("iptables", _SAVE, *TOOLS), lambda out: tuple(_tables(out.decode(errors="replace"))))


def _tables(text: str) -> Iterator[IptablesTable]:
    for part in text.split("TOOL ")[1:]:
        tool, _, saved = part.partition("\n")
        for table in f"\n{saved}".split("\n*")[1:]:
            name, *lines = table.splitlines()
            chains = [line[1:].split() for line in lines if line.startswith(":")]
            rules = (line.removeprefix("-A ") for line in lines if line.startswith("-A "))
            own, dropping = (tuple(c[0] for c in chains if c[1] == policy) for policy in ("-", "DROP"))
            yield IptablesTable(tool, name, own, tuple(rules), dropping)


def empty_tables() -> Query[tuple[tuple[str, str], ...]]:
    """Query the tables filter, nat and mangle in nftables that have no rules and accept all packets."""
    return Query(sh("empty tables", _EMPTY), parse.nft_tables)


def delete(table: IptablesTable) -> Command:
    """Delete these chains and rules in one transaction. Reads the text of `deletion` on stdin."""
    return Command((f"{table.tool}-restore", "--noflush", "--wait"), repeatable=False)


def deletion(table: IptablesTable) -> bytes:
    """Return the input of `iptables-restore --noflush`. A chain is flushed before it is deleted."""
    lines = (
        f"*{table.name}",
        *(f"-D {rule}" for rule in table.rules),
        *(f"-F {chain}" for chain in table.chains),
        *(f"-X {chain}" for chain in table.chains),
        "COMMIT",
    )
    return "".join(f"{line}\n" for line in lines).encode()
