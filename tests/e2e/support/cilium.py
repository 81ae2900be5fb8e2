"""Cilium on the lab's machines: its images, built from its source, and its chart, from the same Go module.

The machines share the test host's kernel, and cannot run privileged containers. `prepare`, `chart` and
`lab_values` contain every change that this requires. Cilium's Envoy is not in the module.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml
from lablib import build_files, build_layers, lock

from kubeboot.artifacts import bundle_writer
from kubeboot.artifacts.bundle_writer import Blob
from tests.e2e.support import component_programs, kubeadm_cluster
from tests.e2e.support.harness import Machine

VERSION = "1.20.5"
_MODULE = "github.com/cilium/cilium"
_CHART = "install/kubernetes/cilium"
_PROGRAMS = {
    "cilium-agent": f"{_MODULE}/daemon",
    "cilium-cni": f"{_MODULE}/plugins/cilium-cni",
    "cilium-dbg": f"{_MODULE}/cilium-dbg",
    "cilium-health": f"{_MODULE}/cilium-health",
    "cilium-health-responder": f"{_MODULE}/cilium-health/responder",
    "cilium-mount": f"{_MODULE}/tools/mount",
    "cilium-operator-generic": f"{_MODULE}/operator",
}
_SCRIPTS = (
    "images/cilium/init-container.sh",
    "plugins/cilium-cni/cni-uninstall.sh",
    "plugins/cilium-cni/install-plugin.sh",
)
_PACKAGES = (
    "clang-19", "bash", "busybox", "ca-certificates", "iproute2", "ipset", "iptables", "kmod", "netbase",
    "nftables", "util-linux",
)  # fmt: skip
_AGENT = lock.Record(
    binaries={
        "cilium-cni": "/opt/cni/bin/cilium-cni",
        **{
            name: f"/usr/bin/{name}"
            for name in _PROGRAMS
            if name not in ("cilium-cni", "cilium-operator-generic")
        },
    },
    debian={
        "/bin/bash": ["/usr/bin/bash"],
        "/usr/bin/nsenter": ["/usr/bin/nsenter"],
        "/usr/local/bin/clang": ["/usr/bin/clang-19"],
        "/usr/sbin/": ["/usr/bin/ip", "/usr/sbin/ipset"],
    },
    groups=("cilium:x:1000:",),
)
_OPERATOR = lock.Record(binaries={"cilium-operator-generic": "/usr/bin/cilium-operator-generic"})
_KERNEL_VOLUME = "hostPath:\n          path: /proc/sys/kernel\n          type: Directory"
_HOST_SETTINGS = ("kernel/unprivileged_bpf_disabled", "kernel/timer_migration", "net/core/bpf_jit_*")
_CGROUP_ROOT = "mount -t cgroup2 none /mnt && stat -c %i /mnt"
_MOUNT_UNIT = b"""\
[Unit]
Before=containerd.service kubelet.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -c 'mountpoint -q /sys/fs/bpf || mount -t bpf bpf /sys/fs/bpf'
[Install]
WantedBy=multi-user.target
"""
"""systemd mounts this file system itself, except in a container, and refuses a mount unit for it."""
_TOP_CGROUP = 1
"""The inode of the kernel's own root, whose programs would see the sockets of the host and all machines."""


def host_settings() -> dict[str, str]:
    """Return the test host's values of the settings that the agent would change for the whole kernel."""
    files = (file for pattern in _HOST_SETTINGS for file in Path("/proc/sys").glob(pattern))
    return {str(file): file.read_text() for file in files if os.access(file, os.R_OK)}


def require_same_host_settings() -> Iterator[None]:
    """A fixture for each stage, because `down` would restore the settings before the journey ends."""
    before = host_settings()
    yield
    assert host_settings() == before


def cgroup_root(machine: Machine) -> int:
    """Return the id of the cgroup to which the machine's agent attaches its programs for sockets."""
    return int(machine.run("unshare", "--mount", "sh", "-c", _CGROUP_ROOT).out)


def prepare(machine: Machine) -> None:
    """Check that an agent would stay within the machine, and mount the BPF file system at each boot."""
    assert cgroup_root(machine) != _TOP_CGROUP, f"{machine.name} has no cgroup2 root of its own"
    machine.put("/etc/systemd/system/lab-bpf.service", _MOUNT_UNIT)
    machine.run("systemctl", "enable", "--now", "lab-bpf.service")


def chart(directory: Path) -> Path:
    """Copy the chart into the directory, with an empty volume instead of /proc/sys/kernel.

    No value does this. The agent would otherwise change settings of the test host, one until its next boot.
    """
    copy = shutil.copytree(_source() / _CHART, directory / "cilium", copy_function=shutil.copyfile)
    agent = copy / "templates/cilium-agent/daemonset.yaml"
    before, after = agent.read_text().split(_KERNEL_VOLUME)
    agent.write_text(f"{before}emptyDir: {{}}{after}")
    return copy


def lab_values() -> dict[str, Any]:
    """Return the chart's values that the lab needs, and a user's machines do not."""
    defaults = yaml.load((_source() / _CHART / "values.yaml").read_text(), yaml.CSafeLoader)
    capabilities = {
        container: [each for each in names if each not in ("SYS_MODULE", "SYS_RESOURCE")]
        for container, names in defaults["securityContext"]["capabilities"].items()
    }
    return {
        "securityContext": {"capabilities": capabilities},
        "bpf": {"autoMount": {"enabled": False}},
        "sysctlfix": {"enabled": False},
        "disableEnvoyVersionCheck": True,
        "devices": ["eth0", "eth1"],
        # After a slow compilation on shared cores, an agent would admit only about one pod a minute.
        "apiRateLimit": '{"endpoint-create": "auto-adjust:false"}',
    }


def images(directory: Path) -> Iterator[bundle_writer.Image]:
    """Yield the agent's and the operator's images, with the chart's names. Their layers go to `directory`."""
    version = {f"{_MODULE}/pkg/version.ciliumVersion": VERSION}
    built = component_programs.build_with("cilium", _PROGRAMS, ("ipam_provider_operator",), version)
    locked, programs = lock.load(), {name: built / name for name in _PROGRAMS}
    root = build_files.Root(kubeadm_cluster.debian_files(*_PACKAGES), locked.arch)
    for name, records, sources in (
        ("cilium", (locked.records["alpine"], locked.records["alpine-netfilter"], _AGENT), _agent_sources()),
        ("operator-generic", (locked.records["distroless-static"], _OPERATOR), {}),
    ):
        files: dict[str, build_layers.Node] = {}
        for record in records:
            files |= build_layers.nodes(record, root, programs, files)
        build_layers.write(directory / f"{name}.tar", files | sources)
        image, layer = lock.Image(f"quay.io/cilium/{name}:v{VERSION}"), Blob.of(directory / f"{name}.tar")
        config = Blob.of(build_layers.config(image, locked.arch, (layer.digest,)))
        yield bundle_writer.Image(name, image.name, config, (layer,))


def programs(machine: Machine) -> list[str]:
    """Return the machine's pinned BPF objects, and the filters of its interfaces, which `snapshot` omits.

    The kernel itself provides maps.debug and progs.debug.
    """
    filters = "for link in $(ls /sys/class/net); do for way in ingress egress; do"
    filters += ' tc filter show dev "$link" "$way"; done; done'
    return machine.run(
        "sh", "-c", f"find /sys/fs/bpf -mindepth 1 ! -name '*.debug'; {filters}"
    ).out.splitlines()


def _source() -> Path:
    return component_programs.module_files("cilium", _MODULE)


def _agent_sources() -> dict[str, build_layers.Node]:
    """Return the scripts that the chart calls, and the datapath, which the agent compiles when it starts."""
    source = _source()
    datapath = (file.relative_to(source) for file in (source / "bpf").rglob("*.[ch]"))
    return {
        **{f"/{Path(each).name}": build_layers.Node(source / each, 0o755) for each in _SCRIPTS},
        **{
            f"/var/lib/cilium/{each}": build_layers.Node(source / each)
            for each in datapath
            if "tests" not in each.parts
        },
    }
