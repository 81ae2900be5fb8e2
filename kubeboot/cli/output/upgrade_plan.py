"""The versions, stages and findings of an upgrade or its rollback, as text and as JSON."""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Iterable, Iterator
from typing import Any

from kubeboot.base import printable
from kubeboot.cli.output import results
from kubeboot.fleet.runs.staged_run import Stage
from kubeboot.operations.upgrade.preview import UpgradePlan


def to_data(found: UpgradePlan) -> dict[str, Any]:
    return {
        "from": found.source,
        "to": found.target,
        "changes": found.has_changes,
        "notes": found.notes[found.target],
        "steps": [
            {
                "to": version,
                "notes": notes,
                "replacesKubelets": version not in found.skipped_by_kubelets,
                "rollsBackTo": found.rollbacks[version],
                "stages": _stages_data(found.later_stages.get(version, found.stages)),
            }
            for version, notes in found.notes.items()
        ],
        "versions": [dataclasses.asdict(change) for change in found.versions],
        "stages": _stages_data(found.stages),
        "drained": found.drained,
        "findings": [results.finding_data(finding) for finding in found.findings],
    }


def _stages_data(stages: Iterable[Stage]) -> list[dict[str, Any]]:
    return [{"title": stage.title, "machines": stage.machines} for stage in stages]


def _describe_stages(found: UpgradePlan) -> Iterator[str]:
    """Yield a block for each list of stages. Consecutive minor versions with the same stages share one."""

    def numbered(version: str) -> tuple[str, ...]:
        stages = found.later_stages.get(version, found.stages)
        return tuple(f"  {n}. {s.title}: {', '.join(s.machines)}" for n, s in enumerate(stages, 1))

    for lines, versions in itertools.groupby((*found.between, found.target), numbered):
        title = f"stages, for {' and then for '.join(versions)}:" if found.between else "stages:"
        yield printable.lines(title, *lines)
    if found.drained:
        yield f"Nodes to drain: {', '.join(found.drained)}"
    if found.skipped_by_kubelets:
        yield f"kubelets and kube-proxy skip {' and '.join(found.skipped_by_kubelets)}, without a drain"
    if found.between:
        second = (*found.between, found.target)[1]
        yield (
            f"`kubeboot upgrade abort` rolls back by one minor version: once the stages for {second} have"
            f" begun, the cluster cannot return to {found.source}; after the upgrade it can return to"
            f" {found.between[-1]}"
        )


def describe(found: UpgradePlan) -> str:
    rows = [(c.component, ", ".join(c.running), c.target) for c in found.versions]
    blocks = [results.format_table(("COMPONENT", "CURRENT", "TARGET"), rows)]
    if found.has_changes:
        blocks += _describe_stages(found)
    notes = "" if found.is_rollback else " and ".join(filter(None, found.notes.values()))
    if found.has_changes and notes:
        blocks.append(f"read before you upgrade: {notes}")
    for finding in found.findings:
        machine = f"{finding.host}: " if finding.host else ""
        blocks.append(printable.lines(f"{machine}{finding}", f"    fix: {finding.hint}"))
    return printable.blocks(*blocks)
