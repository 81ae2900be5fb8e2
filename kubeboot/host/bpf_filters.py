"""The commands that read and delete the BPF programs which are attached to an interface as tc filters."""

from __future__ import annotations

import re

from kubeboot.host.command import Command, Query
from kubeboot.host.model import BpfFilter

DIRECTIONS = ("ingress", "egress")
_FILTER = re.compile(r"^filter protocol (\S+) pref (\d+) bpf (?:chain 0 )?handle (\S+) (\S+)", re.MULTILINE)
_NO_LINK = b"Cannot find device"


def filters(link: str, direction: str) -> Query[tuple[BpfFilter, ...]]:
    """Query the filters of one direction."""

    def parse(out: bytes) -> tuple[BpfFilter, ...]:
        return tuple(BpfFilter(link, direction, *row) for row in _FILTER.findall(out.decode()))

    argv = ("tc", "filter", "show", "dev", link, direction)
    return Query(argv, parse, if_absent=((),), absent_messages=(_NO_LINK,))


def delete(each: BpfFilter) -> Command:
    """Delete one filter, and keep others with the same priority."""
    selector = ("protocol", each.protocol, "pref", each.priority, "handle", each.handle, "bpf")
    argv = ("tc", "filter", "delete", "dev", each.link, each.direction, *selector)
    return Command(argv, (_NO_LINK,), repeatable=False)
