"""What a plan has found, for those who review it: its disruptions, and the settings that it changes."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator
from typing import Literal

from kubeboot.components.node import pool_undo
from kubeboot.engine.events import StepFinished
from kubeboot.engine.step import CLUSTER, Impact
from kubeboot.fleet.options import FleetResult
from kubeboot.operations.up.flat_settings import Settings
from kubeboot.operations.upgrade.preview import UpgradePlan

Kind = Literal["remove", "demote", "delete", "add-ipv6", "upgrade", "drain", "restart"]
"""The disruptions, from the most serious one on."""


@dataclasses.dataclass(frozen=True)
class Disruption:
    """Something that `up --plan` does only if the plan names it."""

    action: Kind
    machine: str
    """A machine's name in the inventory, or CLUSTER."""
    subject: str = ""
    """The step, the API object or the version."""
    description: str = dataclasses.field(default="", compare=False)
    is_certain: bool = dataclasses.field(default=True, compare=False)
    """False for a restart that happens only if a secret file's content differs by the time of the run."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class PlanResult(FleetResult):
    """The outcome of each machine, and what is behind it."""

    cluster_name: str
    cluster_id: str | None
    """None if the cluster would be created."""
    selected: tuple[str, ...]
    """The machines that --limit has selected."""
    requested: Settings
    before: Settings
    after: Settings
    lacking: tuple[str, ...] = ()
    """The stored settings that stay although the files do not have them."""
    disruptions: tuple[Disruption, ...] = ()
    steps: tuple[StepFinished, ...] = ()
    """The steps that are not done yet, by the machines' names in the inventory."""
    upgrade: UpgradePlan | None = None
    is_compared: bool = True
    """False if the API is down, so that the plan only shows how it would be started."""


def of_steps(steps: Iterable[StepFinished], *, is_member: bool) -> Iterator[Disruption]:
    """Yield the disruptions of a machine's steps. One whose state is unknown may disrupt a member."""
    for step in steps:
        text = step.summary if step.state == "drift" else step.title
        if pool_undo.FILE in step.summary:  # The summary of a triggered step names only its triggers.
            text = f"{step.title}: {step.summary}"
        if step.state == "ok" and step.change and is_member and step.impact != Impact.NONE:
            yield Disruption("restart", step.host, step.step, text, is_certain=False)
        yield from (Disruption("delete", CLUSTER, name, f"delete {name}") for name in step.deletes)
        is_change = step.change in ("change", "remove") if step.state == "drift" else step.state != "ok"
        if not (is_change and is_member) or step.deletes or step.impact == Impact.NONE:
            continue
        if step.impact == Impact.DRAIN:
            yield Disruption("drain", step.host, description=text)
        elif step.impact != Impact.DELETE:
            yield Disruption("restart", step.host, step.step, text)
        elif step.host == CLUSTER:
            yield Disruption("delete", CLUSTER, step.step, text)


def of_upgrade(upgrade: UpgradePlan, machines: Iterable[str], drained: Iterable[str]) -> Iterator[Disruption]:
    """Yield the disruptions of an upgrade, which replaces the components of all these machines."""
    target = upgrade.target
    yield Disruption("upgrade", CLUSTER, target, f"upgrade Kubernetes from {upgrade.source} to {target}")
    yield from (Disruption("drain", name, description="drain the Node") for name in drained)
    yield from (Disruption("restart", name, target, f"restart with {target}") for name in machines)
