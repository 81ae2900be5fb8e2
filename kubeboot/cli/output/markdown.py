"""The last JSON document of `plan` or `up` as Markdown, for a pull request.

Whatever comes from a file or a machine stands in a code block, where it can be no link, mention or HTML.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from kubeboot.base import printable
from kubeboot.cli.output import long_lists, text

Data = Mapping[str, Any]

SECTION_CHARACTERS = 8000
"""GitHub refuses a comment of more than 65,536 characters."""
_LINE_CHARACTERS = 600
_FAILED = ("failed", "unreachable", "skipped")


def of_error(error: Data) -> str:
    lines = (error["message"], *error.get("output", "").splitlines(), *_hint(error))
    return _section(f"## kubeboot has failed with {error['reason']}", lines)


def of_result(kind: str, data: Data) -> str:
    failed = [host for host in data["hosts"] if host["state"] in _FAILED]
    if kind != "PlanResult":
        title = "## kubeboot up has failed" if failed else "## kubeboot up has finished"
        return _section(title, _outcomes(data["hosts"]))
    return printable.blocks(
        f"## kubeboot plan: {_verdict(data, has_failed=bool(failed))}",
        _section("### Failures", _outcomes(failed)),
        _section("### Disruptions and deletions", _disruptions(data), "diff"),
        _section("### Changed settings", _settings(data["settings"]), "diff"),
        _section("### Stored settings that the file lacks, and that stay", data["lacking"]),
        _section("### Stages of the upgrade", _stages(data.get("upgrade", {}))),
        _section("### Warnings", map(_on_machines, data["warnings"])),
        _section("### Changes", _changes(data["changes"]), "diff"),
    )


def _verdict(data: Data, *, has_failed: bool) -> str:
    if has_failed:
        return "`up` would fail"
    if not data["cluster"]["compared"]:
        return "the API is down, so the settings were not compared"
    if data["cluster"]["id"] is None:
        return "a new cluster would be created"
    if all(host["state"] == "ok" for host in data["hosts"]):
        return "nothing would change"
    return "changes with disruptions" if data["disruptions"] else "changes without a disruption"


def _outcomes(hosts: Iterable[Data]) -> Iterator[str]:
    for first, *others in long_lists.group(
        hosts, lambda host: (host["state"], host["message"], host["hint"])
    ):
        outcome = ": ".join(filter(None, (text.HOST_STATES[first["state"]][0], first["message"])))
        yield f"{_names(host['host'] for host in (first, *others))}: {outcome}"
        yield from _hint(first)


def _hint(data: Data) -> list[str]:
    return [f"  hint: {data['hint']}"] if data.get("hint") else []


def _disruptions(data: Data) -> Iterator[str]:
    for each in data["disruptions"]:
        sign = "-" if each["action"] in ("remove", "demote", "delete") else "!"
        yield f"{sign} {each['action']:<8} {_on_machines(each)}"
    yield from (f"! {'outage':<8} {_on_machines(each)}" for each in data["outages"])


def _settings(settings: Iterable[Data]) -> Iterator[str]:
    for each in settings:
        sides = (
            (sign, value) for sign, value in (("-", each["from"]), ("+", each["to"])) if value is not None
        )
        yield from (
            f"{sign} {each['name']}: {json.dumps(value, ensure_ascii=False)}" for sign, value in sides
        )


def _stages(upgrade: Data) -> Iterator[str]:
    for step in upgrade.get("steps", ()):
        yield f"to {step['to']}" + (f" (read {step['notes']} first)" if step["notes"] else "")
        for number, stage in enumerate(step["stages"], 1):
            yield f"  {number}. {stage['title']}: {_names(stage['machines'])}"


def _changes(groups: Iterable[Data]) -> Iterator[str]:
    for group in groups:
        first, *others = group["machines"]
        yield f"# {_names(group['machines'])}" + (f", as on {first}" if others else "")
        yield from group["steps"]


def _on_machines(entry: Data) -> str:
    return ": ".join(filter(None, (_names(entry["machines"]), entry["message"])))


def _names(machines: Iterable[str]) -> str:
    return long_lists.summarize(text.format_hosts(machines)).replace(" (-v lists all)", "")


def _section(title: str, lines: Iterable[str], language: str = "text") -> str:
    """Return the title and a code block that no line can close, or nothing if there are no lines."""
    rows = [printable.escape(line) for line in lines]
    shown, room = list[str](), SECTION_CHARACTERS
    for row in (row if len(row) <= _LINE_CHARACTERS else f"{row[:_LINE_CHARACTERS]}…" for row in rows):
        if (room := room - len(row) - 1) < 0:
            shown.append(f"… and {len(rows) - len(shown)} more lines, which `-o json` prints")
            break
        shown.append(row)
    fence = "`" * max([3, *(len(run) + 1 for row in shown for run in re.findall("`+", row))])
    return printable.lines(title, "", f"{fence}{language}", *shown, fence) if shown else ""
