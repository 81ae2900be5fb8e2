"""Removes a machine from its cluster: its etcd member, its Node, and an endpoint that points to it."""

from __future__ import annotations

import dataclasses

from kubeboot.base import errors
from kubeboot.components.node import server_clients
from kubeboot.config import endpoint
from kubeboot.engine.step import Blocked, Check, Drift, Impact, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.bootstrap import removed_nodes
from kubeboot.kube.etcd import etcd_api
from kubeboot.kube.etcd.etcd_api import EtcdView, Member
from kubeboot.kube.objects import cluster, configmaps, environment
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.pki import addresses
from kubeboot.steps.objects import object_key

MEMBER_OUTAGE = "API requests can fail for some seconds"
_REMOVAL_HINT = (
    "remove one member at a time, failed ones first: run `kubeboot node remove NAME` on a healthy control "
    "plane for each machine that no longer exists, then repeat this command"
)


class LeaveEtcd(Step):
    """Removes this machine's etcd member, unless it is the last member."""

    machine: MachineIdentity
    checks_clients: bool = False
    """Whether API servers on other machines use the member, and the caller has not checked them."""
    impact: Impact = Impact.API_GAP

    def check(self, view: View, values: Values) -> Check:
        try:
            member = self._mine(view.etcd)
        except errors.Unreachable as error:
            hint = (
                "repair etcd first; `kubeboot reset --force` resets this machine without removing its member"
            )
            return Blocked(f"cannot remove this machine from etcd: {error.message}", hint, error.reason)
        if member is None:
            return Ok()
        problem = etcd_api.quorum_problem(view.etcd, member)
        if problem:
            return Blocked(
                f"{member.label} cannot be removed from etcd now: {problem}", _REMOVAL_HINT, "KB_ETCD_QUORUM"
            )
        clients = server_clients.check_etcd_clients(view.etcd, member) if self.checks_clients else ""
        if isinstance(clients, Blocked):
            return clients
        outage = "; ".join(filter(None, (MEMBER_OUTAGE, clients)))
        return Drift(f"remove the etcd member {member.label}", "remove", warning=clients, outage=outage)

    def apply(self, target: Target, values: Values) -> None:
        with target.etcd.exclusively():
            member = self._mine(target.etcd)
            if member is None:
                return
            problem = etcd_api.quorum_problem(target.etcd, member)
            if problem:
                raise errors.KubebootError(
                    f"{member.label} cannot be removed from etcd now: {problem}",
                    hint=_REMOVAL_HINT,
                    reason="KB_ETCD_QUORUM",
                )
            etcd_api.remove_member(target.etcd, member)

    def _mine(self, view: EtcdView) -> Member | None:
        members = view.members()
        return self.machine.find_member(members) if len(members) > 1 else None


@dataclasses.dataclass(frozen=True)
class ApiReady:
    """The API is ready again. It is unavailable for a few seconds after an etcd membership change."""

    deadline: float = 60.0
    sentence: str = "the API to be ready again"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        return view.api.readiness_problem()

    def explain(self, view: View) -> str:
        return ""


class RefuseKubelet(Step):
    """The machine's kubelet can neither register its Node again nor renew its certificate."""

    node: str

    def check(self, view: View, values: Values) -> Check:
        policy = removed_nodes.find_policy(view.api, self.node)
        if policy and all(view.api.get(*object_key(obj)) for obj in removed_nodes.dependents(policy)):
            return Ok()
        return Drift(f"create ValidatingAdmissionPolicy {removed_nodes.PREFIX}{self.node}")

    def apply(self, target: Target, values: Values) -> None:
        policy = target.api.apply(removed_nodes.policy(self.node))
        for obj in removed_nodes.dependents(policy):
            target.api.apply(obj)


class DeleteNode(Step):
    """The machine has no Node. Kubernetes deletes its pods with it."""

    node: str
    machine_id: str = ""
    """A Node of this name with a different machine ID belongs to another machine."""

    def check(self, view: View, values: Values) -> Check:
        node = view.api.get("v1", "Node", self.node)
        if node is None or (self.machine_id and cluster.machine_id(node) not in ("", self.machine_id)):
            return Ok()
        return Drift(f"delete Node {self.node}", "remove")

    def apply(self, target: Target, values: Values) -> None:
        target.api.delete("v1", "Node", self.node)


def endpoint_outage(former: str) -> str:
    """Return what a move of the endpoint means for the cluster's users."""
    return f"kubeconfigs and join commands that name {former} stop working; see `kubeboot kubeconfig`"


class MoveEndpoint(Step):
    """Moves the cluster's endpoint to a remaining control plane, if it was an address of this machine.

    A user-provided DNS name is kept. So is the virtual IP, which this machine may currently hold.
    """

    removed: tuple[str, ...]
    target: str
    authority: bytes = dataclasses.field(repr=False)

    def check(self, view: View, values: Values) -> Check:
        spec = cluster.cluster_spec(view.api)
        current = spec.control_plane_endpoint or ""
        host = addresses.host_of(current)
        if host not in self.removed or host == endpoint.virtual_ip(spec):
            return Ok()
        summary, outage = f"controlPlaneEndpoint {current} → {self.target}", endpoint_outage(current)
        return Drift(summary, "change", warning=outage, outage=outage)

    def apply(self, target: Target, values: Values) -> None:
        spec = cluster.cluster_spec(target.api)
        _, port = addresses.split(spec.control_plane_endpoint or "", endpoint.default_port(spec))
        endpoint_address = addresses.join(self.target, port)
        for obj in (
            *environment.objects(spec),
            configmaps.kubeadm_config(spec, endpoint_address),
            configmaps.cluster_info(self.authority, endpoint_address),
            configmaps.kubeboot_config(spec, endpoint_address),
        ):
            target.api.apply(obj)
