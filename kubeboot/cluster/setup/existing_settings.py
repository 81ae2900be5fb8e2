"""Reads the existing settings of a machine that is already in a cluster: the cluster's and its Node's."""

from __future__ import annotations

import contextlib
import ipaddress
import re
from collections.abc import Iterable, Mapping
from typing import Any

from kubeboot.base import errors, malformed, yaml_text
from kubeboot.base.paths import MANIFEST_DIR, PKI_DIR, POOL_RECORD
from kubeboot.base.unknown import Unknown
from kubeboot.cluster.machine.membership import Member
from kubeboot.components.cluster import cluster_description, foreign_cluster
from kubeboot.components.control_plane import static_pod
from kubeboot.components.etcd import external_etcd, local_member
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.kubelet.config import LOCAL_LB, parse_flags, parse_kubeadm_flags
from kubeboot.components.load_balancer.haproxy import BASE_CONFIG, read_api_servers
from kubeboot.components.network import restricted_ports, wireguard
from kubeboot.components.runtime import containerd
from kubeboot.config import existing_cluster, memory, pool_marks, security, stored_pools, versions
from kubeboot.config.spec import ClusterSpec, NodeOptions, Taint
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.host.model import Facts
from kubeboot.kube.clients import readiness
from kubeboot.kube.clients.api import Api
from kubeboot.kube.objects import cluster, own_node
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.pki import addresses
from kubeboot.plans.settings import ExistingNode

_BIND = re.compile(rb"^\s*bind\s+\S*?:(\d+)(?:\s|$)", re.MULTILINE)
_METRICS_PORT = re.compile(rb"tcp_ports \{ (10249|2381) \}")


def read_cluster_spec(host: HostView, apis: Iterable[Api]) -> ClusterSpec | None:
    """Return the spec of this control plane's cluster; None if there is no cluster yet.

    It comes from the first API server that is ready, else from the copy on this machine, else from the
    arguments of the control plane's components.
    """
    api = readiness.first_ready(apis)
    stored = None if isinstance(api, Unknown) else read_published_spec(api)
    return stored or read_local_spec(host)


def read_published_spec(api: Api) -> ClusterSpec | None:
    """Return the spec that the cluster stores, or None if it has none."""
    try:
        return cluster.cluster_spec(api)
    except errors.Unreachable as error:
        if error.reason != cluster.NOT_KUBEBOOT or isinstance(error, cluster.MadeByKubeadm):
            raise
        return None


def read_local_spec(host: HostView) -> ClusterSpec | None:
    """Return the spec in this control plane's own files, or None if it has no cluster yet."""

    def read() -> ClusterSpec | None:
        _, record = batch_reads.read_together(
            (lambda: host.read(cluster_description.PATH), lambda: host.read(POOL_RECORD))
        )
        spec = cluster_description.read_description(host) or _spec_from_manifests(host)
        return spec and stored_pools.with_recorded(spec, record)

    return batch_reads.fetch_and_read(host, read)


def has_authority(host: HostView) -> bool:
    """Return whether the machine has the certificate of a cluster CA."""
    return host.stat(f"{PKI_DIR}/ca.crt") is not None


def local_api_server(host: HostView) -> str | None:
    """Return the URL of this machine's API server; None if it has none."""
    manifest = batch_reads.fetch_and_read(host, lambda: local_member.read_manifest(host, "kube-apiserver"))
    flags = local_member.manifest_flags(manifest) if manifest else {}
    address, port = flags.get("advertise-address"), flags.get("secure-port", "6443")
    return addresses.url(address, int(port)) if address else None


def former_addresses(host: HostView, facts: Facts, nodes: Iterable[NodeInfo] = ()) -> frozenset[str]:
    """Return the API server addresses in this control plane's files that no machine has any more.

    The machine's own former address is in the API server's manifest, or only in haproxy's list if a run was
    killed after rewriting the manifest. That list also has other machines, so it is used only with `nodes`.
    """
    others = own_node.others(nodes, facts)
    current = _addresses(facts).union(*(node.addresses for node in others))
    server = local_api_server(host)
    announced = {addresses.host_of(server.partition("://")[2])} if server else set[str]()
    listed = {address for address, _ in read_api_servers(host)} if nodes else set[str]()
    return frozenset((announced | listed) - current)


def _spec_from_manifests(host: HostView) -> ClusterSpec | None:
    """Return the settings that can be read from the arguments of the control plane's static pods."""
    manifests = {name: local_member.read_manifest(host, name) for name in local_member.PODS}
    flags = {
        name: local_member.manifest_flags(manifest)
        for name, manifest in manifests.items()
        if manifest is not None
    }
    api_server, controller_manager = flags.get("kube-apiserver", {}), flags.get("kube-controller-manager", {})
    if not flags:
        return None
    if not any(flags.values()):
        raise errors.ConfigInvalid(
            f"the cluster's settings are unknown: no API server responds, {cluster_description.PATH} is "
            f"missing or damaged, and the manifests in {MANIFEST_DIR} are damaged; nothing was changed",
            hint=f"restore {cluster_description.PATH} from another control plane or a backup",
            reason="KB_CLUSTER_CONFIG",
        )
    external = external_etcd.read_manifest(host)
    has_ranges = not controller_manager or "cluster-cidr" in controller_manager
    profile, ports = _profile(api_server), host.read(restricted_ports.SCRIPT)
    is_lenient = profile == "default" and security.SHORT_TOKENS[0] not in api_server
    has_file_limit = containerd.FILE_LIMIT.encode() in (host.read(containerd.UNIT_FILE) or b"")
    data: dict[str, Any] = {
        "clusterName": controller_manager.get("cluster-name"),
        "profile": profile,
        "compatibility": is_lenient or has_file_limit,
        "saveMemory": memory.NO_HUGE_PAGES[1].encode() in (manifests["kube-apiserver"] or b""),
        "tuneResources": static_pod.has_idle_probes(manifests["kube-scheduler"]),
        "networking": {
            "podNetwork": None if has_ranges else "none",
            "encryption": "wireguard" if host.stat(wireguard.UNIT_FILE) else None,
            "podSubnet": controller_manager.get("cluster-cidr"),
            "serviceSubnet": api_server.get("service-cluster-ip-range"),
            "dnsDomain": read_fields(host.read(kubelet_service.CONFIG)).get("clusterDomain"),
            "restrictPorts": restricted_ports.shows_setting(ports) or None,
            "restrictMetrics": _METRICS_PORT.search(ports or b"") is not None,
            "restrictVxlan": (b"udp_ports { 8472 }" in (ports or b"") and not has_ranges) or None,
        },
        "apiServer": {
            "bindPort": int(api_server["secure-port"]) if "secure-port" in api_server else None,
            "encryptSecrets": "encryption-provider-config" in api_server or None,
            "verifyKubelets": "kubelet-certificate-authority" in api_server or None,
        },
        "etcd": {
            "dataDir": flags.get("etcd", {}).get("data-dir"),
            "external": external.model_dump(mode="json", by_alias=True) if external else None,
        },
        "loadBalancer": {"port": _balancer_port(host)},
        "kubernetesVersion": _version(manifests["kube-apiserver"]),
    }
    return existing_cluster.from_data(data)


def _profile(api_server: Mapping[str, str]) -> str:
    """Return the security profile that produces these API server flags."""
    if "EventRateLimit" in api_server.get("enable-admission-plugins", ""):
        return "hardened"
    lenient = security.api_server_flags(ClusterSpec(profile="default", compatibility=True))
    is_default = security.SHORT_TOKENS[0] in api_server or all(name in api_server for name, _ in lenient)
    return "default" if is_default else "kubeadm"


def read_fields(data: bytes | None) -> Mapping[str, Any]:
    """Parse a YAML document. The result is empty if the file is missing or damaged."""
    try:
        return dict(yaml_text.load_untrusted(data or b"") or {})
    except (ValueError, TypeError):
        return {}


def _balancer_port(host: HostView) -> int | None:
    match = _BIND.search(host.read(BASE_CONFIG) or b"")
    return int(match[1]) if match else None


def _version(manifest: bytes | None) -> str | None:
    image = str(static_pod.read_container(manifest).get("image", ""))
    tag = image.partition("@")[0].rpartition(":")[2]
    return tag if str(versions.parse(tag)) == tag else None


def read_node(host: HostView, member: Member | None, nodes: Iterable[NodeInfo] = ()) -> ExistingNode | None:
    """Return this machine's Node with its kubelet options; None if the machine has not joined yet."""
    if member is None or not member.node:
        return None
    options, pooled = batch_reads.fetch_and_read(host, lambda: _node_options(host)) or (None, frozenset())
    live = next((node for node in nodes if node.name == member.node), NodeInfo(member.node))
    applied = None
    if member.role == "control_plane":
        with contextlib.suppress(errors.ConfigInvalid):
            applied = batch_reads.fetch_and_read(host, lambda: cluster_description.read_description(host))
    return ExistingNode(member.node, member.role, options, live.addresses, applied, pooled, live.labels)


def _addresses(facts: Facts) -> frozenset[str]:
    return frozenset(str(ipaddress.ip_interface(text).ip) for nic in facts.nics for text in nic.addresses)


def _node_options(host: HostView) -> tuple[NodeOptions, frozenset[str]] | None:
    """Return the machine's own options, and the names of the labels and taints that it has from pools."""
    flags, config = batch_reads.read_together(
        (lambda: host.read(kubelet_service.FLAGS), lambda: host.read(kubelet_service.NODE_CONFIG))
    )
    if flags is None:
        return None
    text = flags.decode(errors="replace")
    if config is None and foreign_cluster.is_own(flags):
        return None
    own_flags, extra_flags = parse_flags(text) if config is not None else parse_kubeadm_flags(text)
    labels = dict(pair.partition("=")[::2] for pair in own_flags.get("node-labels", "").split(",") if pair)
    labels.pop(LOCAL_LB[0], None)
    own_labels, of_labels = pool_marks.without_pools(labels, text)
    drop_in = read_fields(config)
    with malformed.interpreting(kubelet_service.NODE_CONFIG, host=host.name):
        listed = (drop_in.get("registerWithTaints") or ()) if "kind" in drop_in else None
        taints = None if listed is None else tuple(map(Taint.model_validate, listed))
        marks = pool_marks.of(NodeOptions(taints=taints))
        own_taints, of_taints = pool_marks.without_pools(marks, (config or b"").decode(errors="replace"))
        if taints and of_taints:
            taints = tuple(
                each.model_copy(update={"value": own_taints[name]})
                for each in taints
                if (name := f"{each.key}:{each.effect}") in own_taints
            )
    with malformed.interpreting(kubelet_service.FLAGS, host=host.name):
        options = NodeOptions.model_validate(
            {
                "name": own_flags.get("hostname-override"),
                "advertiseAddress": own_flags.get("node-ip"),
                "ipv6Address": own_flags.get("ipv6-node-ip"),
                "labels": own_labels,
                "taints": taints,
                "kubeletExtraArgs": tuple({"name": name, "value": value} for name, value in extra_flags),
            }
        )
    return options, of_labels | of_taints
