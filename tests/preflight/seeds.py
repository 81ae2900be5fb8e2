"""An in-memory machine that passes preflight, and seeds: functions that inject faults into it."""

from __future__ import annotations

import dataclasses
import functools
import time
from collections.abc import Callable, Mapping
from typing import Any, Literal

from kubeboot.config.node import Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.model import Facts, Link, Listener, Mount, Nic
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.plans import node_settings
from kubeboot.preflight import checks
from kubeboot.preflight.model import ClusterToJoin, Finding, PreflightContext
from kubeboot.preflight.packages import COMMANDS
from tests.fakes.host import FakeHost

MACHINE_ID = "0123456789abcdef0123456789abcdef"
KERNEL = "6.1.0-30-cloud-amd64"
MODULES = f"/lib/modules/{KERNEL}/modules.dep"
FIT = Facts(
    hostname="cp-1",
    machine_id=MACHINE_ID,
    kernel=KERNEL,
    cpus=2,
    memory=4 << 30,
    nics=(Nic("eth0", ("192.0.2.11/24",)),),
    default_nic="eth0",
    default_source="192.0.2.11",
    nameservers=("192.0.2.53",),
    commands=frozenset({*COMMANDS, "openssl", "tar", "gzip", "curl", "restorecon", "tc", "apt-get"}),
    os_ids=("debian",),
    clock=time.time(),
)
NETWORKING = "networking"
UNITS = "systemd's active units"


def fit(host: FakeHost | None = None) -> FakeHost:
    """Return a freshly installed Debian machine."""
    host = host or FakeHost()
    stage = Stage(host)
    names = ("fs/overlayfs/overlay", "net/bridge/br_netfilter", "net/netfilter/nf_conntrack")
    names += ("drivers/net/vxlan/vxlan", "net/netfilter/nf_tables", "net/netfilter/nft_queue")
    names += ("net/sched/cls_bpf", "net/sched/sch_ingress")
    names += tuple(f"net/netfilter/xt_{name}" for name in ("addrtype", "comment", "CT", "mark", "TPROXY"))
    put(MODULES, "".join(f"kernel/{n}.ko.xz:\n" for n in names))(stage)
    for path, text in {
        "/sys/fs/cgroup/cgroup.controllers": "cpuset cpu io memory hugetlb pids rdma misc\n",
        "/proc/1/status": "Name:\tsystemd\nNoNewPrivs:\t0\nSeccomp:\t0\n",
        "/proc/self/mountinfo": "25 1 8:1 / / rw,relatime shared:1 - ext4 /dev/vda1 rw\n",
        "/proc/net/route": "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\n"
        "eth0\t00000000\t010200C0\t0003\t0\t0\t0\t00000000\n"
        "eth0\t000200C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\n",
        "/etc/fstab": "/dev/vda1 / ext4 errors=remount-ro 0 1\n#/swapfile none swap sw 0 0\n",
        "/etc/hosts": "127.0.0.1\tlocalhost\n127.0.1.1\tcp-1\n",
        "/etc/sysctl.d/99-sysctl.conf": "# net.ipv4.ip_forward=0\n",
        "/usr/lib/sysctl.d/50-default.conf": "net.ipv4.conf.*.rp_filter = 2\nkernel.panic = 0\n",
        "/dev/kmsg": "",
    }.items():
        put(path, text)(stage)
    run("systemd-timesyncd.service")(stage)
    host.changes.clear()
    return host


@dataclasses.dataclass
class Stage:
    """A machine with its facts, configuration and intended role. Seeds modify these."""

    host: FakeHost
    facts: Facts = FIT
    spec: ClusterSpec = dataclasses.field(default_factory=ClusterSpec)
    role: Role = "control_plane"
    environ: Mapping[str, str] = dataclasses.field(default_factory=dict)
    cluster: ClusterToJoin | None = None
    touched: bool = False
    is_diagnosis: bool = False
    downloads: bool = False

    def context(self) -> PreflightContext:
        settings = node_settings.derive(self.spec, self.facts, self.role)
        scene = PreflightContext(
            self.spec, settings, self.facts, self.host, self.touched, self.environ, self.cluster
        )
        return dataclasses.replace(scene, is_diagnosis=self.is_diagnosis, downloads_artifacts=self.downloads)

    def findings(self, ignored: frozenset[str] = frozenset()) -> tuple[Finding, ...]:
        return checks.run_checks(self.context(), checks.CHECKS, ignored)


Seed = Callable[[Stage], None]


@dataclasses.dataclass(frozen=True)
class Fault:
    """A host fault. `catalog` is its number in the failure catalog, or `-` if kubeadm also checks it."""

    catalog: str
    finding: str
    level: Literal["error", "warning"]
    seen: str
    seed: Seed


@functools.cache
def seeded(fault: Fault) -> tuple[Stage, tuple[Finding, ...]]:
    """Return a machine with this fault, and its findings. All tests share it, so none may change it."""
    stage = Stage(fit())
    fault.seed(stage)
    stage.host.changes.clear()
    return stage, stage.findings()


def facts(**changes: object) -> Seed:
    def seed(stage: Stage) -> None:
        stage.facts = dataclasses.replace(stage.facts, **changes)  # type: ignore[arg-type]

    return seed


def without(*commands: str) -> Seed:
    return lambda stage: facts(commands=stage.facts.commands - set(commands))(stage)


def spec(**changes: Any) -> Seed:
    def seed(stage: Stage) -> None:
        ranges = {NETWORKING: stage.spec.networking.model_copy(update=changes.get(NETWORKING, {}))}
        stage.spec = stage.spec.model_copy(update={**changes, **ranges})

    return seed


def host(act: Callable[[FakeHost], object]) -> Seed:
    return lambda stage: act(stage.host) and None


def put(path: str, text: str = "") -> Seed:
    return lambda stage: stage.host.write(path, text.encode())


def run(unit: str) -> Seed:
    def seed(stage: Stage) -> None:
        stage.host.write(f"/etc/systemd/system/{unit}", b"[Service]\nExecStart=/bin/true\n")
        stage.host.daemon_reload()
        stage.host.start(unit)

    return seed


def mount(point: str, option: str = "rw", fstype: str = "ext4") -> Seed:
    return lambda stage: stage.host.mount_table.append(Mount("/dev/vdb", point, fstype, ("rw", option)))


def listen(port: int, protocol: Literal["tcp", "udp"] = "tcp", process: str = "nginx", pid: int = 77) -> Seed:
    entry = Listener(protocol, "0.0.0.0", port, pid, process)  # noqa: S104
    return lambda stage: stage.host.listener_table.append(entry)


def link(name: str, **more: Any) -> Seed:
    return lambda stage: stage.host.link_table.update({name: Link(name, **more)})


def link_to(path: str, target: str) -> Seed:
    return lambda stage: stage.host.symlink(path, target)


def all_of(*seeds: Seed) -> Seed:
    def seed(stage: Stage) -> None:
        for one in seeds:
            one(stage)

    return seed


def cluster(role: Role = "worker", **more: Any) -> Seed:
    def seed(stage: Stage) -> None:
        stage.role = role
        stage.cluster = ClusterToJoin(**more)

    return seed


def peer(**more: Any) -> Seed:
    return cluster(peers=(NodeInfo("node-2", **more),))


class _Socket:
    def close(self) -> None: ...


def a_socket() -> Any:
    """Return a fake socket that stands for an accepted connection."""
    return _Socket()
