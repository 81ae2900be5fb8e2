"""Networks that do not belong to the cluster: their CNI files, network namespaces and kernel settings."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterator, Mapping, Sequence

from kubeboot.components.network import cilium_cleanup, cni_config, other_pod_network
from kubeboot.components.node import pod_mounts
from kubeboot.components.other_software.claims import Claim, UndoList
from kubeboot.components.other_software.runtime import DOCKER
from kubeboot.engine.undo import EmptyTree, RemovePath, RemoveTree, RestoreSysctl, Undo, subject
from kubeboot.host.api import HostView
from kubeboot.kube.objects.names import shortened

_CONFIG_DIR, _PLUGIN_DIR, _STATE_DIR = "/etc/cni/net.d", "/opt/cni/bin", "/var/lib/cni"
_NETNS_DIR = "/run/netns"
_ENGINES = re.compile(r"podman|nerdctl|buildkit")
_CLUSTER = re.compile(r"kube|k8s|flannel|calico|cilium|multus|istio|linkerd|whereabouts|weave|antrea")
"""Matches the names and configurations of plugins that pods install."""
_NAME = re.compile(r'"name"\s*:\s*"([\w.-]+)"')
_FORWARDING = re.compile(r"net\.ipv4\.ip_forward|net\.ipv6\.conf\..+\.(forwarding|accept_ra)|net\.bridge\..+")
_ROUTED_BRIDGES = re.compile(r"(docker|(cni-)?podman|nerdctl|virbr|lx[cd]br|incusbr)\d+")
_TUNNEL_KINDS = ("wireguard", "tun", "ovpn", "ovpn-dco", "xfrm")
_SYSCTL_DIR = "/etc/sysctl.d"


def _wrote_network_plugin(undo_list: UndoList) -> bool:
    return any(step == "runtime/cni-flannel" for step, _ in undo_list)


def _knows_network_files(undo_list: UndoList) -> bool:
    """Otherwise the pod network is the user's, so a CNI file of unknown origin belongs to it."""
    return _wrote_network_plugin(undo_list) or cilium_cleanup.is_recorded(undo_list)


def with_flannel_config(undo_list: UndoList) -> UndoList:
    """flannel's pod writes its CNI file, so the journal lacks it if the directory had other files before."""
    undos = [undo for _, undo in undo_list]
    is_recorded = any(subject(undo) == subject(RemovePath(cni_config.PATH)) for undo in undos)
    if is_recorded or _is_emptied(_CONFIG_DIR, undos) or not _wrote_network_plugin(undo_list):
        return undo_list
    return (("network/cni-config", RemovePath(cni_config.PATH)), *undo_list)


def read_networks(host: HostView, undo_list: UndoList) -> Mapping[str, str]:
    """Return the names of the CNI networks that are not the cluster's, by their configuration's path."""
    networks = {}
    renamed = cilium_cleanup.renamed_files(host) if cilium_cleanup.is_recorded(undo_list) else {}
    for path in (*_configurations(host, _CONFIG_DIR), *renamed):
        text = path + (host.read(renamed.get(path, path)) or b"").decode(errors="replace")
        is_clusters = _CLUSTER.search(text) or not _knows_network_files(undo_list)
        if _ENGINES.search(text) or not is_clusters:
            networks[path] = name[1] if (name := _NAME.search(text)) else posixpath.basename(path)
    return networks


def _configurations(host: HostView, directory: str) -> Iterator[str]:
    """nerdctl has a subdirectory for each containerd namespace."""
    for path in (f"{directory}/{name}" for name in host.listdir(directory)):
        stat = host.stat(path)
        if stat is not None and stat.kind == "dir":
            yield from _configurations(host, path)
        elif path.endswith((".conf", ".conflist", ".json")):
            yield path


def cni_claims(host: HostView, undo_list: UndoList, networks: Mapping[str, str]) -> Iterator[Claim]:
    """Other networks keep their addresses and the plugins, including those that kubeboot has added."""
    undos = {undo for _, undo in undo_list}
    written = {getattr(undo, "path", "") for undo in undos}
    plugins = {f"{_PLUGIN_DIR}/{name}" for name in host.listdir(_PLUGIN_DIR) if not _CLUSTER.search(name)}
    if networks:
        prefixes = tuple(f"{name}-" for name in networks.values())
        results = (name for name in host.listdir(f"{_STATE_DIR}/results") if name.startswith(prefixes))
        paths = {
            *networks,
            *(path for path in plugins if path not in written or RemovePath(path) in undos),
            *(f"{_STATE_DIR}/networks/{name}" for name in networks.values()),
            *(f"{_STATE_DIR}/results/{name}" for name in results),
        }
        message = f"other CNI networks are kept, with the plugins in {_PLUGIN_DIR}: {shortened(networks)}"
        yield Claim(message, frozenset(paths))
    elif _knows_network_files(undo_list) and _is_emptied("/opt/cni", undos) and (added := plugins - written):
        yield Claim(
            f"CNI plugins that kubeboot did not install are kept: {shortened(sorted(added))}",
            frozenset(added),
        )


def namespace_claims(host: HostView, undos: Sequence[Undo]) -> Iterator[Claim]:
    """Claim the network namespaces of podman or `ip netns`."""
    paths = (f"{_NETNS_DIR}/{name}" for name in host.listdir(_NETNS_DIR))
    others = [path for path in paths if not path.startswith(pod_mounts.NETNS)]
    if others and _is_emptied(_NETNS_DIR, undos):
        yield Claim(f"network namespaces of other programs are kept: {shortened(others)}", frozenset(others))


def _is_emptied(directory: str, undos: Collection[Undo]) -> bool:
    return RemoveTree(directory) in undos or EmptyTree(directory) in undos


def sysctl_claims(host: HostView, undos: Sequence[Undo], networks: Mapping[str, str]) -> Iterator[Claim]:
    """Claim the forwarding sysctls for bridges and tunnels, and any value that another file sets."""
    keys = sorted(undo.key for undo in undos if isinstance(undo, RestoreSysctl))
    forwarding = [key for key in keys if _FORWARDING.fullmatch(key)]
    if forwarding and (users := [*_forwarding_users(host), *networks.values()]):
        yield Claim(
            f"forwarding stays enabled for {shortened(users)}: {', '.join(forwarding)}", frozenset(forwarding)
        )
    names = (name for name in host.listdir(_SYSCTL_DIR) if name.endswith(".conf") and "kubeboot" not in name)
    paths = ("/etc/sysctl.conf", *(f"{_SYSCTL_DIR}/{name}" for name in names))
    for path in (each for each in paths if RemovePath(each) not in undos):
        values = _parse_sysctls(host.read(path) or b"")
        if wanted := [key for key in keys if key in values and values[key] == host.sysctl(key)]:
            keys = [key for key in keys if key not in wanted]
            yield Claim(f"the kernel settings from {path} are kept: {', '.join(wanted)}", frozenset(wanted))


def _forwarding_users(host: HostView) -> Iterator[str]:
    if host.unit(DOCKER).active == "active":
        yield "Docker"
    for link in host.links():
        is_tunnel = link.kind in _TUNNEL_KINDS and link.addresses
        is_clusters = _CLUSTER.search(link.name) or other_pod_network.LINKS.fullmatch(link.name)
        if _ROUTED_BRIDGES.fullmatch(link.name) or (is_tunnel and not is_clusters):
            yield link.name


def _parse_sysctls(data: bytes) -> Mapping[str, str]:
    pairs = (line.partition("=") for line in data.decode(errors="replace").splitlines())
    return {key.strip().lstrip("-").replace("/", "."): value.strip() for key, _, value in pairs}
