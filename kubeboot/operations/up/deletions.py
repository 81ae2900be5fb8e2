"""Asks, before `up` changes anything, for the consent that the deletion of some API objects needs."""

from __future__ import annotations

import dataclasses

from kubeboot.artifacts.api import Catalog
from kubeboot.components.optional_addons import consent, enabled_addons
from kubeboot.config import addons
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import View
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.host.no_machine import NO_MACHINE


def confirm(run: FleetRun, cluster: Cluster) -> None:
    """Let the run's tasks delete what the user agrees to. Raise if they would have to delete more."""
    spec = run.factory.spec
    custom = spec.addons.keys() - {*addons.shipped(), spec.networking.traits.addon}
    if not custom or cluster.lead.name not in run.selected:
        return
    plan = Plan("up", "", enabled_addons.steps(spec, Catalog("", "", (), ())), {}).without(run.factory.skip)
    names = consent.require(plan, View(NO_MACHINE, cluster.api), run.options.confirm_deletion)
    run.factory = dataclasses.replace(run.factory, deletions=names)
