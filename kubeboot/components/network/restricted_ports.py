"""`networking.restrictPorts`: an nftables table that closes unauthenticated internal ports to outsiders.

The table only drops. It therefore opens nothing that a firewall closes, and no firewall can override it.
Authenticated ports stay open: a joining control plane, for example, connects to etcd before it is a Node.

A service on each Node keeps the table current. With VXLAN, the kernel already knows the other Nodes.
Otherwise the service watches them in the API, which costs a kubectl process and needs a ClusterRole.

An older or adopted cluster has not stored the setting. Its table closes only the tunnel's port, through which
an outsider could reach every pod: a load balancer or Prometheus may depend on the other ports.
"""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.base import templating
from kubeboot.components.etcd import local_member
from kubeboot.components.kubelet import kubeconfig
from kubeboot.components.network import flannel_backends, kube_proxy, providers, wireguard
from kubeboot.components.network.flannel_backends import VXLAN
from kubeboot.config.node import NodeSettings
from kubeboot.config.rules.ports import node_port_range
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import (
    CLUSTER,
    Check,
    CheckOnly,
    Drift,
    Impact,
    Ok,
    Step,
    StepRef,
    Target,
    Undecided,
    View,
)
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.host.model import Unit
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.records.addon_records import LABEL
from kubeboot.steps import files, objects, units
from kubeboot.steps.node_service import NodeService

TABLE = ("inet", "kubeboot-ports")
SCRIPT = "/usr/local/lib/kubeboot/restrict-ports"
UNIT = "kubeboot-ports.service"
UNIT_FILE = f"{units.UNIT_DIRECTORY}/{UNIT}"
STATE_DIR = "/var/lib/kubeboot-ports"
TABLE_EVENTS = "/run/kubeboot-ports/table-events"
"""While the service runs: its PID, and then an empty line whenever an nftables table is added or deleted."""
SERVICE_STEP = "ports/service"
ROLE = "kubeboot:watch-nodes"
TUNNEL_ONLY = "# Only the port of the tunnel is restricted."
"""This line is in the script and the unit of a cluster without `restrictPorts`."""

PROXY_HEALTH_PORT, PROXY_METRICS_PORT = 10256, 10249
EXPORTER_PORT = 9100
"""Restricted only on Nodes that run the node-exporter of the victoria-metrics addon."""
EXPORTER_LABELS = f"{LABEL}=victoria-metrics,app=node-exporter"
EXPORTER_LOGS = "/var/log/containers/node-exporter-*_monitoring_*.log"
CHECKS_AFTER_MOUNT = 15
"""How often the service looks for a new container, two seconds apart, after a file system was mounted."""
GATEWAY_LABELS = f"{LABEL}=gateway"
"""Selects the Services whose `healthCheckNodePort` is restricted together with kube-proxy's own."""

POD_DSCP = 23
"""Marks packets that a pod sends to VXLAN's port. RFC 2474 reserves the value for local use."""

_POD_LINKS = ("cni0", *flannel_backends.LINKS)
"""Pods are recognised by their interface, because anyone can forge a pod's source address.

Another pod network may route natively, through the machine's own interface. So its pod ranges count too.
"""
_OTHER_POD_LINKS = (
    "cali*", "tunl0", "vxlan.calico", "vxlan-v6.calico", "wireguard.cali", "wg-v6.cali",
    "cilium_*", "lxc*", "antrea-*", "cbr0", "kube-bridge", "ovn-k8s-mp0", "weave",
)  # fmt: skip
_SERVICE = NodeService(
    purpose="restricts internal ports",
    script=SCRIPT,
    service=UNIT,
    script_step="ports/script",
    service_step="ports/unit",
    start_step=SERVICE_STEP,
)
_ROLE_OBJECTS = rbac.cluster_role(
    ROLE, {"apiGroups": [""], "resources": ["nodes"], "verbs": ["list", "watch"]}, (rbac.NODES,)
)


def _is_wanted(spec: ClusterSpec) -> bool | None:
    """Return whether the Nodes get the table, or None if that needs the user's decision."""
    networking = spec.networking
    if networking.restrict_ports is not None:
        return networking.restrict_ports
    return networking.traits.is_managed or networking.restrict_vxlan


def _note(spec: ClusterSpec) -> str:
    return TUNNEL_ONLY if spec.networking.restrict_ports is None else ""


def shows_setting(text: bytes | None) -> bool:
    """Return whether a Node with this script or unit file has `restrictPorts: true`."""
    return bool(text) and TUNNEL_ONLY.encode() not in (text or b"")


def _vxlan_port(spec: ClusterSpec) -> int | None:
    """Linux's default port counts for any pod network, but only on request: its peers may not be Nodes."""
    return providers.of(spec).vxlan_port or (VXLAN.ipv4.port if spec.networking.restrict_vxlan else None)


def ports(spec: ClusterSpec, node: NodeSettings) -> tuple[tuple[str, int], ...]:
    """Return the protocol and number of each port that the setting restricts, apart from the addons'.

    VXLAN's port is included with WireGuard, because both backends run while a cluster switches between them.
    kube-proxy's health check stays open in a cloud, whose load balancers probe it from unknown addresses.
    """
    networking, in_cloud = spec.networking, ("cloud-provider", "external") in node.kubelet_arguments
    network, vxlan_port = providers.of(spec), _vxlan_port(spec)
    udp = (vxlan_port,) if vxlan_port else ()
    tcp = [PROXY_HEALTH_PORT] if networking.kube_proxy and not in_cloud else []
    tcp += network.tcp_ports()
    if networking.restrict_ports and networking.restrict_metrics:
        tcp += network.metrics_ports
        tcp += [PROXY_METRICS_PORT] if networking.kube_proxy else []
        tcp += [local_member.METRICS_PORT] if node.role == "control_plane" and not spec.etcd.external else []
    return (*(("udp", port) for port in udp), *(("tcp", port) for port in tcp))


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return a Node's steps. There are none until the user has decided about another pod network."""
    if _is_wanted(spec) is None or not node.is_node:
        return ()
    if not _is_wanted(spec):
        return (RemoveRestriction(id="ports/removed", title="Stop restricting internal ports", on=node.name),)
    state = files.EnsureDataDir(
        id="ports/state",
        title="Create the state directory for restricted ports",
        on=node.name,
        path=STATE_DIR,
    )
    note = _note(spec)
    service = _SERVICE.daemon_steps(
        node.name,
        script(spec, node, note),
        {"note": note},
        inputs=(),
        requires={state.id},
        kind=EnsureRestriction,
    )
    return (state, *service)


def cluster_steps(spec: ClusterSpec, requires: Iterable[StepRef]) -> tuple[Step, ...]:
    """Return the steps for the kubelets' right to watch Nodes, and for an open decision about VXLAN."""
    networking, role = spec.networking, _role_steps(spec, requires)
    if (
        networking.traits.is_managed
        or networking.restrict_ports is False
        or networking.restrict_vxlan is not None
    ):
        return role
    return (*role, DecideVxlan(id="cluster/vxlan", title="Check that VXLAN is restricted", on=CLUSTER))


def _role_steps(spec: ClusterSpec, requires: Iterable[StepRef]) -> tuple[Step, ...]:
    if _is_wanted(spec) is None:
        return ()
    if _is_wanted(spec) and _watches_nodes(spec, _note(spec)):
        return tuple(objects.ensure_object(obj, requires=requires) for obj in _ROLE_OBJECTS)
    title = f"Remove the unused ClusterRole {ROLE}"
    return (RemoveRole(id="cluster/no-node-watch", title=title, on=CLUSTER, requires=frozenset(requires)),)


def script(spec: ClusterSpec, node: NodeSettings, note: str = "") -> str:
    """Return the script that writes the table and keeps it current. `note` is empty, or TUNNEL_ONLY."""
    network = providers.of(spec)
    is_foreign = bool(spec.networking.restrict_vxlan) and not spec.networking.traits.is_managed
    restricted = tuple(port for port in ports(spec, node) if port[0] == "udp" or not note)
    links = network.links(both_backends=True)
    pod_links = links or (*_POD_LINKS, *_OTHER_POD_LINKS)
    watches_gateway = ("tcp", PROXY_HEALTH_PORT) in restricted
    guards_services = wireguard.is_used(spec) and spec.networking.kube_proxy and not note
    return templating.template(
        "firewall/restrict-ports.sh.j2",
        table=" ".join(TABLE),
        ports=restricted,
        tunnel_only=note,
        trusted_ranges=spec.networking.trusted_ranges,
        pod_links=pod_links,
        pod_ranges=() if network.has_only_own_links() else spec.networking.pod_ranges,
        vxlan_links=VXLAN.links if network.backend() or is_foreign else (),
        is_foreign=is_foreign,
        vxlan_port=_vxlan_port(spec),
        from_pods=(*(f'iifname "{link}"' for link in pod_links), "ct status dnat"),
        pod_dscp=POD_DSCP,
        watches_nodes=_watches_nodes(spec, note),
        exporter_port=EXPORTER_PORT,
        exporter_labels=EXPORTER_LABELS,
        exporter_logs=EXPORTER_LOGS,
        checks_after_mount=CHECKS_AFTER_MOUNT,
        watches_gateway=watches_gateway,
        has_rule_events=not watches_gateway or kube_proxy.mode(spec) == "nftables",
        gateway_labels=GATEWAY_LABELS,
        node_ports=node_port_range(spec),
        service_ranges=spec.networking.service_ranges if guards_services else (),
        kubeconfig=kubeconfig.PATH,
        node=node.name,
        state=STATE_DIR,
        table_events=TABLE_EVENTS,
    )


def _watches_nodes(spec: ClusterSpec, note: str) -> bool:
    """For the tunnel's port alone, flannel's peers are enough with either backend."""
    backend = providers.of(spec).backend()
    return backend is None or (backend is not VXLAN and not note)


class DecideVxlan(CheckOnly):
    """The peers of the user's own pod network may not be Nodes, so closing its port could cut them off."""

    def check(self, view: View, values: Values) -> Check:
        return Undecided(
            message=f"UDP port {VXLAN.ipv4.port} accepts any source, so outsiders can send packets to all "
            "pods if your pod network uses it for VXLAN",
            hint="add `networking: {restrictVxlan: true}` to your Cluster file, with tunnel peers that are "
            "not Nodes in `trustedRanges`, and pass that file with --config; `false` leaves the port open",
        )


class EnsureRestriction(units.EnsureUnit):
    """The service runs, and its table exists."""

    impact: Impact = Impact.NONE

    def compare_process(self, host: HostView, unit: Unit) -> Drift | None:
        if TABLE not in host.nft_tables():
            return Drift(f"restart {self.unit}: the nftables table {' '.join(TABLE)} is missing", "change")
        return super().compare_process(host, unit)

    def apply(self, target: Target, values: Values) -> None:
        try:
            super().apply(target, values)
        except CommandFailed:
            target.host.nft_blocking_rules()  # If nft crashes, this raises the error that explains it.
            raise


class RemoveRestriction(Step):
    """The service, its files and its table do not exist."""

    def check(self, view: View, values: Values) -> Check:
        has_files = any(view.host.stat(path) for path in (UNIT_FILE, SCRIPT, STATE_DIR))
        if not has_files and TABLE not in view.host.nft_tables():
            return Ok()
        warning = "the cluster's internal ports will accept any source that your own firewall allows"
        return Drift(f"remove {UNIT} and the nftables table {' '.join(TABLE)}", "remove", warning=warning)

    def apply(self, target: Target, values: Values) -> None:
        """Stop the service first, because it would restore the table."""
        host = target.host
        units.remove_unit(host, UNIT)
        host.delete_nft_table(*TABLE)
        host.remove(SCRIPT)
        host.remove_tree(STATE_DIR)


class RemoveRole(objects.ApiStep):
    """The ClusterRole with which kubelets watch Nodes does not exist, and neither does its binding."""

    def _check(self, view: View) -> Check:
        exists = any(view.api.get(*objects.object_key(obj)) for obj in _ROLE_OBJECTS)
        return Drift(f"delete ClusterRole {ROLE} and its binding", "remove") if exists else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for obj in _ROLE_OBJECTS:
            target.api.delete(*objects.object_key(obj))
