"""The summary of a plan as data, which is both its last JSON document and the source of its Markdown."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from kubeboot.base import printable
from kubeboot.cli.console import Terminal
from kubeboot.cli.output import long_lists, text, upgrade_plan
from kubeboot.cli.runtime import Runtime
from kubeboot.engine.events import Decision, Emit, Event, Notice, StepFinished
from kubeboot.operations.up import flat_settings
from kubeboot.operations.up.summary import PlanResult
from kubeboot.operations.upgrade.preview import UpgradePlan


class Summary:
    """Keeps the warnings among a dry run's events, and passes all events on."""

    def __init__(self, runtime: Runtime, feed: Emit) -> None:
        self._runtime, self._feed = runtime, feed
        self._notices: list[Notice] = []

    def emit(self, event: Event) -> None:
        if isinstance(event, Notice) and event.level != "info":
            self._notices.append(event)
        self._feed(event)

    def describe_upgrade(self, upgrade: UpgradePlan) -> str:
        """Return the versions, stages and findings of an upgrade as text."""
        runtime = self._runtime
        return runtime.summarize(printable.edited(upgrade_plan.describe(upgrade), runtime.advice.adapt_fixes))

    def to_data(self, result: PlanResult) -> dict[str, Any]:
        """Return the summary, without secrets."""
        adapt, before, after = self._runtime.advice.adapt, result.before, result.after
        findings = result.upgrade.findings if result.upgrade else ()
        warnings = (
            *((each.host, adapt(_describe(each))) for each in self._notices),
            *(
                (each.host, f"{each.level}: {each.name}: {each.message}; {adapt(each.hint)}")
                for each in findings
            ),
        )
        data = {
            "cluster": {"name": result.cluster_name, "id": result.cluster_id, "compared": result.is_compared},
            "disruptions": [
                {
                    "action": first.action,
                    "machines": [each.machine for each in alike],
                    "message": first.description,
                }
                for alike in long_lists.group(
                    result.disruptions, lambda each: (each.action, each.description)
                )
                for first in alike[:1]
            ],
            "outages": _by_message((step.host, step.outage) for step in result.steps if step.outage),
            "settings": [
                {"name": name, "from": _value(before.get(name)), "to": _value(after.get(name))}
                for name in flat_settings.differing(before, after)
                if result.cluster_id is not None or _is_requested(name, result)
            ],
            "lacking": list(result.lacking),
            "warnings": _by_message(warnings),
            "changes": list(_changes(result.steps)),
            **({"upgrade": upgrade_plan.to_data(result.upgrade)} if result.upgrade else {}),
        }
        return dict(_map_text(data, self._runtime.redactor.redact))


def _is_requested(name: str, result: PlanResult) -> bool:
    """A new cluster has every setting, so only those are listed that the user has written."""
    return name.startswith(("hosts.", "addons.")) or name in result.requested


def _value(value: flat_settings.Value | None) -> object:
    return None if value is None else json.loads(value.shown)


def _describe(notice: Notice) -> str:
    if isinstance(notice, Decision):
        return f"error: `up` would exit with 1, because {notice.message}; {notice.hint}"
    return f"{notice.level}: {notice.message}"


def _by_message(pairs: Iterable[tuple[str, str]]) -> list[dict[str, Any]]:
    groups = long_lists.group(dict.fromkeys(pairs), lambda pair: pair[1])
    return [{"machines": [name for name, _ in alike if name], "message": alike[0][1]} for alike in groups]


def _changes(steps: Sequence[StepFinished]) -> Iterator[dict[str, Any]]:
    """Yield the machines whose steps differ only in names and addresses, with the steps of the first."""
    by_machine = long_lists.group(steps, lambda step: step.host)
    lines = {own[0].host: [text.format_planned_step(step, Terminal()) for step in own] for own in by_machine}

    def pattern(name: str) -> tuple[str, ...]:
        return tuple(sorted(long_lists.pattern(" ".join(line.split()), [name]) for line in lines[name]))

    for names in long_lists.group(lines, pattern):
        yield {"machines": names, "steps": lines[names[0]]}


def _map_text(data: Any, change: Callable[[str], str]) -> Any:  # noqa: ANN401 - JSON
    if isinstance(data, dict):
        return {key: _map_text(value, change) for key, value in data.items()}
    if isinstance(data, list | tuple):
        return [_map_text(each, change) for each in data]
    return change(data) if isinstance(data, str) else data
