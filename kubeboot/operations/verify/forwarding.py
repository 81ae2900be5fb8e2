"""Finds the Nodes that do not forward packets, before a test pod hides that fault.

The CNI plugin `bridge` switches forwarding on whenever a pod starts. flannel's pods are on the machines'
network, so they can read the setting first.
"""

from __future__ import annotations

from collections.abc import Callable

from kubeboot.base import timeouts
from kubeboot.base.unknown import Unknown
from kubeboot.components.network import flannel
from kubeboot.kube.clients.api import Object
from kubeboot.kube.clients.client import Client
from kubeboot.kube.clients.http import ANSWER
from kubeboot.kube.clients.pod_exec import Container
from kubeboot.operations.verify import prober
from kubeboot.operations.verify.model import Check, Outcome, Result
from kubeboot.operations.verify.survey import Survey
from kubeboot.operations.verify.workspace import in_parallel

_KEYS = {4: "net.ipv4.ip_forward", 6: "net.ipv6.conf.all.forwarding"}
_HINT = (
    "starting a pod has switched it on again; to keep it on, remove the setting or job that switches it off: "
    "`grep -r forward /etc/sysctl.conf /etc/sysctl.d`"
)


def find_failures(api: Client, cluster: Survey, say: Callable[[str], None]) -> list[Outcome]:
    if not cluster.spec.networking.traits.uses_bridge:
        return []
    keys = [_KEYS[family] for family in cluster.families]
    command = ("cat", *(f"/proc/sys/{key.replace('.', '/')}" for key in keys))
    pods = dict(api.list("v1", "Pod", flannel.NAMESPACE, "app=flannel", keep=_node_and_container))

    def check(node: str) -> Outcome | None:
        output = prober.ask_kubelet(api, lambda: api.execute(pods[node], command, timeouts.extended(ANSWER)))
        if isinstance(output, Unknown):
            say(f"note: it is unknown whether {node} forwarded packets before the test: {output.why}")
            return None
        values = output.split()
        if "0" not in values:
            return None
        message = f"from its pods to other Nodes: {keys[values.index('0')]} was 0 when the test began"
        return Outcome(Check.ACROSS_NODES, node, Result.FAILED, message, _HINT)

    names = (node.name for node in cluster.nodes if node.name in pods and not node.problem)
    return list(filter(None, in_parallel(check, names)))


def _node_and_container(pod: Object) -> tuple[str, Container]:
    container = Container(flannel.NAMESPACE, pod["metadata"]["name"], pod["spec"]["containers"][0]["name"])
    return pod["spec"].get("nodeName", ""), container
