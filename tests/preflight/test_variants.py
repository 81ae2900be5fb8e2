"""Every variant of a fault is reported, and harmless states that resemble a fault are not."""

from __future__ import annotations

import functools
import threading
from typing import Any

import pytest

from kubeboot.components.network import firewall
from kubeboot.config.spec import Containerd
from kubeboot.host import batch_reads
from kubeboot.host.api import NotFetchedYet
from kubeboot.host.model import Chain, Link, Listener, Mount, Nic
from tests.every import every
from tests.preflight import seeds
from tests.preflight import variants as preflight_variants
from tests.preflight.faults import FAULTS
from tests.preflight.faults_leftovers import OWN, ROOT, authority
from tests.preflight.seeds import FIT, Seed, Stage, all_of, facts, host, link, link_to, put
from tests.preflight.variants import UNITS, refused, unit_file, wanted
from tests.variants import long

pytestmark = pytest.mark.sim

CONTAINERD = "/etc/containerd/config.toml"


def held(port: int, address: str) -> Seed:
    return host(lambda h: h.listener_table.append(Listener("tcp", address, port, 7, "nc")))


def chain(hook: str) -> Seed:
    return host(lambda h: h.chains.append(Chain("inet", "f", "c", hook, "drop")))


def mounted(point: str, option: str) -> Seed:
    return host(lambda h: h.mount_table.append(Mount("none", point, "ext4", (option,))))


FOUND: tuple[tuple[str, str, Seed], ...] = (
    *preflight_variants.FOUND,
    ("v6-only", "Port-6443", held(6443, "::")),
    ("loopback", "Port-2379", held(2379, "127.0.0.1")),
    ("metrics", "Port-10249", held(10249, "127.0.0.1")),
    ("enabled", "Service-k3s", wanted("k3s.service")),
    ("installed", "Service-k3s", unit_file("k3s.service")),
    ("own-unit", "Service-rke2-agent", put(f"{UNITS}/rke2-agent.service")),
    ("hard-way", "Service-kube-apiserver", wanted("kube-apiserver.service")),
    ("cri-dockerd", "Service-cri-docker", wanted("cri-docker.service")),
    ("socket", "Service-docker", wanted("docker.socket")),
    ("snap", "Service-snap", unit_file("snap.k8s.kubelet.service")),
    ("tree", "Leftover-var-lib-k0s", put("/var/lib/k0s/pki/ca.crt")),
    ("config", "Leftover-etc-rancher", put("/etc/rancher/k3s/k3s.yaml")),
    (
        "v3",
        "CRIDisabled",
        put(CONTAINERD, 'version = 3\ndisabled_plugins = ["io.containerd.cri.v1.runtime"]\n'),
    ),
    ("v2", "CRIDisabled", put(CONTAINERD, 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n')),
    ("package", "CRIDisabled", put(CONTAINERD, 'disabled_plugins = ["cri"]\n')),
    (
        "imported",
        "CRIDisabled",
        all_of(
            put(CONTAINERD, 'imports = ["/etc/containerd/conf.d/*.toml"]\n'),
            put("/etc/containerd/conf.d/off.toml", 'disabled_plugins = ["cri"]\n'),
        ),
    ),
    (
        "imported-driver",
        "CgroupDriver",
        all_of(
            put(CONTAINERD, 'version = 3\nimports = ["/etc/containerd/conf.d/*.toml"]\n'),
            put(
                "/etc/containerd/conf.d/runc.toml",
                "[plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.runc.options]\n"
                "SystemdCgroup = false\n",
            ),
        ),
    ),
    (
        "dump-fails",
        "ContainerdConfig",
        all_of(facts(commands=FIT.commands | {"containerd"}), put(CONTAINERD, "[plugins\n")),
    ),
    ("fstab-label", "SwapReturns-fstab", put("/etc/fstab", "LABEL=swap\tnone\tswap\tdefaults\t0 0\n")),
    ("zram-tools", "SwapReturns-zram", wanted("zramswap.service")),
    ("zram-drop-in", "SwapReturns-zram", put("/etc/systemd/zram-generator.conf.d/a.conf", "[zram0]\n")),
    ("dphys", "SwapReturns-dphys-swapfile.service", wanted("dphys-swapfile.service")),
    ("rc.local", "SwapReturns-rc.local", put("/etc/rc.local", "#!/bin/sh\nswapon /swapfile\n")),
    (
        "wanted-swap",
        "SwapReturns-data.swap",
        all_of(
            put(f"{UNITS}/data.swap", "[Swap]\nWhat=/data\n"),
            link_to(f"{UNITS}/swap.target.wants/data.swap", f"{UNITS}/data.swap"),
        ),
    ),
    ("uninitialized", "MachineID", facts(machine_id="uninitialized")),
    ("zeros", "MachineID", facts(machine_id="0" * 32)),
    ("no-hex", "MachineID", facts(machine_id="X" * 32)),
    ("no-hosts", "Localhost", host(lambda h: h.files.pop("/etc/hosts"))),
    ("two", "Localhost", put("/etc/hosts", "10.0.0.1 localhost\n127.0.0.1 localhost\n")),
    (
        "sysctl.conf",
        "SysctlOverridden-net.ipv4.ip_forward",
        all_of(
            put("/etc/sysctl.conf", "net.ipv4.ip_forward=0\n"),
            link_to("/etc/sysctl.d/99-sysctl.conf", "../sysctl.conf"),
        ),
    ),
    (
        "alias",
        "SysctlOverridden-net.ipv4.conf.all.forwarding",
        put("/etc/sysctl.d/99-zz.conf", "net.ipv4.conf.all.forwarding = 0\n"),
    ),
    ("future", "Clock", facts(clock=4_000_000_000.0)),
    ("profile", "ProxyEnvironment", put("/etc/profile.d/p.sh", "export http_proxy=http://p:1\n")),
    ("ulimit", "OpenFiles", put("/proc/1/limits", "Max open files            1024      4096      files\n")),
    ("blacklist", "ModuleDisabled-br_netfilter", put("/etc/modprobe.d/b.conf", "blacklist br_netfilter\n")),
    (
        "dash",
        "ModuleDisabled-br_netfilter",
        put("/etc/modprobe.d/b.conf", "install br-netfilter /bin/true\n"),
    ),
    ("v1-memory", "Mem", put("/sys/fs/cgroup/memory/memory.limit_in_bytes", "1073741824\n")),
    (
        "v1-quota",
        "NumCPU",
        all_of(
            put("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "150000\n"),
            put("/sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n"),
        ),
    ),
    ("cni-flannel", "CNIState", put("/var/lib/cni/flannel/abc", "{}")),
    ("calico-veth", "Link-cali0123456789a", link("cali0123456789a")),
    ("ipip", "Link-tunl0", link("tunl0", addresses=("10.244.1.1/32",))),
    ("dns-cache", "Link-nodelocaldns", link("nodelocaldns", addresses=("169.254.20.10/32",))),
    (
        "pki-of-a-cluster",
        "ForeignCluster",
        all_of(authority(ROOT), put("/etc/kubernetes/kubelet.conf")),
    ),
    ("key", "FileAvailable--etc-kubernetes-pki-ca.key", put("/etc/kubernetes/pki/ca.key")),
    ("policy", "FileAvailable--var-lib-kubelet-cpu_manager_state", put("/var/lib/kubelet/cpu_manager_state")),
    ("other-data", "DirAvailable--var-lib-etcd", put("/var/lib/etcd/default.etcd/member/wal")),
    ("output", "Firewall-policy", chain("output")),
    ("boot", "Firewall-nftables", wanted("nftables.service")),
    ("range", "Firewall-rules", refused("tcp dport 10000-11000 drop")),
    ("udp", "Firewall-rules", refused("udp dport 8472 counter packets 0 bytes 0 drop")),
    ("last", "Firewall-rules", refused("counter packets 3 bytes 180 reject with icmpx admin-prohibited")),
    (
        "service.d",
        "ProxyUnit",
        put(f"{UNITS}/service.d/p.conf", "[Service]\nEnvironment=http_proxy=http://p\n"),
    ),
    (
        "drop-in",
        "DropIn-10-cpu.conf",
        put(f"{UNITS}/kubelet.service.d/10-cpu.conf", "[Service]\nCPUQuota=10%\n"),
    ),
    (
        "manager",
        "ProxyDefault",
        put("/etc/systemd/system.conf", "DefaultEnvironment=http_proxy=http://p:1\n"),
    ),
    ("ro-etcd", "ReadOnly-var-lib-etcd", mounted("/var/lib/etcd", "ro")),
    ("ro-units", "ReadOnly-etc-systemd-system", mounted("/etc/systemd/system", "ro")),
    ("noexec-opt", "NoExec-opt-cni-bin", mounted("/opt", "noexec")),
    ("dangling", "NotADirectory-var-lib-kubelet", link_to("/var/lib/kubelet", "/gone/kubelet")),
    ("masked", "Masked-containerd", link_to(f"{UNITS}/containerd.service", "/dev/null")),
    ("commands", "FileExisting-flock", facts(commands=FIT.commands - {"flock"})),
)


@pytest.mark.slow
@every(("finding", "seed"), [f[1:] for f in FOUND], ids=[f"{f[1]}-{f[0]}" for f in FOUND])
def test_every_variant_of_a_fault_is_detected(finding: str, seed: Seed) -> None:
    stage = Stage(seeds.fit())
    seed(stage)
    assert finding in {found.name for found in stage.findings()}


NO_FAULT: tuple[tuple[str, Seed], ...] = (
    *preflight_variants.NO_FAULT,
    ("Debian's own name at a loopback address", put("/etc/hosts", "127.0.0.1 localhost\n127.0.1.1 cp-1\n")),
    ("its name at its address", put("/etc/hosts", "127.0.0.1 localhost\n192.0.2.11 cp-1\n")),
    ("tunl0, which the kernel makes", link("tunl0", up=False)),
    ("docker0", all_of(facts(nics=(*FIT.nics, Nic("docker0", ("172.17.0.1/16",)))), link("docker0"))),
    ("a masked unit of another's", link_to(f"{UNITS}/k3s.service", "/dev/null")),
    ("nftables installed, not enabled", unit_file("nftables.service")),
    (
        "ufw as Ubuntu has it",
        all_of(seeds.run("ufw.service"), put("/etc/ufw/ufw.conf", "ENABLED=no\nLOGLEVEL=low\n")),
    ),
    ("a rule about something else", refused("tcp dport 25 drop")),
    ("a rule for some addresses", refused("ip saddr 203.0.113.7 drop")),
    ("invalid packets", refused("ct state invalid drop")),
    ("no limits", all_of(
        put("/sys/fs/cgroup/memory.max", "max\n"), put("/sys/fs/cgroup/cpu.max", "max 100000\n")
    )),
    (
        "v1's way to say none",
        all_of(
            put("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            put("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "-1\n"),
            put("/sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n"),
        ),
    ),
    ("the kernel's range", host(
        lambda h: h.sysctls.update({"net.ipv4.ip_local_port_range": "32768\t60999"}))),
    ("a disk of etcd's own", put("/var/lib/etcd/lost+found/.keep")),
    ("a proxy that spares the cluster", all_of(
        put("/etc/environment", "HTTPS_PROXY=http://p\nNO_PROXY=.svc\n"),
        seeds.spec(containerd=Containerd(https_proxy="http://p")))),
    ("containerd as its package has it", put(CONTAINERD, "version = 3\nroot = '/var/lib/containerd'\n")),
    ("what Fedora ships", put(
        f"{UNITS}/service.d/10-timeout.conf", "[Service]\nTimeoutStopSec=9\n")),
    (
        "an empty variable of the package's",
        put("/etc/default/kubelet", "KUBELET_EXTRA_ARGS=\n"),
    ),
    ("the lab's limits", put("/proc/1/limits", "Max open files            20000     20000       files\n")),
    ("a fairly full disk, and thresholds of this machine's own", all_of(
        host(lambda h: vars(h).update(free=9 << 30, size=100 << 30)),
        put("/var/lib/kubelet/config.yaml.d/00-lab.conf", "evictionHard: {nodefs.available: 1Gi}\n"),
    )),
    ("a comment", put("/etc/rc.local", "#!/bin/sh\n# swapon -a\n")),
    ("a company's authority", authority(OWN, ROOT.certificate)),
    ("a copy of a control plane's certificates", all_of(
        authority(ROOT), put("/etc/kubernetes/pki/sa.key"), put("/etc/kubernetes/pki/front-proxy-ca.crt")
    )),
)  # fmt: skip


@every("seed", [s for _, s in NO_FAULT], ids=[name for name, _ in NO_FAULT])
def test_a_harmless_state_causes_no_finding(seed: Seed) -> None:
    stage = Stage(seeds.fit())
    seed(stage)
    assert [str(found) for found in stage.findings()] == []


def test_an_installed_service_is_a_warning_and_an_enabled_service_is_an_error() -> None:
    levels = []
    for seed in (unit_file("k3s.service"), wanted("k3s.service")):
        stage = Stage(seeds.fit())
        seed(stage)
        levels += [found.level for found in stage.findings()]
    assert levels == ["warning", "error"]


def test_a_read_only_mount_is_reported_once() -> None:
    stage = Stage(seeds.fit())
    stage.host.mount_table = [Mount("/dev/vda1", "/", "ext4", ("ro",))]
    assert [found.name for found in stage.findings()] == ["ReadOnly-etc"]


def test_an_opened_firewall_and_drop_ins_are_not_reported_on_a_managed_machine() -> None:
    stage = Stage(seeds.fit(), touched=True)
    put(firewall.STATE)(stage)
    refused("tcp dport 6443 drop")(stage)
    put(f"{UNITS}/kubelet.service.d/10-cpu.conf", "[Service]\nCPUQuota=400%\n")(stage)
    stage.host.link_table["cni0"] = Link("cni0", addresses=("10.244.0.1/24",))
    assert [str(found) for found in stage.findings()] == []


def test_an_ipv6_peer_is_printed_in_brackets() -> None:
    stage = Stage(seeds.fit())
    seeds.cluster(control_planes=(("fd00::12", 6443),))(stage)
    [found] = stage.findings()
    assert found.name == "PeerUnreachable-6443" and "cp-1 → [fd00::12]:6443: " in found.message


def test_a_cni_state_directory_with_many_files_is_reported_once() -> None:
    stage = Stage(seeds.fit())
    for number in range(30):
        put(f"/var/lib/cni/results/cbr0-{number}-eth0")(stage)
    assert [(found.name, found.hint) for found in stage.findings()] == [
        ("CNIState", "rm -r /var/lib/cni/results")
    ]


class Batched:
    """A view of a remote machine: a requested value is available only after the next round trip."""

    def __init__(self, near: Any) -> None:
        self._near, self._known, self._wanted, self.trips = near, {}, [], 0
        self.dial, self._owner = near.dial, threading.current_thread()

    def fetch(self) -> None:
        assert not batch_reads.is_collecting(), "a check fetches while other checks still add their reads"
        self.trips += 1
        for name, subject in self._wanted:
            self._known[name, subject] = functools.partial(getattr(self._near, name), *subject)
        self._wanted.clear()

    def __getattr__(self, name: str) -> Any:
        def ask(*subject: Any) -> Any:
            assert threading.current_thread() is self._owner, "two threads share the view"
            if (name, subject) not in self._known:
                self._wanted.append((name, subject))
                raise NotFetchedYet
            return self._known[name, subject]()

        return ask


def test_a_remote_machine_is_examined_in_a_few_round_trips() -> None:
    stage = Stage(seeds.fit())
    for seed in (
        wanted("crio.service"),
        put("/etc/sysctl.d/99-zz.conf", "net.ipv4.ip_forward=0\n"),
        held(6443, "::"),
    ):
        seed(stage)
    near = [str(found) for found in stage.findings()]
    far = Batched(stage.host)
    stage.host = far  # type: ignore[assignment]
    assert [str(found) for found in stage.findings()] == near and len(near) == 3
    assert far.trips <= 5


def is_found_through_batched_reads(fault: seeds.Fault) -> bool:
    stage = Stage(seeds.fit())
    fault.seed(stage)
    stage.host = Batched(stage.host)  # type: ignore[assignment]
    return (fault.finding, fault.level) in {(found.name, found.level) for found in stage.findings()}


@pytest.mark.slow
@pytest.mark.parametrize("part", [0, *map(long, (1, 2, 3))])
def test_one_thread_finds_each_fault_through_batched_reads(part: int) -> None:
    assert [fault.finding for fault in FAULTS[part::4] if not is_found_through_batched_reads(fault)] == []


def test_network_probes_do_not_delay_the_batched_reads() -> None:
    stage, has_read = Stage(seeds.fit()), threading.Event()
    seeds.cluster(control_planes=(("192.0.2.1", 6443),))(stage)

    def connect() -> Any:
        assert has_read.wait(10)
        return seeds.a_socket()

    class Watched(Batched):
        def fetch(self) -> None:
            super().fetch()
            has_read.set()

    stage.host.dialers["192.0.2.1", 6443] = connect
    stage.host = Watched(stage.host)  # type: ignore[assignment]
    assert stage.findings() == ()


def test_a_supplied_ca_is_reported_as_a_leftover_on_a_worker() -> None:
    stage = Stage(seeds.fit(), role="worker")
    authority(ROOT)(stage)
    assert [found.name for found in stage.findings()] == [
        "FileAvailable--etc-kubernetes-pki-ca.crt",
        "FileAvailable--etc-kubernetes-pki-ca.key",
    ]
