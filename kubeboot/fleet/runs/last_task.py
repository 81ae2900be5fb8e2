"""The last task of `up`, which spreads CoreDNS over the machines and stores the inventory."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

from kubeboot.components.network import coredns
from kubeboot.engine.plan import Plan
from kubeboot.fleet.discovery import record
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs.tasks import Task, TaskFactory
from kubeboot.inventory.host_keys import KnownHostsLines
from kubeboot.inventory.model import Machine
from kubeboot.steps import objects


def create(
    cluster: Cluster, machines: Sequence[Machine], factory: TaskFactory, verified_keys: KnownHostsLines
) -> Task:
    """Return the task."""
    secret = record.secret(
        cluster.api, machines, verified_keys, factory.sources.catalogs(), factory.spec.node
    )
    lead = cluster.lead
    step = dataclasses.replace(objects.ensure_object(secret, "fleet"), secret=True)
    spread = (coredns.spread_step(),) if factory.spec.dns.managed else ()
    plan = Plan("up", "finish the fleet", (*spread, step), {lead.name: "control_plane"})
    return Task(lead, lead.name, plan, cluster.api, cluster.access(lead.name))
