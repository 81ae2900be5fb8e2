"""The rule for taking an API server, a load balancer or an etcd member away: each client must know another.

`up` reads the clients' files. For other clients, and in local commands, the cluster's data has to suffice.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterator, Mapping, Sequence

from kubeboot.base import clocks, unknown
from kubeboot.components.etcd import local_member
from kubeboot.components.kubelet.config import LOCAL_LB
from kubeboot.config import endpoint
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Blocked, Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.etcd.etcd_api import EtcdView, Member
from kubeboot.kube.etcd.lease import LEASE
from kubeboot.kube.etcd.stored_api import StoredApi
from kubeboot.kube.objects import cluster, configmaps, object_status
from kubeboot.kube.objects.names import shortened
from kubeboot.pki import addresses
from kubeboot.steps import objects

IN_USE = "KB_ENDPOINT_IN_USE"
_UPDATE_SECONDS = 75.0
"""The time in which haproxy's updater finds a new API server: its interval and its request."""
_JOIN_SECONDS = 600.0
"""An API server that became ready later than this after its Node was created has only been restarted."""
_REGISTRY = "/registry/"


def find_stranded(
    clients: Mapping[str, Collection[str]], leaving: Collection[str], staying: Collection[str]
) -> list[str]:
    """Return the clients that use a `leaving` address and no `staying` one."""
    return [name for name, used in clients.items() if {*used} & {*leaving} and not {*used} & {*staying}]


def refusal(server: str, stranded: Sequence[str], hint: str) -> Blocked:
    """Return the refusal to remove the only server of these clients."""
    message = f"{server} cannot be removed, because {shortened(stranded)} would have no server left"
    return Blocked(message, hint, IN_USE)


def _removal(summary: str, outage: str) -> Drift:
    """Return the drift of a removal, whose outage is reported by a dry run and by the real run."""
    return Drift(summary, "remove", warning=outage, outage=outage)


def healthy_hosts(etcd: EtcdView) -> set[str]:
    """Return the hosts of the etcd members that serve clients."""
    members = (m for m in etcd.members() if not m.learner and etcd.health_problem(m) is None)
    return {local_member.host_of(url) for member in members for url in member.client_urls}


def check_etcd_clients(etcd: EtcdView, member: Member) -> Blocked | str:
    """Refuse if the API servers list no other healthy member, or else return what they lose with it."""
    used, own = _read_etcd_hosts(etcd), {*map(local_member.host_of, member.client_urls)}
    if used is None or not all(map(addresses.is_ip, used)):
        return f"kubeboot cannot check whether API servers depend on {member.label}"
    update = "run `kubeboot up`, or `kubeboot init --external-etcd` with a new `kubeboot etcd export`"
    healthy = healthy_hosts(etcd)
    if stranded := find_stranded({"the API servers": used}, own & healthy, healthy - own):
        return refusal(member.label, stranded, f"give them the other members first: {update}")
    return f"the API servers list {member.label} until you {update}" if own.intersection(used) else ""


def _read_etcd_hosts(etcd: EtcdView) -> tuple[str, ...] | None:
    """Return the etcd hosts in the cluster's stored configuration; None if etcd holds no such cluster."""
    values = etcd.read_values(f"{_REGISTRY}configmaps/{KUBE_SYSTEM}/{configmaps.KUBEBOOT}")
    stored = StoredApi(values, _REGISTRY).get("v1", "ConfigMap", configmaps.KUBEBOOT, KUBE_SYSTEM) or {}
    text = stored.get("data", {}).get(configmaps.KUBEBOOT_KEY)
    external = cluster.parse_spec(text, f"ConfigMap {configmaps.KUBEBOOT}").etcd.external if text else None
    return tuple(map(local_member.host_of, external.endpoints)) if external else None


@dataclasses.dataclass(frozen=True)
class CheckedClients:
    """The clients whose own files show that they can do without the server."""

    nodes: frozenset[str] = frozenset()
    load_balancers: bool = False


@dataclasses.dataclass(frozen=True)
class ClientsCanSwitch:
    """Every haproxy that could not be checked has had the time to find an API server that stays."""

    node: str
    addresses: tuple[str, ...]
    checked: CheckedClients
    deadline: float = 2 * _UPDATE_SECONDS
    sentence: str = "haproxy on the other machines to find the new control plane"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        api = view.api
        is_serving = objects.unless_down(api, lambda: self.is_serving(api))
        if isinstance(is_serving, unknown.Unknown) or not is_serving:
            return None
        # A time that is far in the future comes from a wrong clock.
        ages = [_read_clock(api, node) - _serves_since(api, node) for node in self._alternatives(api)]
        if not ages or abs(max(ages)) > _UPDATE_SECONDS:
            return None
        spec = cluster.cluster_spec(api)
        if endpoint.runs_haproxy(spec, "load_balancer") and not self.checked.load_balancers:
            return "the load balancers look for new API servers once a minute"
        names = [_name(node) for node in self.unchecked_workers(api) if object_status.is_ready(node)]
        if names and endpoint.runs_haproxy(spec, "worker"):
            return f"haproxy on {shortened(names)} looks for new API servers once a minute"
        return None

    def explain(self, view: View) -> str:
        return ""

    def is_serving(self, api: ApiView) -> bool:
        """Return whether the machine's API server is in use. The clients of a dead one lose nothing."""
        is_listed = any(address in self.addresses for address, _ in cluster.control_planes(api))
        return is_listed and api.get("v1", "Node", self.node) is not None

    def staying(self, api: ApiView) -> set[str]:
        """Return the addresses of the other API servers."""
        return {address for address, _ in cluster.control_planes(api)} - {*self.addresses}

    def alternative_since(self, api: ApiView) -> float:
        """Return the time since which the cluster has had one of the other API servers."""
        return min((_serves_since(api, node) for node in self._alternatives(api)), default=0.0)

    def _alternatives(self, api: ApiView) -> list[Object]:
        staying, planes = self.staying(api), api.list("v1", "Node", labels=cluster.CONTROL_PLANE_LABEL)
        return [node for node in planes if staying.intersection(cluster.node_addresses(node))]

    def unchecked_workers(self, api: ApiView) -> list[Object]:
        """Return the Nodes that have no API server of their own, and whose files were not read."""
        nodes = api.list("v1", "Node", keep=cluster.without_images)
        workers = (node for node in nodes if cluster.CONTROL_PLANE_LABEL not in _labels(node))
        return [node for node in workers if _name(node) not in {self.node, *self.checked.nodes}]


class ReleaseApiServer(Step):
    """Checks that the clients of a control plane can use another one, and waits for those that will."""

    settle: ClientsCanSwitch
    converges = False

    def check(self, view: View, values: Values) -> Check:
        api, server = view.api, self.settle
        summary = f"stop using the API server of {server.node}"
        is_serving = objects.unless_down(api, lambda: server.is_serving(api))
        if isinstance(is_serving, unknown.Unknown):  # a cluster that is unusable can still be taken apart
            outage = (
                f"kubeboot cannot check whether the cluster can do without {server.node}: {is_serving.why}"
            )
            return _removal(summary, outage)
        if not is_serving:
            return Ok()
        if not server.staying(api):
            message = f"{server.node} cannot be removed, because it has the only API server that is ready"
            return Blocked(message, "run `sudo kubeboot doctor` on the other control planes", IN_USE)
        spec, workers = cluster.cluster_spec(api), server.unchecked_workers(api)
        used = addresses.host_of(endpoint.worker_api_url(spec).removeprefix("https://"))
        clients = {_name(node): (used,) for node in workers}
        if stranded := find_stranded(clients, server.addresses, (endpoint.virtual_ip(spec),)):
            hint = "set controlPlaneEndpoint to an address that stays, and apply it to all machines first"
            return refusal(server.node, stranded, hint)
        if waiting := server.unmet_reason(view, values):
            summary += f" after at most {_UPDATE_SECONDS:.0f} s, because {waiting}"
        return _removal(summary, "; ".join(self._risks(api, spec, workers)))

    def apply(self, target: Target, values: Values) -> None:
        """Change nothing: the clients switch on their own."""

    def _risks(self, api: ApiView, spec: ClusterSpec, workers: Sequence[Object]) -> Iterator[str]:
        server, host = self.settle, addresses.host_of(spec.control_plane_endpoint or "")
        if host == endpoint.virtual_ip(spec) and endpoint.runs_keepalived(spec, "control_plane"):
            yield f"the virtual IP {host} is unavailable for some seconds if {server.node} holds it"
        elif host in server.addresses:
            if names := [_name(node) for node in workers if LOCAL_LB[0] not in _labels(node)]:
                yield f"{shortened(names)} will lose the API if kubelet.conf there names {host}"
        elif host not in server.staying(api) and not endpoint.runs_haproxy(spec, "load_balancer"):
            yield f"kubeboot cannot check that {host} leads to a control plane other than {server.node}"
        # A Node becomes NotReady about a minute after its machine has stopped.
        informed = server.alternative_since(api) + 2 * _UPDATE_SECONDS
        absent = [
            _name(n) for n in workers if not object_status.is_ready(n) and _last_transition(n) < informed
        ]
        if absent and endpoint.runs_haproxy(spec, "worker"):
            yield (
                f"haproxy on {shortened(absent)} could not be checked, and may list no other control plane "
                "until you repeat `kubeboot up` or the join command"
            )


def _read_clock(api: ApiView, node: Object) -> float:
    """Return the time on the Node's machine, which also dates its pods, from its last heartbeat."""
    leases = api.list(*LEASE, "kube-node-lease", fields=f"metadata.name={_name(node)}")
    renewed = next((each.get("spec", {}).get("renewTime") for each in leases), None)
    time = clocks.seconds_of(renewed) if object_status.is_ready(node) else None
    return clocks.utc_now().timestamp() if time is None else time


def _serves_since(api: ApiView, node: Object) -> float:
    created = _seconds(node["metadata"].get("creationTimestamp"))
    pod = api.get("v1", "Pod", f"kube-apiserver-{_name(node)}", KUBE_SYSTEM) or {}
    return min(max(created, _last_transition(pod)), created + _JOIN_SECONDS)


def _last_transition(obj: Object) -> float:
    """Return the time at which the condition Ready of a Node or a pod last changed."""
    conditions = obj.get("status", {}).get("conditions") or ()
    return _seconds(next((c.get("lastTransitionTime") for c in conditions if c["type"] == "Ready"), None))


def _seconds(timestamp: str | None) -> float:
    return clocks.seconds_of(timestamp) or 0.0


def _name(node: Object) -> str:
    return str(node["metadata"]["name"])


def _labels(node: Object) -> Mapping[str, str]:
    return node["metadata"].get("labels") or {}
