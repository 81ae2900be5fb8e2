"""Checks for other Kubernetes distributions and runtimes, and for what removed clusters have left behind."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable
from urllib.parse import urlsplit

from kubeboot.base import yaml_text
from kubeboot.base.paths import (
    ADMIN_CONF,
    KUBELET_CLIENT_CERTIFICATE,
    KUBELET_CONF,
    KUBELET_DIR,
    KUBERNETES_DIR,
    MANIFEST_DIR,
    PKI_DIR,
    SUPER_ADMIN_CONF,
)
from kubeboot.base.quoting import arg
from kubeboot.components.cluster import foreign_cluster
from kubeboot.components.network import docker_forwarding, other_pod_network, providers
from kubeboot.components.network.cni_config import SUBNET_FILE
from kubeboot.components.node.cleanup import NFT_TABLES
from kubeboot.components.rotation import rotation_steps
from kubeboot.config import containerd, cri
from kubeboot.host.model import Chain
from kubeboot.pki import authority_chain, inspect, pem
from kubeboot.preflight import config_dirs
from kubeboot.preflight.model import Check, Finding, Level, MachineInUse, PreflightContext, on_member
from kubeboot.steps import files as file_steps

OTHER_DISTRIBUTIONS = {
    "k3s.service": "k3s-uninstall.sh",
    "k3s-agent.service": "k3s-agent-uninstall.sh",
    "rke2-server.service": "rke2-uninstall.sh",
    "rke2-agent.service": "rke2-uninstall.sh",
    "rancher-system-agent.service": "rancher-system-agent-uninstall.sh",
    "k0scontroller.service": "k0s reset",
    "k0sworker.service": "k0s reset",
    "snap.microk8s.daemon-kubelite.service": "snap remove --purge microk8s",
    "snap.microk8s.daemon-containerd.service": "snap remove --purge microk8s",
    "snap.k8s.kubelet.service": "snap remove --purge k8s",
    "snap.k8s.containerd.service": "snap remove --purge k8s",
    "snap.kubelet.daemon.service": "snap remove --purge kubelet",
    "microshift.service": "dnf remove microshift",
    "edgecore.service": "keadm reset",
    "crio.service": "systemctl disable --now crio",
    "cri-o.service": "systemctl disable --now cri-o",
    "cri-docker.service": "systemctl disable --now cri-docker.service cri-docker.socket",
    "etcd.service": "systemctl disable --now etcd",
    "kube-apiserver.service": "systemctl disable --now kube-apiserver",
    "kube-controller-manager.service": "systemctl disable --now kube-controller-manager",
    "kube-scheduler.service": "systemctl disable --now kube-scheduler",
    "kube-proxy.service": "systemctl disable --now kube-proxy",
    "flanneld.service": "systemctl disable --now flanneld",
}
"""Units of other clusters, each with the command that removes it."""
_RUNTIMES = frozenset({"crio.service", "cri-o.service", "cri-docker.service"})
"""Container runtimes, which alone do not show that the machine is part of a cluster."""
DOCKER = {
    "docker.service": "systemctl disable --now docker.service docker.socket",
    "docker.socket": "systemctl disable --now docker.service docker.socket",
    "snap.docker.dockerd.service": "snap remove docker",
}
STATE_DIRS = {
    "/etc/rancher": "k3s-uninstall.sh or rke2-uninstall.sh",
    "/var/lib/rancher": "k3s-uninstall.sh or rke2-uninstall.sh",
    "/var/lib/k0s": "k0s reset",
    "/var/snap/microk8s": "snap remove --purge microk8s",
    "/var/snap/k8s": "snap remove --purge k8s",
    "/var/lib/microshift": "rm -r /var/lib/microshift",
    "/var/lib/minikube": "minikube delete; rm -r /var/lib/minikube",
    "/var/lib/calico": "rm -r /var/lib/calico",
    "/var/lib/weave": "rm -r /var/lib/weave",
    "/var/lib/cri-dockerd": "rm -r /var/lib/cri-dockerd",
}
"""Data directories of other distributions, and how to remove them."""
POD_NETWORKS = frozenset({*other_pod_network.STATE_DIRS, "flanneld.service"})
"""Parts of pod networks, which may belong to this cluster if kubeboot does not install a pod network."""


@on_member("skip")
def states(context: PreflightContext) -> Iterable[Finding]:
    listings, expected = context.listings(STATE_DIRS), _expected(context)
    for path, removal in STATE_DIRS.items():
        if listings[path] and path not in expected:
            yield Finding(
                f"Leftover-{path.strip('/').replace('/', '-')}",
                f"{path} was left by another cluster, which could start again from this data",
                f"if that cluster is no longer needed, remove it: {removal}",
                "warning",
            )


def _expected(context: PreflightContext) -> frozenset[str]:
    expected = frozenset() if context.spec.networking.traits.is_managed else POD_NETWORKS
    if context.node.cri_socket:
        expected |= {*_RUNTIMES, "/var/lib/cri-dockerd"}
    return expected | {"etcd.service"} if _hosts_external_etcd(context) else expected


def _hosts_external_etcd(context: PreflightContext) -> bool:
    """Return whether an etcd service on this machine serves this cluster, as with kubespray and KubeKey."""
    external = context.spec.etcd.external
    if external is None or context.runs_etcd:
        return False
    own = {address.partition("/")[0] for nic in context.facts.nics for address in nic.addresses}
    own |= {context.node.name, context.facts.hostname.lower(), "localhost", "127.0.0.1", "::1"}
    return context.is_managed or any(urlsplit(url).hostname in own for url in external.endpoints)


@on_member("adapt")
def others(context: PreflightContext) -> Iterable[Finding]:
    """Check for units of other clusters. A unit that is neither active nor enabled is only a warning."""
    active, enabled = context.host.active_units(), config_dirs.enabled_units(context)
    installed = config_dirs.list_units(context) & frozenset(OTHER_DISTRIBUTIONS)
    installed -= config_dirs.masked_units(context, installed)
    expected = _expected(context)
    for unit, removal in OTHER_DISTRIBUTIONS.items():
        if unit in (active | installed | enabled) - expected:
            name = f"Service-{unit.split('.')[0]}"
            message = f"{unit} {_describe_state(unit, active, enabled)} this machine"
            # Uninstallers also delete /var/lib/kubelet and the links of the pod network.
            disable = f"if it is not needed: systemctl disable --now {arg(unit)} && {_retire(context, unit)}"
            if unit in (active | enabled) - _RUNTIMES:
                yield MachineInUse(name, message, foreign_cluster.OTHER_MACHINES, member_hint=disable)
            else:
                level: Level = "error" if unit in active | enabled else "warning"
                socket = cri.DOCKER_ENDPOINT if "docker" in unit else cri.CRIO_ENDPOINT
                use = f"use it with --cri-socket {socket}; " if unit in _RUNTIMES else ""
                retire = f" && {_retire(context, unit)}" if removal.startswith("systemctl disable") else ""
                hint = f"{use}if it is not needed, remove it: {removal}{retire}"
                yield Finding(name, message, hint, level, member_hint=disable)
    if context.node.cri_socket:
        return
    docker = next((unit for unit in DOCKER if unit in active | enabled), "")
    if docker:
        may_drop = context.node.is_node and not docker_forwarding.applies(context.spec, context.node)
        yield Finding(
            "Service-docker",
            f"{docker} {_describe_state(docker, active, enabled)} this machine: Docker can share containerd "
            f"with the kubelet{', and can set the forwarding policy to DROP' if may_drop else ''}",
            f"if Docker is not needed: {DOCKER[docker]}",
            "warning",
        )


def _retire(context: PreflightContext, unit: str) -> str:
    """Return the command that keeps a disabled unit from starting. A unit file in /etc cannot be masked."""
    path = f"{config_dirs.ADMIN_UNIT_DIR}/{unit}"
    stat = context.host.stat(path)
    return f"mv {arg(path)} /root/" if stat and stat.kind == "file" else f"systemctl mask {arg(unit)}"


def _describe_state(unit: str, active: frozenset[str], enabled: frozenset[str]) -> str:
    if unit in active:
        return "runs on"
    return "is enabled on" if unit in enabled else "is installed on"


@on_member("skip")
def kubelet(context: PreflightContext) -> Iterable[Finding]:
    """Check for a foreign kubelet, including an unconfigured one in a restart loop (state `activating`)."""
    if "kubelet.service" in context.host.active_units():
        yield Finding(
            "Service-kubelet",
            "a kubelet that kubeboot did not start is running on this machine",
            "if that kubelet does not belong to a cluster: systemctl disable --now kubelet",
        )


@on_member("same")
def masked(context: PreflightContext) -> Iterable[Finding]:
    runtime = () if context.node.cri_socket else (containerd.UNIT,)
    for unit in sorted(config_dirs.masked_units(context, ("kubelet.service", *runtime))):
        yield Finding(
            f"Masked-{unit.split('.')[0]}",
            f"{unit} is masked, so an administrator did not want it to run; kubeboot would install it again",
            f"systemctl unmask {arg(unit)}",
            "warning",
        )


@on_member("skip")
def other_installer(context: PreflightContext) -> Iterable[Finding]:
    """Check whether this machine is part of a cluster that kubeadm or a similar tool has created."""
    found = foreign_cluster.find(context.host)
    if found is not None:
        refusal = found.refusal()
        yield MachineInUse("ForeignCluster", refusal.message, refusal.hint or "")


INSTALLER_CHECKS: tuple[Check, ...] = (
    other_installer,
    states,
    others,
    kubelet,
    masked,
)


# Files, links and packet rules of other clusters. This cluster's own are not reported on its machines.

PKI = f"{PKI_DIR}/"
AUTHORITY = frozenset({f"{PKI}ca.crt", f"{PKI}ca.key"})
FILES = (
    ADMIN_CONF,
    SUPER_ADMIN_CONF,
    f"{KUBERNETES_DIR}/controller-manager.conf",
    f"{KUBERNETES_DIR}/scheduler.conf",
    KUBELET_CONF,
    f"{KUBERNETES_DIR}/bootstrap-kubelet.conf",
    *sorted(AUTHORITY),
    f"{PKI}sa.key",
    f"{PKI}front-proxy-ca.crt",
    f"{KUBELET_DIR}/config.yaml",
    f"{KUBELET_DIR}/kubeadm-flags.env",
    KUBELET_CLIENT_CERTIFICATE,
    f"{KUBELET_DIR}/cpu_manager_state",
    f"{KUBELET_DIR}/memory_manager_state",
)
_LINKS = re.compile(rf"cni0|flannel[.-].+|kube-ipvs0|nodelocaldns|tunl0|{other_pod_network.LINKS.pattern}")
CNI_DIR = "/etc/cni/net.d"
CNI_STATES = ("/var/lib/cni/networks", "/var/lib/cni/flannel", "/var/lib/cni/results", "/var/lib/cni/cache")
COMPONENT_CHAINS = ("KUBE-", "KUBE_")
"""The chain prefixes of kube-proxy and the kubelet."""
CHAINS = ("KUBE-", "CNI-", "FLANNEL-", *other_pod_network.CHAINS, "KUBE_", "FLANNEL_")
TABLES = (*NFT_TABLES, "cilium", "calico", "kube-router", "antrea")
IPTABLES = {"ip": "iptables", "ip6": "ip6tables"}
"""The tool for each family of nftables tables."""
IPTABLES_TABLES = ("filter", "nat", "mangle", "raw", "security")


STATIC_PODS = frozenset(
    {"etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "haproxy", "keepalived"}
)


@on_member("adapt")
def manifests(context: PreflightContext) -> Iterable[Finding]:
    """Check for foreign manifests. The kubelet runs every file whose name does not begin with a dot.

    A cluster member may have user-managed static pods, such as kube-vip, but no copies of kubeboot's pods.
    """
    names = [name for name in context.host.listdir(MANIFEST_DIR) if not name.startswith(".")]
    if context.is_managed:
        others = [name for name in names if name not in {f"{pod}.yaml" for pod in STATIC_PODS}]
        texts = context.texts(f"{MANIFEST_DIR}/{name}" for name in others)
        names = [name for name in others if not _is_user_managed_pod(texts[f"{MANIFEST_DIR}/{name}"])]
    for name in names:
        yield Finding(
            f"FileAvailable--etc-kubernetes-manifests-{name}",
            f"{MANIFEST_DIR}/{name} exists, and the kubelet would start it as a static pod",
            f"move the file elsewhere: mv {MANIFEST_DIR}/{arg(name)} /root/",
        )


def _is_user_managed_pod(manifest: str) -> bool:
    try:
        pod = yaml_text.load_untrusted(manifest.encode())
        return bool(pod["kind"] == "Pod" and pod["metadata"]["name"] not in STATIC_PODS)
    except (ValueError, LookupError, TypeError):
        return False


@on_member("skip")
def files(context: PreflightContext) -> Iterable[Finding]:
    """Check for leftover files. A CA with its key and no files outside the PKI counts as user-provided."""
    found = [path for path, stat in context.stats(FILES).items() if stat is not None]
    is_brought = set(found) >= AUTHORITY and all(path.startswith(PKI) for path in found)
    if is_brought and context.node.role == "control_plane":
        return
    for path in found:
        yield Finding(
            f"FileAvailable-{path.replace('/', '-')}",
            f"{path} exists: this machine was part of another cluster",
            f"if that cluster no longer exists, move the file elsewhere: mv {arg(path)} /root/",
        )


@on_member("same")
def authority(context: PreflightContext) -> Iterable[Finding]:
    """Check a user-provided CA certificate, which may be a company's intermediate CA.

    haproxy verifies API servers with OpenSSL, which does not trust an intermediate CA without its issuers.
    """
    path, key = f"{PKI}ca.crt", context.file(f"{PKI}ca.key")
    data = context.file(path)
    if context.node.role != "control_plane" or not (data and key):
        return
    try:
        own, issuer = pem.certificates(data)[0], authority_chain.missing_issuer(data)
    except ValueError:  # the certificate steps report a damaged file
        return
    if context.is_member and context.host.stat(rotation_steps.DIRECTORY):
        return  # During a rotation, the file has two CAs.
    if not inspect.matches_key(own, key):
        yield Finding(
            "AuthorityKey",
            f"the first certificate in {path}, {own.subject.rfc4514_string()}, does not match ca.key",
            "put the certificate for that key first, followed by the certificates of its issuers",
        )
    elif issuer is not None:
        yield Finding(
            "AuthorityIssuer",
            f"{path} contains an intermediate CA certificate without the certificate of its issuer, {issuer}",
            f"append the certificates up to the root: cat ISSUER.crt >>{path}",
        )


@on_member("skip")
def etcd_data(context: PreflightContext) -> Iterable[Finding]:
    path = context.spec.etcd.data_dir
    names = file_steps.list_content(context.host, path)
    if context.runs_etcd and names:
        content = "the data of another etcd member" if "member" in names else f"{min(names)}"
        # The directory may be a mount point, which cannot be renamed.
        entries = arg(*(f"{path}/{name}" for name in names))
        yield Finding(
            f"DirAvailable-{path.replace('/', '-')}",
            f"{path} must be empty, but it contains {content}",
            f"if this data is not needed, move it away: mkdir -m 700 {arg(path)}.old && mv {entries} "
            f"{arg(path)}.old",
        )


@on_member("skip")
def links(context: PreflightContext) -> Iterable[Finding]:
    """Check for leftover links. tunl0 comes with its module, and is Calico's only if it has an address."""
    if not context.spec.networking.traits.is_managed:
        return
    for link in context.host.links():
        is_foreign = _LINKS.fullmatch(link.name) and (link.name != "tunl0" or link.addresses)
        if is_foreign:
            yield Finding(
                f"Link-{link.name}",
                f"the link {link.name} ({', '.join(link.addresses) or 'no address'}) was left by another "
                "cluster",
                f"ip link delete {arg(link.name)}",
            )


def _replaces(context: PreflightContext, name: str, own: str) -> bool:
    """Multus delegates to the pod network, and Istio's file is a copy of its file with another plugin."""
    builds_on_it = rf'"type"\s*:\s*"({context.spec.networking.pod_network}(-cni)?|multus|multus-shim)"'
    return name <= own and not re.search(builds_on_it, context.text(f"{CNI_DIR}/{name}"))


@on_member("adapt")
def cni(context: PreflightContext) -> Iterable[Finding]:
    """containerd uses the first CNI configuration in alphabetical order."""
    config_file = providers.of(context.spec).config_file
    if config_file is None:
        return
    own = posixpath.basename(config_file)
    for name in context.host.listdir(CNI_DIR):
        is_config = name.endswith((".conf", ".conflist", ".json"))
        is_ours = name == own and context.is_managed
        if is_config and not is_ours and (not context.is_managed or _replaces(context, name, own)):
            yield Finding(
                f"CNIConfig-{name}",
                f"{CNI_DIR}/{name} exists, so pods would use another pod network",
                f"mv {CNI_DIR}/{arg(name)} /root/",
            )
    if context.is_managed:
        return
    states = context.listings(CNI_STATES)
    for directory in (directory for directory, names in states.items() if names):
        yield Finding(
            "CNIState",
            f"{directory} contains pod addresses of another cluster: {', '.join(states[directory][:3])}",
            f"rm -r {arg(directory)}",
        )


@on_member("adapt")
def subnet(context: PreflightContext) -> Iterable[Finding]:
    """Check the subnet that flannel has stored, and the address that the bridge was created with."""
    if not context.spec.networking.traits.uses_bridge:
        return
    settings = dict(line.partition("=")[::2] for line in context.text(SUBNET_FILE).splitlines())
    networks = [
        network for name in ("FLANNEL_NETWORK", "FLANNEL_IPV6_NETWORK") if (network := settings.get(name))
    ]
    node_subnet = settings.get("FLANNEL_SUBNET", "")
    pod_subnets = context.spec.networking.pod_ranges
    if not set(networks) <= set(pod_subnets):
        yield Finding(
            "FlannelSubnet",
            f"{SUBNET_FILE} is from a cluster with the pod subnet {','.join(networks)}; this one has "
            f"{', '.join(pod_subnets)}",
            f"rm {SUBNET_FILE}",
            member_hint=f"remove {SUBNET_FILE}, then delete this Node's flannel pod, which writes it again",
        )
    bridge = next((link for link in context.host.links() if link.name == "cni0"), None)
    addresses = [address for address in bridge.addresses if "." in address] if bridge else []
    if context.is_managed and node_subnet and addresses and node_subnet not in addresses:
        yield Finding(
            "BridgeAddress",
            f"cni0 has the address {', '.join(addresses)}, but the pod subnet of this node is {node_subnet}",
            "run the original `kubeboot init` or `join` command again to give the pods new addresses",
            "warning",
        )


@on_member("skip")
def packet_rules(context: PreflightContext) -> Iterable[Finding]:
    manages_network = context.spec.networking.traits.is_managed
    for family, table in context.host.nft_tables():
        if table in (TABLES if manages_network else ("kube-proxy",)):
            yield Finding(
                f"Nftables-{table}",
                f"the nftables table {family} {table} was left by another cluster",
                f"nft delete table {arg(family, table)}",
            )
    prefixes = CHAINS if manages_network else COMPONENT_CHAINS
    chains = [*_nft_chains(context, prefixes), *_legacy_chains(context, prefixes)]
    if chains:
        yield Finding(
            "IptablesChains",
            f"{len(chains)} chains of another cluster still filter packets, such as {chains[0][0]}",
            f"{'; '.join(dict.fromkeys(fix for _, fix in chains))}; or reboot",
        )


def _nft_chains(context: PreflightContext, prefixes: tuple[str, ...]) -> Iterable[tuple[str, str]]:
    """Yield the name of each matching nftables chain, and the command that removes it."""
    for chain in context.host.nft_chains():
        if chain.name.startswith(prefixes) and chain.table not in TABLES:
            yield chain.name, _removal_command(context, chain, prefixes)


def _legacy_chains(context: PreflightContext, prefixes: tuple[str, ...]) -> Iterable[tuple[str, str]]:
    """Yield the matching chains of legacy iptables, which nft does not show, with their removal commands."""
    for table in context.host.iptables():
        if table.tool.endswith("-legacy"):
            for name in table.chains:
                if name.startswith(prefixes):
                    yield name, _filter_command(table.tool, prefixes)


def _removal_command(context: PreflightContext, chain: Chain, prefixes: tuple[str, ...]) -> str:
    """Return a command that removes a chain and the jumps to it. `iptables` may be the legacy variant."""
    if chain.family not in IPTABLES or chain.table not in IPTABLES_TABLES:
        return f"nft delete table {arg(chain.family, chain.table)}"
    is_legacy = context.host.installed_versions().get("iptables", "").endswith("(legacy)")
    return _filter_command(f"{IPTABLES[chain.family]}{'-nft' if is_legacy else ''}", prefixes)


def _filter_command(tool: str, prefixes: tuple[str, ...]) -> str:
    """Return a command that restores all rules except those of other clusters."""
    return f"{arg(tool)}-save | grep -vE {arg('|'.join(prefixes), own=True)} | {arg(tool)}-restore"


LEFTOVER_CHECKS: tuple[Check, ...] = (
    manifests, files, authority, etcd_data, links, cni, subnet, packet_rules,
)  # fmt: skip
