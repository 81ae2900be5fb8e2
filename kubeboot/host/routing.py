"""The commands that read and change routes and policy routing rules, in both IP families."""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Iterable

from kubeboot.host.command import NOT_FOUND_STATUS, Command, Query
from kubeboot.host.model import MAIN_TABLE, UNREACHABLE, DeviceRoute, RoutingRule

_KERNEL_PROTOCOL = "2"
_RULE = re.compile(r"^(\d+):\s+from all (.*?) ?lookup (\d+)\s*$", re.MULTILINE)
_UNREACHABLE_RULE = re.compile(r"^(\d+):\s+from all (to \S+) (?:7|unreachable)\b", re.MULTILINE)


def routes() -> Query[tuple[DeviceRoute, ...]]:
    """Query the routes of all tables, except default routes and those that the kernel has added."""
    return Query(("ip", "-Numeric", "-json", "route", "show", "table", "all"), _parse_routes)


def _parse_routes(out: bytes) -> tuple[DeviceRoute, ...]:
    return tuple(
        DeviceRoute(str(ipaddress.ip_network(row["dst"])), row["dev"], int(row.get("table", MAIN_TABLE)))
        for row in json.loads(out or b"[]")
        if "dev" in row and "type" not in row and row.get("protocol") != _KERNEL_PROTOCOL
        if re.search("[.:]", row["dst"])
    )


def change_routes() -> Command:
    """Apply the lines of `route_changes` from standard input."""
    absent = (b"No such process", b"FIB table does not exist", b"No such file or directory")
    return Command(("ip", "-force", "-batch", "-"), absent)


def route_changes(verb: str, changed: Iterable[DeviceRoute]) -> bytes:
    """Return the lines that `replace` or `delete` these routes."""
    lines = (f"route {verb} {each.destination} dev {each.device} table {each.table}\n" for each in changed)
    return "".join(lines).encode()


def rules(version: int) -> Query[tuple[RoutingRule, ...]]:
    """Query the rules of one IP family that apply to all source addresses."""

    def parse(out: bytes) -> tuple[RoutingRule, ...]:
        rows = _RULE.findall(out.decode())
        rows += [(*row, UNREACHABLE) for row in _UNREACHABLE_RULE.findall(out.decode())]
        return tuple(RoutingRule(version, int(priority), int(table), text) for priority, text, table in rows)

    return Query(
        ("ip", "-Numeric", f"-{version}", "rule", "show"),
        parse,
        if_absent=((),),
        absent_messages=(b"not supported",),
        absent_statuses=(NOT_FOUND_STATUS,),
    )


def add_rule(rule: RoutingRule) -> Command:
    return Command((*_rule_command("add", rule), *rule.selector.split()), (b"File exists",))


def delete_rule(rule: RoutingRule) -> Command:
    return Command(_rule_command("delete", rule), (b"No such file or directory",))


def _rule_command(verb: str, rule: RoutingRule) -> tuple[str, ...]:
    return ("ip", f"-{rule.version}", "rule", verb, "priority", str(rule.priority), "table", str(rule.table))
