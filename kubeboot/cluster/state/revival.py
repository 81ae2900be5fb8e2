"""The driver of a revival. `up` runs it on the inventory's machines, and `init` on this machine alone."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Protocol

from kubeboot.cluster.state import advice, start_obstacles
from kubeboot.cluster.state.holding import Holding
from kubeboot.cluster.state.verdict import State, Verdict
from kubeboot.config.node import NodeSettings
from kubeboot.engine.events import Emit, Notice
from kubeboot.engine.plan import Plan
from kubeboot.host.api import HostView
from kubeboot.plans import revival as plans
from kubeboot.plans.revival import Damage

NOT_COMPARED = (
    "no API server of the cluster responds, so only the steps that start it are shown; `kubeboot {}` then "
    "reads the cluster, and applies your settings"
)
_TRYING = "the API server does not start with the settings on this machine; trying the requested ones"
_REVIVED = "the API server responds again; the update of the cluster begins now"


@dataclasses.dataclass(frozen=True)
class Setup:
    """A machine, with the plan that would set it up as the first one. A revival selects from that plan."""

    own: Holding
    host: HostView
    whole: Plan
    node: NodeSettings
    has_moved: bool = False
    is_compared: bool = True
    """Whether the verdict has compared its etcd data with that of the other members, if it has any."""


class Machines(Protocol):
    """How a command reaches its machines. The lead is the control plane that waits for its API server."""

    def start(self) -> bool:
        """Run every machine's `plan`. Return whether the lead's has run and failed by itself."""

    def requested(self) -> Setup:
        """Return the lead with the requested settings instead of its own."""

    def start_lead(self, plan: Plan) -> None:
        """Run a selection from the `requested` plan."""

    def finish(self) -> bool:
        """Return whether an API server responds."""


def find_damage(verdict: Verdict, setup: Setup, keys: Mapping[str, bytes], data_version: str = "") -> Damage:
    """Return what the machine lacks. `keys`: the shared files that it gets. See `damage.read`."""
    found = start_obstacles.read(setup.whole, setup.host, setup.own, data_version, has_moved=setup.has_moved)
    is_known, rejoins = setup.is_compared, setup.own in verdict.emptied
    replaced = verdict.keys.replacements(setup.own, keys)
    return dataclasses.replace(found, keys=keys, replaced=replaced, has_known_data=is_known, rejoins=rejoins)


def plan(verdict: Verdict, setup: Setup, found: Damage, *, waits: bool) -> Plan:
    """Return the repair of one machine. Without a quorum, it only restores the files for a recovery."""
    starts = verdict.state is not State.NO_QUORUM
    return plans.plan(setup.whole, setup.node, found, waits=waits and starts, starts=starts)


def revive(verdict: Verdict, machines: Machines, emit: Emit) -> bool:
    """Try the stored settings, and then the requested ones. Return whether an API server responds."""
    emit(Notice("info", advice.diagnosis(verdict)))
    if machines.start():
        lead = machines.requested()
        # The requested plan would create the keys that the machine has lost, instead of copying them.
        has_keys = lead.own.name not in verdict.keys.copies
        if has_keys and (found := start_obstacles.read_settings(lead.whole, lead.host, lead.own)):
            emit(Notice("info", _TRYING, lead.own.name))
            machines.start_lead(plans.plan(lead.whole, lead.node, found, waits=True, rolls_back=True))
    if not machines.finish():
        return False
    emit(Notice("info", _REVIVED))
    return True
