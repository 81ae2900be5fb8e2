"""The steps that pause a control plane's API server while its etcd member restarts.

An API server whose etcd stops responds with errors, whereas haproxy simply skips a stopped API server.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping

from kubeboot.components.control_plane import api_server_pause, availability
from kubeboot.components.control_plane.api_server_pause import Replaced
from kubeboot.components.control_plane.static_pod import RUNS, EnsureStaticPod
from kubeboot.components.etcd import etcd_version, stacked_etcd
from kubeboot.config.node import NodeSettings
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Step, StepRef
from kubeboot.steps import waits


@dataclasses.dataclass(frozen=True)
class Pause:
    """A pause on one machine, for the steps of `phase`."""

    phase: str
    node: NodeSettings
    port: int = 0
    """The API server's port."""

    def move_leader(self, *replaced: Replaced, requires: Iterable[StepRef] = ()) -> Step:
        """Move the etcd leadership before a new manifest or a new kubelet minor version restarts etcd."""
        return etcd_version.MoveLeader(
            id=f"{self.phase}/leader",
            title="Transfer the etcd leadership to another member",
            on=self.node.name,
            requires=frozenset(requires),
            replaced=replaced,
        )

    def stop(
        self, *replaced: Replaced, after: Iterable[StepRef], kubelet_stays: bool = True
    ) -> tuple[Step, Step]:
        """Stop this machine's API server before the replacements; `resume` starts it again."""
        stop = api_server_pause.StopApiServer(
            id=f"{self.phase}/api-server-stopped",
            title="Stop the API server",
            on=self.node.name,
            after=frozenset(after),
            replaced=replaced,
        )
        end = api_server_pause.EndApiServer(
            id=f"{self.phase}/api-server-ended",
            title="Wait for the API server to exit",
            on=self.node.name,
            requires=frozenset({stop.id}),
            address=self.node.address,
            port=self.port,
            kubelet_stays=kubelet_stays,
            cost=5.0,
        )
        return (stop, end)

    def end_pods(
        self, replaced: Replaced, *requires: Step, names: frozenset[str] = api_server_pause.OTHERS
    ) -> Step:
        """Stop the kubelet, and stop the static pods that it would otherwise start a second time."""
        return api_server_pause.EndStaticPods(
            id=f"{self.phase}/pods-ended",
            title="Stop the static pods that the kubelet will recreate",
            on=self.node.name,
            requires=frozenset(step.id for step in requires),
            replaced=replaced,
            names=names,
            marks_pause=self.node.role == "etcd",
            operation=availability.StopMember(self.node.name),
        )

    def start_kubelet(self, *after: StepRef) -> Step:
        """Start the kubelet. This also runs after a failed step, in which case the old kubelet starts."""
        return kubelet_start(self.phase, self.node.name, *after)

    def etcd_runs(self, *requires: StepRef, restores: bool = True) -> Step:
        """Wait for etcd. With `restores`, the old manifest is restored if etcd is unhealthy."""
        return waits.Await(
            id=f"{self.phase}/etcd",
            title="Wait for etcd",
            on=self.node.name,
            requires=frozenset({stacked_etcd.MANIFEST, *requires}),
            condition=etcd_version.MemberRuns(self.node.name),
            rollback_on_failure=restores,
            cost=5.0,
        )

    def resume(self, *after: StepRef) -> Step:
        """End the pause by starting the API server again."""
        return api_server_pause.ResumeApiServer(
            id=f"{self.phase}/api-server-resumed",
            title="Start the API server again",
            on=self.node.name,
            after=frozenset(after),
        )


def kubelet_start(phase: str, host: str, *after: StepRef) -> Step:
    """Return the step that starts a stopped kubelet again."""
    title = "Start the kubelet again"
    return api_server_pause.StartKubelet(id=f"{phase}/kubelet", title=title, on=host, after=frozenset(after))


def static_pod(plan: Plan, step_id: StepRef) -> EnsureStaticPod:
    """Return the plan's step for the manifest of a static pod."""
    return next(step for step in plan.steps if isinstance(step, EnsureStaticPod) and step.id == step_id)


def with_order(steps: Iterable[Step], before: Mapping[str, Iterable[Step]]) -> tuple[Step, ...]:
    """Make the steps with the ids in `before` require the given steps of a pause."""
    return tuple(
        dataclasses.replace(step, requires=step.requires | {first.id for first in before.get(step.id, ())})
        for step in steps
    )


def restored_on_failure(steps: Iterable[Step]) -> tuple[Step, ...]:
    """Make a failure roll back the etcd manifest, provided that the earlier etcd can read the data."""
    guard = etcd_version.DataFitEarlierEtcd()
    return tuple(
        dataclasses.replace(step, configures=RUNS, rollback_guard=guard)
        if step.id == stacked_etcd.MANIFEST
        else step
        for step in steps
    )


def plan_resumption(host: str, command: str) -> Plan:
    """Start what an interrupted run left stopped. The API server is last: its manifest marks the pause."""
    kubelet = kubelet_start("resume", host)
    api_server = api_server_pause.ResumeApiServer(
        id="resume/api-server", title="Start the API server again", on=host, after=frozenset({kubelet.id})
    )
    return Plan(command, f"{host}: end its pause", (kubelet, api_server), {host: "control_plane"})
