"""The stages in which a running IPv4 cluster gets IPv6, and their order.

A failure stops the run. The next `up` resumes there, because each stage checks the current state.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Mapping

from kubeboot.components.network import flannel_routes, wireguard
from kubeboot.config.node import NODE_ROLES
from kubeboot.engine.events import Notice
from kubeboot.engine.plan import Plan
from kubeboot.fleet.runs.results import RunStopped
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import Stage, StagedRun, node_of
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.objects.cluster import node_addresses, without_images
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records.ipv6_record import Ipv6Addition
from kubeboot.operations.up.ipv6 import checks, node_ranges, plans


class ClusterIpv6(StagedRun):
    """Adds IPv6 to all machines. After a failure, the remaining machines are reported as skipped."""

    def __init__(self, run: FleetRun, tasks: Mapping[str, Task], record: Ipv6Addition) -> None:
        super().__init__(run, tasks, "adding IPv6")
        self._record = record

    def stages(self) -> tuple[Stage, ...]:
        """Return all stages in order.

        The controller manager must know both ranges before a Node has them, and flannel exits on a Node that
        has only one. The record prevents machines from joining meanwhile.
        """
        planes, nodes = self._names("control_plane"), self._names(*NODE_ROLES)
        others = self._names("etcd", "load_balancer", "worker")
        lead = (self._lead,)
        stages = (
            Stage(self.record, "record that IPv6 is being added, which blocks joins until it is done", lead),
            Stage(self.change_control_planes, "add IPv6 to the control planes, one at a time", planes),
            Stage(self.change_others, "add IPv6 to the other machines while pods keep running", others),
            Stage(self.add_ranges, "replace each Node object with one that also has an IPv6 pod CIDR", nodes),
            Stage(self.change_network, "update flannel, kube-proxy and the cluster's settings", lead),
            Stage(self.learn_ranges, "set up routes to all pod CIDRs", nodes),
            Stage(self.finish, "record that IPv6 has been added", lead),
        )
        return tuple(dataclasses.replace(stage, notice=stage.title) for stage in stages)

    def record(self) -> None:
        """Record the change, so that any workstation can resume it and no other run interferes."""
        self._run_on_lead(plans.plan_record(self._lead, self._record), "recording")

    def change_control_planes(self) -> None:
        """Give API servers, controller managers and kubelets both ranges and addresses."""
        self._run.disruptions.begin(self._tasks.values())
        for task in self._control_planes():
            with self._disrupting([task]):
                self._run_when_healthy(task, plans.plan_machine(task.plan), "adding IPv6")

    def change_others(self) -> None:
        """Give the other machines both addresses: one worker first, then all."""
        others = ([task] for task in self._with_role("etcd", "load_balancer"))
        for batch in itertools.chain(others, self._run.disruptions.batches(self._with_role("worker"))):
            self._require_healthy()
            with self._disrupting(batch):
                self._run_all(batch, "adding IPv6", lambda task: plans.plan_machine(task.plan))

    def add_ranges(self) -> None:
        """Replace each Node's object by one with both ranges, if all machines reach each other over IPv6."""
        problems = checks.find_unreachable(self._run, self._tasks)
        if problems:
            raise RunStopped(f"{next(iter(problems.values()))}; {checks.OPEN}")
        self._require_healthy()
        for plan in self.range_plans(self._lead):
            self._run_on_lead(plan, "adding ranges")

    def range_plans(self, host: str) -> tuple[Plan, ...]:
        """Return a plan for each Node's pod CIDR. `host` is the lead's name in them."""
        ranges, taken = node_ranges.PodRanges.of(self._cluster.facts.spec), node_ranges.TakenRanges()
        return tuple(plans.plan_range(host, node_of(task).name, ranges, taken) for task in self._nodes())

    def change_network(self) -> None:
        """Make flannel and kube-proxy use both IP families, once every Node has both."""
        nodes = self._cluster.api.list("v1", "Node", keep=without_images)
        without = [node for node in nodes if not node_ranges.has_both(node) or len(node_addresses(node)) < 2]
        if without:
            names = shortened(str(node["metadata"]["name"]) for node in without)
            raise RunStopped(f"{names} joined without IPv6 in the meantime; add them to the inventory")
        if wireguard.is_used(self._cluster.facts.spec):
            self._run_on_lead(plans.plan_peers(self._lead), "publishing addresses")
        lead = self._tasks[self._lead]
        self._run_when_healthy(lead, plans.plan_cluster_objects(lead.plan), "updating the cluster's objects")

    def learn_ranges(self) -> None:
        """Restart flannel where it started before the other Nodes had IPv6."""
        ranges = flannel_routes.read_ipv6_ranges(self._cluster.api)
        self._run_all(
            self._nodes(),
            "learning ranges",
            lambda task: plans.plan_routes(task.on, node_of(task).name, node_of(task).role, ranges),
        )

    def _nodes(self) -> list[Task]:
        return self._with_role(*NODE_ROLES)

    def finish(self) -> None:
        """Record that the change has finished."""
        self._require_recovered()
        self._run_on_lead(plans.plan_record(self._lead, self._record.ended()), "recording")
        message = "new pods get both IPv4 and IPv6 addresses; restart existing pods when convenient"
        self._run.runner.emit(Notice("info", message))
