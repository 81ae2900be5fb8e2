"""CoreDNS: the values of its template, the wait for DNS, and its spread over the control planes."""

from __future__ import annotations

import dataclasses
import ipaddress
from collections.abc import Iterator, Mapping, Sequence

from kubeboot.base import errors, templating, timeouts
from kubeboot.config import addons
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import CLUSTER, Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads
from kubeboot.kube.clients import dns
from kubeboot.kube.clients.api import ApiAccessDenied, ApiView, Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.cluster import without_images
from kubeboot.pki import addresses as pki_addresses
from kubeboot.steps import waits as step_waits

ANSWERS = "dns/answers"
_PORT = 53
_TIMEOUT = 1.0


@dataclasses.dataclass(frozen=True)
class DnsAnswers:
    """From this machine, the cluster's DNS Service resolves the API's Service."""

    server: str
    name: str
    expected: str
    deadline: float = 180.0

    @property
    def sentence(self) -> str:
        return f"DNS at {self.server} to respond"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        """Query twice if necessary, because a lost packet makes the first query time out after a second."""
        query = (self.server, self.name, self.expected)
        return batch_reads.beside_batch(view.host, query, lambda: self._query(view) and self._query(view))

    def _query(self, view: View) -> str | None:
        try:
            with view.host.dial(self.server, _PORT, _TIMEOUT) as connection:
                connection.settimeout(timeouts.extended(_TIMEOUT))
                addresses = dns.query_dns(connection, self.name, ipv6=":" in self.expected)
        except (OSError, dns.BadAnswer, errors.Unreachable) as error:
            return f"{self.server}: {error}"
        if self.expected in addresses:
            return None
        return f"{self.name} resolves to {', '.join(addresses) or 'nothing'}"

    def explain(self, view: View) -> str:
        pods = view.api.list("v1", "Pod", "kube-system", "k8s-app=kube-dns")
        return "\n".join(map(describe_pod, pods)) or "there is no CoreDNS pod"


@dataclasses.dataclass(frozen=True)
class DnsAnswersOnceItRuns(DnsAnswers):
    """Like DnsAnswers, but does not wait if nothing on this machine (the Node `node`) can make CoreDNS run.

    That is the case if every Node has one of the `taints`, or all CoreDNS pods are on unavailable machines.
    """

    node: str = ""
    taints: frozenset[str] = frozenset()
    others_follow: bool = False
    """The run continues on the other machines, and may repair the pods that crash there."""

    def unmet_reason(self, view: View, values: Values) -> str | None:
        problem = super().unmet_reason(view, values)
        return None if problem and self._cannot_run(view) else problem

    def _cannot_run(self, view: View) -> bool:
        try:
            nodes = view.api.list("v1", "Node", keep=without_images)
            pods = _live_pods(view.api)
        except ApiAccessDenied:
            return False
        found = [{taint["key"] for taint in node.get("spec", {}).get("taints") or ()} for node in nodes]
        away = {node["metadata"]["name"] for node in nodes if not object_status.is_ready(node)} - {self.node}
        is_away = bool(pods) and all(self._is_out_of_reach(pod, away) for pod in pods)
        return is_away or (bool(found) and all(keys & self.taints for keys in found))

    def _is_out_of_reach(self, pod: Object, away: set[str]) -> bool:
        node = pod.get("spec", {}).get("nodeName")
        has_crashed = any(
            each.get("restartCount") for each in pod.get("status", {}).get("containerStatuses", ())
        )
        return node in away or (
            self.others_follow and node != self.node and has_crashed and not object_status.is_ready(pod)
        )


def before_other_machines(step: Step) -> Step:
    """Adapt the wait for DNS to a run that continues on the other machines. Other steps are unchanged."""
    if isinstance(step, step_waits.Await) and isinstance(step.condition, DnsAnswersOnceItRuns):
        return dataclasses.replace(step, condition=dataclasses.replace(step.condition, others_follow=True))
    return step


_NOT_READY = "node.kubernetes.io/not-ready"


def _missing_parts(spec: ClusterSpec) -> frozenset[str]:
    """Return the taints of Nodes that are waiting for a user-installed cloud controller or pod network."""
    has_cloud = addons.has_cloud_controller(spec)
    return frozenset(
        (
            *(() if has_cloud else (addons.UNINITIALIZED,)),
            *(() if spec.networking.traits.is_managed else (_NOT_READY,)),
        )
    )


def describe_pod(pod: Object) -> str:
    """Describe a pod in one line: its Node, its phase, and why its containers are waiting."""
    status, node = pod.get("status", {}), pod.get("spec", {}).get("nodeName", "no node")
    state = ", ".join((status.get("phase", "unknown"), *_reasons(status)))
    return f"{pod['metadata']['name']} on {node}: {state}"


def _reasons(status: Object) -> Iterator[str]:
    for condition in status.get("conditions", ()):
        if condition.get("status") != "True" and condition.get("message"):
            yield condition["message"]
    for container in status.get("containerStatuses", ()):
        waiting = container.get("state", {}).get("waiting")
        if waiting:
            yield f"{container['name']}: {waiting.get('message') or waiting.get('reason', 'waiting')}"


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the step that waits for DNS, which also depends on kube-proxy and the pod network."""
    addon = spec.networking.traits.addon
    network = f"@cluster:addons/{addon}/" if addon else "@cluster:network/"
    return (
        step_waits.Await(
            id=ANSWERS,
            title="Wait for cluster DNS to respond",
            on=node.name,
            requires=frozenset({"@cluster:dns/", "@cluster:proxy/", network, "control-plane/kube-scheduler"}),
            condition=DnsAnswersOnceItRuns(
                server=service_address(spec),
                name=f"kubernetes.default.svc.{spec.networking.dns_domain}",
                expected=pki_addresses.first_addresses(spec.networking.service_subnet)[0],
                node=node.name,
                taints=_missing_parts(spec),
            ),
            cost=6.0,
        ),
    )


def service_address(spec: ClusterSpec) -> str:
    """Return the tenth address of the first service subnet, as kubeadm does, or the user-managed DNS's."""
    if not spec.dns.managed and spec.kubelet.get("clusterDNS"):
        return str(spec.kubelet["clusterDNS"][0])
    subnet = spec.networking.service_subnet.split(",")[0].strip()
    return str(ipaddress.ip_network(subnet, strict=False)[10])


def values(spec: ClusterSpec) -> Mapping[str, object]:
    """Return the values for the CoreDNS template."""
    return {
        "corefile": corefile(spec),
        "address": service_address(spec),
        "replicas": spec.dns.replicas,
    }


def corefile(spec: ClusterSpec) -> str:
    """Return the CoreDNS configuration."""
    if spec.dns.corefile:
        return spec.dns.corefile
    text = templating.template(
        "coredns/Corefile.j2",
        domain=spec.networking.dns_domain,
        upstream=" ".join(spec.dns.upstream) or "/etc/resolv.conf",
    )
    extra = spec.dns.extra_corefile.strip("\n")
    return f"{text}{extra}\n" if extra else text


# A pod stays where it was scheduled, so CoreDNS is spread when a second machine joins.

NAMESPACE, LABELS = "kube-system", "k8s-app=kube-dns"
_CONDITION_TAINTS = (_NOT_READY, "node.kubernetes.io/unreachable", "node.kubernetes.io/unschedulable")


class SpreadDns(Step):
    """CoreDNS's pods do not all run on one machine while another one is available.

    The last pod by name is deleted, so that machines which join at once delete the same one. The
    anti-affinity of the next pod places it on another machine.
    """

    converges = False  # The remaining pods share a Node until the scheduler has placed the replacement.

    def check(self, view: View, values: Values) -> Check:
        pods = _pods_on_one_node(view.api)
        if not pods or not _has_other_node(view.api, pods):
            return Ok()
        return Drift(f"move {_last(pods)} away from {pods[0]['spec']['nodeName']}", "change")

    def apply(self, target: Target, values: Values) -> None:
        if pods := _pods_on_one_node(target.api):
            target.api.delete("v1", "Pod", _last(pods), NAMESPACE)


def spread_step(*requires: str) -> Step:
    """Return the step for a machine that joins with administrator rights."""
    title = "Spread the CoreDNS pods across nodes"
    return SpreadDns(id="dns/spread", title=title, on=CLUSTER, requires=frozenset(requires))


@dataclasses.dataclass(frozen=True)
class TaintsLifted:
    """No available Node still has the taint of a cordon or an outage, if CoreDNS needs another Node.

    The controller manager removes these taints. After a restart, it must first acquire its Lease.
    """

    deadline: float = 60.0
    sentence: str = "the Nodes to accept pods again"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        nodes = view.api.list("v1", "Node", keep=without_images) if _pods_on_one_node(view.api) else ()
        for node in filter(_is_available, nodes):
            for taint in node["spec"].get("taints") or ():
                if taint["key"] in _CONDITION_TAINTS:
                    return f"{node['metadata']['name']} still has the taint {taint['key']}"
        return None

    def explain(self, view: View) -> str:
        return ""


def spread_again_steps() -> tuple[Step, Step]:
    """Return the steps for the end of a run that has drained Nodes or restarted the pods."""
    title = "Wait for the Nodes to accept pods"
    wait = step_waits.Await(id="dns/nodes", title=title, on=CLUSTER, condition=TaintsLifted())
    return wait, spread_step(wait.id)


def _is_available(node: Object) -> bool:
    return object_status.is_ready(node) and not node["spec"].get("unschedulable")


def _live_pods(api: ApiView) -> Sequence[Object]:
    return [pod for pod in api.list("v1", "Pod", NAMESPACE, LABELS) if not object_status.has_ended(pod)]


def _pods_on_one_node(api: ApiView) -> Sequence[Object]:
    """Return the CoreDNS pods if there are several and all run on one machine. None may be pending."""
    active = [pod for pod in _live_pods(api) if "deletionTimestamp" not in pod["metadata"]]
    nodes = {pod["spec"].get("nodeName") for pod in active}
    return active if len(active) > 1 and len(nodes) == 1 and nodes != {None} else ()


def _has_other_node(api: ApiView, pods: Sequence[Object]) -> bool:
    """Return whether another Node is available for a pod."""
    current = pods[0]["spec"]["nodeName"]
    others = (
        node for node in api.list("v1", "Node", keep=without_images) if node["metadata"]["name"] != current
    )
    return any(_accepts(node, pods[0]["spec"]) for node in others)


def _accepts(node: Object, pod: Object) -> bool:
    """Return whether the pod can be scheduled on the Node. If not, deleting it would be pointless.

    A Node that has just become Ready is about to lose its taint `not-ready`.
    """
    labels, tolerations = node["metadata"].get("labels") or {}, pod.get("tolerations") or ()
    taints = (taint for taint in node["spec"].get("taints") or () if taint["key"] != _NOT_READY)
    return (
        _is_available(node)
        and (pod.get("nodeSelector") or {}).items() <= labels.items()
        and all(any(_tolerates(each, taint) for each in tolerations) for taint in taints)
    )


def _tolerates(toleration: Object, taint: Object) -> bool:
    has_value = toleration.get("operator") == "Exists" or toleration.get("value", "") == taint.get(
        "value", ""
    )
    return has_value and all(toleration.get(field, "") in ("", taint[field]) for field in ("key", "effect"))


def _last(pods: Sequence[Object]) -> str:
    return max(str(pod["metadata"]["name"]) for pod in pods)
