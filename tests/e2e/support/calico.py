"""Calico 3.28 on the lab's machines, built from its source and installed with its manifest for VXLAN.

The machines cannot run privileged containers, so calico-node gets capabilities instead, and loses the init
container that prepares eBPF. calico-kube-controllers, which only collects garbage here, is not built.
"""

from __future__ import annotations

import json
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml
from lablib import build_files, build_layers, lock

from tests.e2e.support import component_programs, image_archive, kubeadm_cluster
from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.kube import kubectl

POD_SUBNET = "10.233.64.0/18"
_MODULE = "github.com/projectcalico/calico"
_PLUGINS = "github.com/containernetworking/plugins/plugins"
_CNI_PROGRAMS = {
    "calico": f"{_MODULE}/cni-plugin/cmd/calico",
    "install": f"{_MODULE}/cni-plugin/cmd/install",
    "bandwidth": f"{_PLUGINS}/meta/bandwidth",
    "loopback": f"{_PLUGINS}/main/loopback",
    "portmap": f"{_PLUGINS}/meta/portmap",
}
"""As with upstream's image, the last two replace the machine's own versions."""
PROGRAMS = {**_CNI_PROGRAMS, "calico-node": f"{_MODULE}/node/cmd/calico-node"}
_START = """#!/bin/sh
set -e
mount -o remount,bind,rw /proc/sys
calico-node -startup
calico-node -allocate-tunnel-addrs -allocate-tunnel-addrs-run-once
calico-node -monitor-token &
export FELIX_FELIXHOSTNAME=$NODENAME FELIX_DATASTORETYPE=$DATASTORE_TYPE
while sleep 1; do calico-node -felix || true; done # Felix exits to apply a changed configuration.
"""
_PACKAGES = ("ipset", "busybox", "ca-certificates", "conntrack", "iptables", "netbase", "nftables")
_NODE = lock.Record(
    binaries={"calico-node": "/bin/calico-node"},
    debian={"/usr/sbin/": ["/usr/sbin/ipset", "/usr/sbin/conntrack"]},
    links={f"/usr/sbin/{name}-nft-restore": "xtables-nft-multi" for name in ("iptables", "ip6tables")},
    scripts={"/bin/start": _START},
)
_CNI = lock.Record(
    binaries={name: f"/opt/cni/bin/{name}" for name in _CNI_PROGRAMS},
    links={"/opt/cni/bin/calico-ipam": "calico"},
)
_SETTINGS = {
    "CALICO_IPV4POOL_CIDR": POD_SUBNET,
    "CALICO_IPV4POOL_VXLAN": "Always",
    "IP_AUTODETECTION_METHOD": "kubernetes-internal-ip",
    "FELIX_IPTABLESBACKEND": "NFT",
    "FELIX_LOGSEVERITYSYS": "none",
    "FELIX_LOGFILEPATH": "none",
    "FELIX_USAGEREPORTINGENABLED": "false",
    "FELIX_XDPENABLED": "false",
}
_STATE = "ip route | grep -E 'calico|blackhole'; sha256sum /etc/cni/net.d/*.conflist /opt/cni/bin/portmap"


def install(lab: Lab) -> None:
    """Import the images on all machines, create the objects, and wait until calico-node is ready."""
    for archive in _images():
        for machine in lab.machines:
            machine.run("ctr", "-n", "k8s.io", "images", "import", "-", stdin=archive)
    text = (component_programs.module_files("calico", _MODULE) / "manifests/calico-vxlan.yaml").read_text()
    objects = list(filter(None, yaml.load_all(text, yaml.CSafeLoader)))
    for obj in objects:
        if obj["kind"] == "DaemonSet":
            _adapt(obj["spec"]["template"]["spec"])
        elif obj["kind"] == "Deployment":
            obj["spec"]["replicas"] = 0
    cp = lab["cp-1"]
    kubectl(cp, "create", "--validate=false", "-f", "-", stdin="".join(map(json.dumps, objects)).encode())
    kubectl(cp, "-n", "kube-system", "rollout", "status", "daemonset/calico-node", "--timeout=300s")


def state(machine: Machine) -> str:
    """Return Calico's routes between machines, its CNI configuration, and a plugin that it has replaced."""
    return machine.run("sh", "-c", _STATE).out


def _images() -> Iterator[bytes]:
    locked, built = lock.load(), component_programs.build("calico", **PROGRAMS)
    root = build_files.Root(kubeadm_cluster.debian_files(*_PACKAGES), locked.arch)
    programs = {name: built / name for name in PROGRAMS}
    base = (locked.records["alpine"], locked.records["alpine-netfilter"])
    for name, records in {"node": (*base, _NODE), "cni": (base[0], _CNI)}.items():
        files: dict[str, build_layers.Node] = {}
        for record in records:
            files |= build_layers.nodes(record, root, programs, files)
        image = lock.Image(f"docker.io/calico/{name}:v3.28.5", command=("start",))
        with tempfile.TemporaryDirectory() as directory:
            yield image_archive.write_files(image, files, Path(directory))


def _adapt(pod: dict[str, Any]) -> None:
    pod["initContainers"] = [each for each in pod["initContainers"] if each["name"] != "mount-bpffs"]
    for container in (*pod["initContainers"], *pod["containers"]):
        container["securityContext"] = {"capabilities": {"add": ["NET_ADMIN", "NET_RAW", "SYS_ADMIN"]}}
    (node,) = pod["containers"]
    node["env"] = [each for each in node["env"] if each["name"] not in _SETTINGS]
    node["env"] += [{"name": name, "value": value} for name, value in _SETTINGS.items()]
