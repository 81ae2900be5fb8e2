"""The wait for the member on a dedicated etcd machine."""

from __future__ import annotations

import dataclasses

from kubeboot.components.etcd import damaged_data, local_member
from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import Step, View
from kubeboot.engine.values import Values
from kubeboot.steps import pod_logs, waits

READY = "etcd/ready"


@dataclasses.dataclass(frozen=True)
class MemberReady:
    """This machine's member is ready: it can read with a quorum."""

    node: str
    address: str
    deadline: float = 240.0
    sentence: str = "etcd to respond"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        if view.host.stat(local_member.manifest_path(local_member.ETCD)) is None:
            return "its manifest does not exist yet"
        return local_member.readiness_problem(view.host, self.address)

    def explain(self, view: View) -> str:
        return pod_logs.last_log_lines(view.host, self.node, ("etcd",))

    def fix_damaged_etcd(self, view: View) -> str:
        return damaged_data.fix(view.host)


def ready_step(node: NodeSettings) -> Step:
    """Return the step that waits for etcd once the kubelet is running."""
    return waits.Await(
        id=READY,
        title="Wait for etcd to respond",
        on=node.name,
        requires=frozenset({"etcd/manifest", "kubelet/service"}),
        condition=MemberReady(node.name, node.address),
        cost=2.0,
    )
