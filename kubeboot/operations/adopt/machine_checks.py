"""Checks one machine for settings that an adoption could not preserve, or that would stop a later `up`."""

from __future__ import annotations

import dataclasses
import functools
import re
from collections.abc import Iterator, Mapping
from typing import Any

from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.base.quoting import arg
from kubeboot.components.cluster import foreign_cluster
from kubeboot.components.effective import kubelet as effective_kubelet
from kubeboot.components.effective import static_pods as effective_pods
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.network import pod_network
from kubeboot.config import containerd, cri, endpoint
from kubeboot.config.versions import numbers
from kubeboot.kube.clients.api import Object
from kubeboot.operations.adopt import settings
from kubeboot.operations.adopt.installers import recognition
from kubeboot.operations.adopt.steps.adopted_machine import KeptKubelet
from kubeboot.preflight import checks, static_pods
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member

_OWN_PODS = ("haproxy", "keepalived")
"""kubeboot's static pods that kubeadm does not create, but that a user may have added."""
_ABOUT_CHANGES = ("Firewall-", "SysctlOverridden-", "IptablesMixed", "Unchecked-")
"""The usual warnings that concern what an adoption changes: ports, packet rules and sysctls."""
_PER_MACHINE = frozenset({"clusterDNS", "providerID", "registerWithTaints", "podCIDR", "rotateCertificates"})
"""Fields that cannot be shared by the cluster, but that one machine can keep."""
_PACKAGES = "/var/lib/dpkg/info/kubelet.list"
_NOT_HELD = re.compile(r"^Package: kubelet\nStatus: install ok installed$", re.MULTILINE)
_PINS_IMAGES: Mapping[tuple[int, ...], tuple[int, ...]] = {(1, 6): (1, 6, 22), (1, 7): (1, 7, 3)}
"""The first patch release of each containerd minor version that reports pinned images to the kubelet."""
_NEW_FILES = 1 << 30
"""Bytes of the images and executables that a machine gets."""
_OTHER_NETWORK = "to keep it, adopt the cluster with `networking: {podNetwork: none}` in --config FILE"


def find_problems(context: PreflightContext, kubelet: KeptKubelet, node: Object) -> tuple[Finding, ...]:
    """Return the findings for a machine that is still managed by kubeadm. `node` is empty without a Node."""
    pod_cidr = functools.update_wrapper(functools.partial(stale_pod_cidr, node=node), stale_pod_cidr)
    own = checks.run_checks(context, (*_CHECKS, Check(pod_cidr, "only")))
    usual = checks.run_checks(context, [each for each in checks.CHECKS if each not in static_pods.CHECKS])
    shown = (
        _as_adopted(each) for each in usual if each.level == "error" or each.name.startswith(_ABOUT_CHANGES)
    )
    named = (
        dataclasses.replace(finding, host=context.node.name)
        for finding in (*_kubelet_settings(context, kubelet.settings), *_kubelet_unit(kubelet.unit))
    )
    return (*own, *named, *shown)


def _as_adopted(finding: Finding) -> Finding:
    """Adapt a hint: a running cluster's CNI configuration is in use, and `adopt` has no --open-firewall."""
    if finding.name.startswith("Firewall-"):
        hint = "allow haproxy's port in your firewall too, or set `openFirewall: true` in --config FILE"
        return dataclasses.replace(finding, hint=hint)
    return (
        dataclasses.replace(finding, hint=_OTHER_NETWORK) if finding.name.startswith("CNIConfig") else finding
    )


def _kubelet_settings(context: PreflightContext, own: Mapping[str, Any]) -> Iterator[Finding]:
    refused = settings.refused_kubelet_fields(own, context.spec)
    for name in sorted(refused.keys() - _PER_MACHINE - {"cgroupDriver"}):
        yield Finding(
            "KubeletSetting",
            f"{name} in {kubelet_service.CONFIG} cannot be kept: {refused[name]}",
            "remove the setting from that file, then run: systemctl restart kubelet",
        )
    if "cgroupDriver" in refused or _running(context).value("cgroupDriver") == "cgroupfs":
        yield Finding(
            "CgroupDriver",
            "the kubelet uses the cgroupfs cgroup driver; switching to systemd would terminate all its pods",
            "drain the machine, switch the kubelet and the runtime to the systemd driver as described in the "
            "Kubernetes documentation, then adopt the cluster",
        )
    if kept := sorted(own.keys() - (refused.keys() - _PER_MACHINE)):
        yield Finding(
            "KubeletDiffers",
            f"this machine's kubelet settings differ from the cluster's: {', '.join(kept)}",
            f"no action is needed; they are kept in {kubelet_service.ADOPTED_CONFIG}, but new machines do "
            "not get them",
            "warning",
        )


def _kubelet_unit(drop_in: str) -> Iterator[Finding]:
    if names := dict.fromkeys(re.findall(r"^(\w+)=", drop_in, re.MULTILINE)):
        yield Finding(
            "KubeletUnitDiffers",
            f"the kubelet's unit has custom settings in files that kubeboot replaces: {', '.join(names)}",
            f"no action is needed; they are kept in {kubelet_service.ADOPTED_UNIT}, but new machines do not "
            "get them",
            "warning",
        )


def _running(context: PreflightContext) -> effective_kubelet.Settings:
    return effective_kubelet.read_settings(context.host, context.spec.kubernetes_version)


@on_member("only")
def runtime(context: PreflightContext) -> Iterator[Finding]:
    socket = _running(context).value("containerRuntimeEndpoint")
    if socket and not cri.is_endpoint(str(socket)):
        yield Finding(
            "ContainerRuntime",
            f"the kubelet uses {socket}, which is not the path of a Unix socket",
            "set containerRuntimeEndpoint to the runtime's Unix socket, then: systemctl restart kubelet",
        )


@on_member("only")
def image_collection(context: PreflightContext) -> Iterator[Finding]:
    """Report a nearly full disk if the runtime cannot pin images (an old containerd or an external one)."""
    installed = context.host.installed_versions().get("containerd", "")
    version = numbers(installed)
    is_external = bool(context.node.cri_socket)
    if not is_external and (not version or version >= _PINS_IMAGES.get(version[:2], (1, 8))):
        return
    directory = "/var/lib" if is_external else containerd.DATA_DIR
    runtime = "the container runtime" if is_external else f"containerd {installed}"
    upgrade = "" if is_external else ", or install containerd 1.6.22 or 1.7.3, or a later one"
    limit, space = _running(context).value("imageGCHighThresholdPercent") or 85, context.host.space(directory)
    if limit < 100 and space.free - _NEW_FILES < space.size * (100 - limit) / 100:
        yield Finding(
            "ImageCollection",
            f"the disk of {directory} would become more than {limit} % full, at which point the kubelet "
            f"deletes unused images, and {runtime} does not protect kubeboot's images",
            f"free some space there{upgrade}",
        )


@on_member("only")
def haproxy_place(context: PreflightContext) -> Iterator[Finding]:
    """Check that haproxy's ports and the name of its manifest are free."""
    spec, view = context.spec, context.host
    if not endpoint.runs_haproxy(spec, context.node.role):
        return
    manifests = context.texts(f"{MANIFEST_DIR}/{name}.yaml" for name in _OWN_PODS)
    others = [path for path, text in manifests.items() if text and not foreign_cluster.is_own(text.encode())]
    ports = {spec.load_balancer.port, haproxy.health_port(spec)}
    taken = sorted(ports & {each.port for each in view.listeners() if each.protocol == "tcp"})
    if others:
        using = f", and the same port, {taken[0]}" if taken else ""
        yield Finding(
            "StaticPod",
            f"your static pods ({', '.join(others)}) have the same names as kubeboot's{using}",
            "to keep them, adopt the cluster with `loadBalancer: {mode: external}` in --config FILE",
        )
    elif taken:
        yield Finding(
            "PortInUse",
            f"another program listens on port {' and '.join(map(str, taken))}, which haproxy needs",
            "choose another port with `loadBalancer: {port: …}` in --config FILE; it cannot be changed later",
        )


@on_member("only")
def haproxy_open_files(context: PreflightContext) -> Iterator[Finding]:
    """Check containerd's open file limit, which containers inherit. haproxy fails if it is too low."""
    limits = context.text(f"/proc/{context.host.unit(containerd.UNIT).pid}/limits")
    hard, needed = re.search(r"^Max open files +\S+ +(\d+)", limits, re.M), 2 * haproxy.MAX_CONNECTIONS + 100
    if context.node.runs_haproxy and hard and int(hard[1]) < needed:
        yield Finding(
            "OpenFiles",
            f"containerd and its containers can open only {hard[1]} files, but haproxy needs {needed}",
            "raise LimitNOFILE with `systemctl edit containerd`, then: systemctl restart containerd",
        )


@on_member("only")
def address(context: PreflightContext) -> Iterator[Finding]:
    """Check that the machine has one address for its Node, its API server and its etcd member."""
    announced = effective_pods.read_flags(context.host, "kube-apiserver").get("advertise-address")
    if announced and announced != context.node.address:
        yield Finding(
            "AdvertiseAddress",
            f"the API server advertises {announced}, but the Node would get {context.node.address}",
            f"set the machine's `address` (with Ansible, `ip`) to {announced}",
        )


def stale_pod_cidr(context: PreflightContext, node: Object) -> Iterator[Finding]:
    """Warn if the machine's pod network will be reset. `kubeadm reset` leaves the old bridge behind."""
    name = context.node.name
    if context.spec.networking.traits.uses_bridge and (used := pod_network.foreign_range(context.host, node)):
        yield Finding(
            "StalePodCIDR",
            f"the pod network uses {used}, which is not the pod CIDR of Node {name}, so the adoption "
            "restarts the pods on this Node with new addresses",
            f"to move the pods first, run: kubectl drain {arg(name)} --ignore-daemonsets",
            "warning",
        )


@on_member("only")
def packages(context: PreflightContext) -> Iterator[Finding]:
    if context.host.stat(_PACKAGES) and _NOT_HELD.search(context.text("/var/lib/dpkg/status")):
        yield Finding(
            "KubeletPackage",
            "the kubelet package is not on hold, and removing it would stop kubeboot's kubelet too",
            "apt-mark hold kubelet",
            "warning",
        )


_CHECKS: tuple[Check, ...] = (
    runtime,
    image_collection,
    haproxy_place,
    haproxy_open_files,
    address,
    packages,
    recognition.renewal_timer,
)
