"""kube-network-policies, which enforces NetworkPolicies alongside flannel.

The kernel passes it the first packet of each connection from or to a pod that a policy selects. All other
packets bypass it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence

from kubeboot.components.control_plane.control_plane_pods import READY
from kubeboot.config import endpoint
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import CLUSTER, Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.cluster import without_images
from kubeboot.kube.objects.names import list_names
from kubeboot.steps import objects
from kubeboot.steps.packages import lists_module

NAME = "kube-network-policies"
PHASE = "network-policies"
PROGRAM = "netpol"
"""The process name of kube-network-policies."""
TABLE = ("inet", NAME)
"""The nftables table of kube-network-policies."""
QUEUE = 98
"""The netfilter queue that receives those packets. The upstream manifest uses the same number."""
QUEUES = "/proc/net/netfilter/nfnetlink_queue"
"""Lists the queues that a process is attached to."""
MODULE = "nft_queue"
LABELS = f"k8s-app={NAME}"
OWNER = ("app.kubernetes.io/managed-by", "kubeboot")
"""The label of our objects: upstream's manifest has the same names, and may have been applied before."""
_DAEMON_SET = ("apps/v1", "DaemonSet", NAME, KUBE_SYSTEM)
_POLICIES = ("networking.k8s.io/v1", "NetworkPolicy")
_NODES_ROLE = "kubeboot:list-network-policies"
GATE_KEYS = (
    ("rbac.authorization.k8s.io/v1", "ClusterRoleBinding", _NODES_ROLE, None),
    ("rbac.authorization.k8s.io/v1", "ClusterRole", _NODES_ROLE, None),
)
"""The objects that let the gate of policy_gate.py list NetworkPolicies."""
_OTHER_OBJECTS: Sequence[tuple[str, str, str, str | None]] = (
    *GATE_KEYS,
    ("rbac.authorization.k8s.io/v1", "ClusterRoleBinding", NAME, None),
    ("rbac.authorization.k8s.io/v1", "ClusterRole", NAME, None),
    ("v1", "ServiceAccount", NAME, KUBE_SYSTEM),
)


def is_used(spec: ClusterSpec) -> bool:
    """Return whether the cluster enforces NetworkPolicies with kube-network-policies."""
    return spec.runs_policy_enforcer


def values(spec: ClusterSpec) -> Mapping[str, object]:
    """Return the template's values. On machines with haproxy, the pods reach the API through haproxy."""
    return {
        "nodes_role": _NODES_ROLE,
        "queue": QUEUE,
        "fail_open": str(spec.network_policies.when_down == "allow").lower(),
        "api_port": spec.load_balancer.port if endpoint.runs_haproxy(spec, "worker") else 0,
    }


def lacks_module(host: HostView, release: str = "") -> bool:
    """Return whether the kernel cannot queue packets. A container has no list of its host's modules."""
    installed = host.read(f"/lib/modules/{release or host.facts().kernel}/modules.dep") or b""
    is_listed = lists_module(installed.decode(errors="replace"), MODULE)
    return bool(installed) and not is_listed and not host.has_module(MODULE)


def _is_foreign(daemon_set: Object) -> bool:
    """Return whether the DaemonSet is not managed by kubeboot."""
    name, value = OWNER
    return (daemon_set["metadata"].get("labels") or {}).get(name) != value


class EnsureEnforcer(objects.EnsureObject):
    """The DaemonSet. One that is not managed by kubeboot is left unchanged.

    If the cluster has none yet, the plan lists the policies that will take effect.
    """

    def _compare(self, view: View, obj: Object) -> Check:
        live = view.api.get(*_DAEMON_SET)
        if live is not None and _is_foreign(live):
            return Ok()
        check = super()._compare(view, obj)
        if live is None and isinstance(check, Drift) and (warning := _takes_effect(view.api)):
            return dataclasses.replace(check, summary=f"{check.summary}: {warning}")
        return check


class EnsureEnforcerForDns(EnsureEnforcer):
    """The DaemonSet exists before the wait for DNS if a policy may select CoreDNS, which then needs it."""

    def _compare(self, view: View, obj: Object) -> Check:
        if view.api.get(*_DAEMON_SET) or not view.api.list(*_POLICIES, KUBE_SYSTEM):
            return Ok()
        return super()._compare(view, obj)


def with_step_for_dns(step: Step) -> tuple[Step, ...]:
    """Return an addon's step, preceded by `EnsureEnforcerForDns` if it applies the DaemonSet."""
    if not (isinstance(step, EnsureEnforcer) and step.after):
        return (step,)
    early = EnsureEnforcerForDns(
        id=f"{PHASE}/before-dns", title=step.title, on=step.on, requires=step.requires, obj=step.obj
    )
    return (early, dataclasses.replace(step, after=step.after | {early.id}))


def _takes_effect(api: ApiView) -> str:
    """Describe the policies that will start to be enforced, or return "" if there are none."""
    policies = api.list(*_POLICIES)
    if not policies:
        return ""
    return (
        "these existing NetworkPolicies, which flannel ignores, will now be enforced: "
        f"{list_names(policies)}; "
        "review them with `kubectl get networkpolicies -A -o yaml`, or opt out with --network-policies=false"
    )


# Removal from a cluster that does not use kube-network-policies.


def removal_steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the step that removes kube-network-policies from the cluster."""
    return (
        RemoveEnforcer(
            id=f"{PHASE}/removed",
            title=f"Remove {NAME}",
            on=CLUSTER,
            requires=frozenset({READY}),
            settle=EnforcerEnded(),
        ),
    )


def machine_steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the step that removes the rules left by a crashed pod, which would reject connections."""
    if is_used(spec) or not node.is_node:
        return ()
    return (
        RemoveRules(
            id=f"{PHASE}/rules",
            title=f"Remove the rules of {NAME}",
            on=node.name,
            after=frozenset({f"@cluster:{PHASE}/"}),
        ),
    )


class RemoveEnforcer(objects.ApiStep):
    """Removes the DaemonSet and its RBAC objects, unless they are not managed by kubeboot."""

    def _check(self, view: View) -> Check:
        live = view.api.get(*_DAEMON_SET)
        if live is None or _is_foreign(live):
            return Ok()
        return Drift(f"remove {NAME}: NetworkPolicies will no longer be enforced", "remove")

    def apply(self, target: Target, values: Values) -> None:
        """Delete the DaemonSet last, so that the next run repeats an interrupted removal."""
        for key in (*_OTHER_OBJECTS, _DAEMON_SET):
            target.api.delete(*key)


@dataclasses.dataclass(frozen=True)
class EnforcerEnded:
    """No pod of the DaemonSet is left. Each pod removes its rules when it terminates."""

    sentence: str = f"{NAME} to stop on every Node"
    deadline: float = 60.0

    def unmet_reason(self, view: View, values: Values) -> str | None:
        """Count only pods on Ready Nodes. The others terminate when their Node is back."""
        alive = {
            node["metadata"]["name"]
            for node in view.api.list("v1", "Node", keep=without_images)
            if object_status.is_ready(node)
        }
        pods = view.api.list("v1", "Pod", KUBE_SYSTEM, LABELS)
        left = sum(pod.get("spec", {}).get("nodeName") in alive for pod in pods)
        return f"{left} pods are left" if left else None

    def explain(self, view: View) -> str:
        return f"see `kubectl -n {KUBE_SYSTEM} get pods -l {LABELS} -o wide`"


class RemoveRules(Step):
    """nftables has no rules that send packets to a queue which no process reads."""

    def check(self, view: View, values: Values) -> Check:
        is_stale = TABLE in view.host.nft_tables() and not (answers(view.host) or runs(view.host))
        return Drift(f"delete the nftables table {' '.join(TABLE)}", "remove") if is_stale else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.host.delete_nft_table(*TABLE)


def answers(host: HostView) -> bool:
    """Return whether a process reads any netfilter queue. A user-managed installation may use another."""
    return bool((host.read(QUEUES) or b"").strip())


def runs(host: HostView) -> bool:
    """Return whether the kube-network-policies container is running on this machine."""
    return any(container.name == NAME and container.pid for container in host.containers())
