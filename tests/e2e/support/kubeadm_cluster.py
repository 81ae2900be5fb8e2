"""Create a kubeadm cluster on the lab's machines, with the prerequisites from kubeadm's documentation.

The machines have Debian's containerd and runc. The kubelet and kubeadm are laid out as their packages install
them.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import yaml
from lablib import build, build_debian, cache, emulation, lock

from kubeboot.artifacts.api import Catalog
from kubeboot.artifacts.bundle import Bundle
from kubeboot.config.derived import deep_merge
from tests.bench import machines, peers
from tests.bench.machines import Machine
from tests.e2e.support.harness import Lab

CONFIG = "/etc/bench/kubeadm.yaml"
PATCHES = "/etc/bench/patches"
CONTAINERD = "/etc/containerd/config.toml"
RUNTIME_FILES = (
    "usr/bin/containerd",
    "usr/bin/containerd-shim-runc-v2",
    "usr/bin/ctr",
    "usr/sbin/runc",
    "usr/lib/systemd/system/containerd.service",
)
RUNTIME_CONFIG = """version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "%s"
  restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"
  options = {SystemdCgroup = true}
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.own]
  runtime_type = "io.containerd.runc.v2"
  options = {SystemdCgroup = true}
"""
"""The containerd configuration, with a second runtime named `own`."""
START_RUNTIME = """set -e
sed -i /^OOMScoreAdjust/d /usr/lib/systemd/system/containerd.service # a container may not lower it
echo "$1" >/etc/containerd/kept-by-kubeboot # kubeboot's steps import the images, and leave containerd alone
systemctl daemon-reload
systemctl enable --quiet --now containerd.service
"""
AS_PACKAGES = """set -e
root=/var/tmp/kubelet units=/var/tmp/kubelet/lib/systemd/system
mkdir -p $root/DEBIAN $root/usr/bin $units
mv /usr/local/bin/kubelet /usr/local/bin/kubeadm /usr/local/bin/kubectl /usr/bin/
mv /etc/systemd/system/kubelet.service /etc/systemd/system/kubelet.service.d $units/
sed -i s,/usr/local/bin/kubelet,/usr/bin/kubelet, $units/kubelet.service $units/kubelet.service.d/*
printf 'Package: kubelet\\nVersion: 1\\nArchitecture: all\\nMaintainer: lab\\nDescription: units\\n' \
  >$root/DEBIAN/control
printf '#!/bin/sh\\nsystemctl disable --now kubelet.service\\n' >$root/DEBIAN/prerm
chmod 755 $root/DEBIAN/prerm
dpkg-deb --build $root $root.deb >/dev/null && dpkg --install $root.deb >/dev/null
printf 'net.ipv4.ip_forward = 1\\nnet.ipv4.conf.all.route_localnet = 1\\n' >/etc/sysctl.d/k8s.conf
sysctl -q -p /etc/sysctl.d/k8s.conf
rm -rf $root $root.deb /var/lib/kubeboot /run/kubeboot.lock /etc/containerd/kept-by-kubeboot \
  /usr/local/bin/ctr /etc/systemd/system/cri-containerd-.scope.d /etc/sysctl.d/*kubeboot* \
  /etc/modules-load.d/kubeboot.conf /etc/systemd/system/multi-user.target.wants/kubelet.service
systemctl daemon-reload
systemctl enable --quiet kubelet.service
"""
"""Removes all traces of kubeboot's preparation. As upstream, removing the package stops the kubelet."""
UNPRIVILEGED = {
    "op": "replace",
    "path": "/spec/template/spec/containers/0/securityContext",
    "value": {"capabilities": {"add": ["NET_ADMIN", "NET_RAW"]}},
}
"""Lab containers cannot run privileged containers, so they set kube-proxy's sysctls themselves."""
PROXY = {
    "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
    "kind": "KubeProxyConfiguration",
    "conntrack": {"maxPerCore": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s"},
}
KUBECTL = peers.KUBECTL.split()
WAIT_FOR_ENDPOINT = f"until {peers.KUBECTL} get --raw /readyz; do sleep 1; done"
"""kubeadm waits only for the local API server. A virtual IP may become reachable later."""
UPLOAD = ("kubeadm", "init", "phase", "upload-certs", "--upload-certs", "--config", CONFIG)


def make(
    lab: Lab,
    version: str = "",
    *,
    etcd_image: str = "",
    before_init: Callable[[], None] = lambda: None,
    settings: Mapping[str, Any] | None = None,
    has_flannel: bool = True,
    domain: str = "",
    proxy_mode: str = "",
) -> None:
    """Create a cluster from all control planes and workers of the lab.

    With several control planes, the first one is the endpoint.

    `version`: the Kubernetes version, if not the newest. `etcd_image`: the etcd image tag, if not the
    bundle's. `before_init`: called after the machines are prepared. `settings`: ClusterConfiguration fields.
    `domain`: the domain suffix of the Node names. `proxy_mode`: the kube-proxy mode, if not the default.
    """
    names = [each.name for each in lab.machines if each.role in ("control_plane", "worker")]
    found = {name: each for name, each in machines.of(lab.name).items() if name in names}
    first, *others = (name for name in found if name.startswith("cp-"))
    catalog, cp = read_catalog(version), found[first]
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda machine: prepare(machine, catalog), found.values()))
    before_init()
    own: dict[str, Any] = {"proxy": {"disabled": False}}
    own |= {"controlPlaneEndpoint": f"{cp.address}:6443"} if others else {}
    own |= {"etcd": {"local": {"imageTag": etcd_image}}} if etcd_image else {}
    _configure(cp, deep_merge(own, settings or {}), domain, proxy_mode)
    cp.run("sh", "-c", peers.INIT)
    cp.run("timeout", "120", "sh", "-c", WAIT_FOR_ENDPOINT)
    if cp.container:
        patch = ("--type", "json", "--patch", json.dumps([UNPRIVILEGED]))
        cp.run(*KUBECTL, "-n", "kube-system", "patch", "daemonset", "kube-proxy", *patch)
        cp.run(*KUBECTL, "-n", "kube-system", "delete", "pods", "-l", "k8s-app=kube-proxy", "--wait=false")
    if has_flannel:
        validation = () if cp.container else ("--validate=false",)  # see virtual.create
        cp.run(*KUBECTL, "apply", *validation, "-f", "/etc/bench/flannel.yaml")
    for name in others:
        join_control_plane(lab, name, domain)
    for name in found:
        if name.startswith("worker"):
            join_worker(lab, name, domain)
    if has_flannel:
        wait_until_ready(cp)


def wait_until_ready(cp: Machine) -> None:
    """Wait until all Nodes and CoreDNS are ready."""
    timeout = "--timeout=5m" if cp.container else "--timeout=30m"
    cp.run(*KUBECTL, "wait", "--for=condition=Ready", "nodes", "--all", timeout)
    cp.run(*KUBECTL, "-n", "kube-system", "rollout", "status", "deployment/coredns", timeout)


def read_catalog(version: str = "") -> Catalog:
    """Return the catalog of the lab's bundle for this Kubernetes version."""
    return Bundle(build.bundle_path(), *filter(None, (version,))).catalog()


def read_image(component: str) -> bytes:
    """Return an image from the lab's bundle as an archive for `ctr images import`."""
    bundle = Bundle(build.bundle_path())
    return b"".join(bundle.image(bundle.catalog().image(component)))


def prepare(machine: Machine, catalog: Catalog) -> None:
    """Prepare a machine for `kubeadm init` or `kubeadm join`."""
    packages = subprocess.run(
        ("tar", "-c", "-C", debian_files("containerd"), *RUNTIME_FILES), capture_output=True, check=True
    )
    machine.run("tar", "-x", "-C", "/", stdin=packages.stdout)
    machine.write(CONTAINERD, (RUNTIME_CONFIG % catalog.image("pause").name).encode())
    machine.run("sh", "-c", START_RUNTIME, "sh", catalog.kubernetes_version)
    machines.prepare(machine, "kubeadm", version=catalog.kubernetes_version)
    peers.place_kubeadm(machine, catalog, tuned=False)
    machine.run("sh", "-c", AS_PACKAGES)


def debian_files(*packages: str) -> Path:
    """Unpack these Debian packages and return the directory."""
    locked = lock.load()
    debian = lock.Debian(locked.debian.suites, locked.debian.security, packages)
    made = cache.cached(
        f"debian-{packages[0]}",
        cache.key_of(*debian.suites, locked.arch),
        lambda target: build_debian.unpack(debian, locked.arch, target),
    )
    return made / build_debian.ROOT


def _configure(cp: Machine, settings: Mapping[str, Any], domain: str, proxy_mode: str) -> None:
    """Write the kubeadm configuration. A setting whose value is None is removed."""
    init, cluster, kubelet = yaml.safe_load_all(cp.read(CONFIG) or b"")
    kubelet["evictionHard"] = dict.fromkeys(("nodefs.available", "imagefs.available"), "1Gi")  # a shared disk
    kubelet["imageGCHighThresholdPercent"] = 100  # no registry is available to pull an image again
    if not cp.container:  # its CPU may be emulated
        init["timeouts"] = dict.fromkeys(("controlPlaneComponentHealthCheck", "kubernetesAPICall"), "15m")
        init["patches"] = {"directory": PATCHES}
        cluster = deep_merge(cluster, emulation.KUBEADM_SETTINGS)
        for target, patch in emulation.KUBEADM_PATCHES.items():
            cp.write(f"{PATCHES}/{target}.json", json.dumps(patch).encode())
    proxy = {**PROXY, "mode": proxy_mode}
    documents = (_named(init, cp, domain), _without_none(deep_merge(cluster, settings)), kubelet, proxy)
    cp.write(CONFIG, yaml.safe_dump_all(documents).encode())


def _without_none(fields: Mapping[str, Any]) -> dict[str, Any]:
    kept = {name: value for name, value in fields.items() if value is not None}
    return {name: _without_none(value) if isinstance(value, dict) else value for name, value in kept.items()}


def _named(document: Mapping[str, Any], machine: Machine, domain: str) -> dict[str, Any]:
    name = f"{machine.name}.{domain}" if domain else machine.name
    return deep_merge(document, {"nodeRegistration": {"name": name}})


def join_control_plane(lab: Lab, name: str, domain: str = "") -> None:
    """Run `kubeadm join --control-plane` on a prepared machine."""
    found = machines.of(lab.name)
    key = found["cp-1"].run(*UPLOAD).split()[-1]
    plane = {"certificateKey": key, "localAPIEndpoint": {"advertiseAddress": found[name].address}}
    _join(found["cp-1"], found[name], {"controlPlane": plane}, domain)


def join_worker(lab: Lab, name: str, domain: str = "") -> None:
    """Run `kubeadm token create` on the first control plane, then `kubeadm join` on a prepared machine."""
    found = machines.of(lab.name)
    _join(found["cp-1"], found[name], {}, domain)


def _join(first: Machine, machine: Machine, fields: Mapping[str, Any], domain: str) -> None:
    command, path = peers.join_command("kubeadm", first, machine), "/etc/bench/join.yaml"
    document = {**yaml.safe_load(machine.read(path) or b""), **fields}
    machine.write(path, yaml.safe_dump(_named(document, machine, domain)).encode())
    machine.run(*command)
