"""Preflight detects every known fault injected into a healthy in-memory machine, with no false findings."""

from __future__ import annotations

import collections
import dataclasses
import re
import socket
import threading
import time
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.config.spec import ClusterSpec, Containerd
from kubeboot.host.api import CommandFailed
from kubeboot.host.model import Link, Listener
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.preflight import checks, other_clusters
from kubeboot.preflight.model import CONNECT_TIMEOUT, ClusterToJoin
from tests.every import every
from tests.fakes.host import FakeHost
from tests.preflight import seeds
from tests.preflight.faults import FAULTS
from tests.preflight.seeds import Fault, Stage, seeded

pytestmark = pytest.mark.sim

DOCS = Path(__file__).parents[2] / "docs" / "findings.md"


def names(stage: Stage) -> list[str]:
    return [f"{f.level}:{f.name}" for f in stage.findings()]


def test_a_healthy_machine_has_no_findings() -> None:
    assert names(Stage(seeds.fit())) == []


@every("fault", FAULTS, ids=lambda f: f"{f.finding}-{f.level}")
def test_an_injected_fault_causes_only_its_own_finding(fault: Fault) -> None:
    stage, found = seeded(fault)
    assert f"{fault.level}:{fault.finding}" in {f"{f.level}:{f.name}" for f in found}
    family = fault.finding.partition("-")[0]
    related = {
        "DiskSpace": {"DiskPressure"},
        "CgroupController": {"CgroupController"},
        "ProxyBypass": {"ProxyRuntime"},
        "ProxyEnvironment": {"ProxyRuntime"},
        "KubeletOverride": {"KubeletExtraArgs"},
        "NftCrash": {"Unchecked"},
        "CIDRFull": {"CIDRFull"},
        "NodeAddressLost": {"PublicPorts"},
    }
    allowed = {family, *related.get(family, ())}
    assert {f.name.partition("-")[0] for f in found} <= allowed, "a fault tells of itself only"
    assert stage.host.changes == [], "looking changes nothing"


@every("fault", FAULTS, ids=lambda f: f"{f.finding}-{f.level}")
def test_every_finding_has_a_message_and_a_hint(fault: Fault) -> None:
    _, found = seeded(fault)
    for finding in found:
        assert len(finding.message) > 15 and not finding.message.endswith(".")
        assert len(finding.hint) > 5 and finding.host == found[0].host
        assert " " not in finding.name, "a name is what --ignore-preflight-errors takes"


def test_at_least_sixty_kinds_of_fault_from_the_catalog_are_covered() -> None:
    kinds = {fault.finding.partition("-")[0] if fault.catalog == "1" else fault.finding for fault in FAULTS}
    cataloged = {
        fault.finding for fault in FAULTS if fault.catalog != "-" and not fault.finding.startswith("Port-")
    }
    assert len(kinds) >= 60 and len(cataloged) >= 60
    assert len({fault.catalog for fault in FAULTS}) >= 35


def test_each_documented_finding_has_a_fault_that_causes_it_at_that_level() -> None:
    section = DOCS.read_text().partition("## Preflight")[2].partition("### External etcd")[0]
    levels = dict(re.findall(r"^\| `(.+?)` \| (\w+)", section, re.MULTILINE))
    caused = {(f.finding if f.finding in levels else re.sub("-.*", "-…", f.finding), f.level) for f in FAULTS}
    of_settings = "ReadablePassword"  # No machine is examined for it.
    assert {name for name, _ in caused} == set(levels) - {"Unchecked-…", "BridgeAddress", of_settings}
    assert [name for name, level in caused if levels[name] not in (level, "either")] == []


def test_all_faults_are_reported_at_once() -> None:
    stage = Stage(seeds.fit())
    for fault in FAULTS:
        if fault.finding in ("Swap", "Port-6443", "NetworkManager", "CNIState"):
            fault.seed(stage)
    assert {"Swap", "Port-6443", "NetworkManager", "CNIState"} == {f.name for f in stage.findings()}


def test_no_finding_is_reported_twice() -> None:
    for fault in FAULTS:
        counted = collections.Counter((f.name, f.message) for f in seeded(fault)[1])
        assert set(counted.values()) == {1}, fault.finding


def _ours(stage: Stage) -> None:
    """Add the files, interfaces and services that a kubeboot cluster has on its machine."""
    stage.touched = True
    for seed in (
        seeds.listen(6443, process="kube-apiserver"),
        seeds.listen(8472, "udp", "", 0),
        seeds.put("/etc/kubernetes/manifests/etcd.yaml"),
        seeds.put("/etc/kubernetes/admin.conf"),
        seeds.put("/var/lib/etcd/member/wal"),
        seeds.put("/etc/cni/net.d/10-flannel.conflist"),
        seeds.put("/var/lib/cni/networks/cbr0/10.244.0.7"),
        seeds.put("/run/flannel/subnet.env", "FLANNEL_NETWORK=10.244.0.0/16\nFLANNEL_SUBNET=10.244.0.1/24\n"),
        seeds.put("/etc/systemd/system/kubelet.service.d/10-kubeadm.conf", "[Service]\nExecStart=\n"),
        seeds.put("/etc/sysctl.d/99-kubeboot.conf", "net.ipv4.ip_forward = 1\n"),
        seeds.link("cni0", addresses=("10.244.0.1/24",)),
        seeds.link("flannel.1"),
        seeds.run("kubelet.service"),
        seeds.run("containerd.service"),
        seeds.mount("/var/lib/kubelet/pods/1/volumes/token"),
    ):
        seed(stage)
    stage.host.nft.append(("ip", "kube-proxy"))


def test_kubeboots_own_state_causes_no_findings_on_a_managed_machine() -> None:
    stage = Stage(seeds.fit())
    _ours(stage)
    assert names(stage) == []


def test_foreign_state_is_still_reported_on_a_managed_machine() -> None:
    stage = Stage(seeds.fit())
    _ours(stage)
    seeds.listen(10250)(stage)
    seeds.put("/etc/cni/net.d/05-cilium.conflist")(stage)
    stage.host.link_table["cni0"] = Link("cni0", addresses=("10.244.3.1/24",))
    assert names(stage) == ["error:Port-10250", "error:CNIConfig-05-cilium.conflist", "warning:BridgeAddress"]


@pytest.mark.parametrize(
    ("folder", "masked"), [("/etc/systemd/system", False), ("/usr/lib/systemd/system", True)]
)
def test_the_hint_masks_a_swap_unit_only_where_systemd_allows_it(folder: str, masked: bool) -> None:
    stage = Stage(seeds.fit())
    seeds.put(f"{folder}/data.swap", "[Swap]\n")(stage)
    stage.host.enable("data.swap")
    [found] = stage.findings()
    assert (found.name, "mask data.swap" in found.hint) == ("SwapReturns-data.swap", masked)


def test_an_auto_discovered_swap_partition_is_reported_until_it_is_masked() -> None:
    stage = Stage(seeds.fit())
    seeds.put("/run/systemd/generator.late/dev-vda2.swap", "[Swap]\n")(stage)
    [found] = stage.findings()
    assert (found.name, found.hint) == ("SwapReturns-dev-vda2.swap", "systemctl mask --now dev-vda2.swap")
    stage.host.symlink("/etc/systemd/system/dev-vda2.swap", "/dev/null")
    assert names(stage) == []


def test_an_empty_zram_config_masks_that_of_the_distribution() -> None:
    stage = Stage(seeds.fit())
    seeds.put("/usr/lib/systemd/zram-generator.conf", "[zram0]\n")(stage)
    assert names(stage) == ["error:SwapReturns-zram"]
    seeds.put("/etc/systemd/zram-generator.conf", "")(stage)
    assert names(stage) == []


@pytest.mark.parametrize(
    ("path", "text", "count"),
    [
        ("/etc/sysctl.d/10-early.conf", "net.ipv4.ip_forward = 0\n", 0),
        ("/etc/sysctl.d/99-zz.conf", "net.ipv4.ip_forward = 1\n", 0),
        ("/etc/sysctl.d/99-zz.conf", "-net.ipv4.ip_forward=0\n", 1),
        ("/etc/sysctl.d/99-zz.conf", "#net.ipv4.ip_forward=0\n", 0),
        ("/etc/sysctl.d/99-zz.conf", "fs.inotify.max_user_watches = 9999999\n", 0),
        ("/etc/sysctl.d/99-zz.conf", "fs.inotify.max_user_watches = 8192\n", 1),
        ("/etc/sysctl.d/99-zz.txt", "net.ipv4.ip_forward=0\n", 0),
    ],
)
def test_only_a_later_sysctl_file_with_a_conflicting_value_is_reported(
    path: str, text: str, count: int
) -> None:
    stage = Stage(seeds.fit())
    seeds.put(path, text)(stage)
    assert len(names(stage)) == count


def test_kernel_modules_and_time_sync_are_not_checked_in_a_container() -> None:
    stage = Stage(seeds.fit())
    seeds.put("/run/systemd/container", "docker")(stage)
    stage.host.files.pop(f"/lib/modules/{seeds.KERNEL}/modules.dep")
    stage.host.stop("systemd-timesyncd.service")
    assert names(stage) == []


def test_a_proxy_that_exempts_the_cluster_subnets_causes_no_finding() -> None:
    stage = Stage(seeds.fit())
    seeds.spec(containerd=Containerd(https_proxy="http://proxy:3128"))(stage)
    stage.environ = {"HTTPS_PROXY": "http://proxy:3128", "NO_PROXY": "10.96.0.0/12,10.244.0.0/16,192.0.2.11"}
    assert names(stage) == []
    stage.environ = {"HTTPS_PROXY": "http://proxy:3128", "NO_PROXY": "*"}
    assert names(stage) == []


def test_a_machine_that_rejoins_is_not_a_duplicate_of_itself() -> None:
    stage = Stage(seeds.fit())
    itself = ClusterToJoin(peers=(NodeInfo("cp-1", seeds.MACHINE_ID, addresses=("192.0.2.11",)),))
    stage.role, stage.cluster = "worker", itself
    assert names(stage) == []


def test_one_unreachable_control_plane_of_three_is_only_a_warning() -> None:
    stage = Stage(seeds.fit())
    three = tuple((f"192.0.2.{n}", 6443) for n in (21, 22, 23))
    seeds.cluster(control_planes=three)(stage)
    for place in three[:2]:
        stage.host.dialers[place] = seeds.a_socket
    assert names(stage) == ["warning:PeerUnreachable-6443"]


def test_the_connect_timeout_outlasts_lost_packets() -> None:
    """The server drops the first two SYN packets because its accept queue is full."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server:
        place = server.getsockname()
        with socket.create_connection(place):
            timer = threading.Timer(1.3, lambda: server.accept()[0].close())
            timer.start()
            began = time.monotonic()
            socket.create_connection(place, CONNECT_TIMEOUT).close()
            assert time.monotonic() - began > 1
            timer.join()


def test_a_dedicated_etcd_machine_does_not_count_toward_an_even_number_of_control_planes() -> None:
    stage = Stage(seeds.fit())
    seeds.cluster("etcd", peers=(NodeInfo("cp-2", control_plane=True),))(stage)
    assert names(stage) == []


def test_a_control_plane_must_reach_etcds_ports_too() -> None:
    stage = Stage(seeds.fit())
    seeds.cluster("control_plane", control_planes=(("192.0.2.21", 6443),))(stage)
    stage.host.dialers[("192.0.2.21", 6443)] = seeds.a_socket
    assert names(stage) == ["error:PeerUnreachable-2379", "error:PeerUnreachable-2380"]


def test_a_failed_control_plane_does_not_block_the_join_of_its_replacement() -> None:
    stage = Stage(seeds.fit())
    pair = (("192.0.2.21", 6443), ("192.0.2.22", 6443))
    seeds.cluster("control_plane", control_planes=pair)(stage)
    for port in (6443, 2379, 2380):
        stage.host.dialers[("192.0.2.21", port)] = seeds.a_socket
    assert {name.partition(":")[0] for name in names(stage)} == {"warning"}


def test_a_disk_that_cannot_be_measured_causes_no_finding() -> None:
    stage = Stage(seeds.fit())
    stage.host.sync = None
    assert names(stage) == []


@pytest.mark.parametrize(
    ("measured", "level"), [((0.2, 0.005), None), ((0.2, 0.3, 0.05), "warning"), ((0.2, 0.3, 0.15), "error")]
)
def test_a_disk_that_is_busy_for_a_moment_is_measured_again(
    measured: tuple[float, ...], level: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    stage = Stage(seeds.fit())
    answers = iter(measured)
    monkeypatch.setattr(stage.host, "sync_seconds", lambda path: next(answers))
    assert names(stage) == ([f"{level}:EtcdDisk"] if level else [])
    assert next(answers, None) is None


def test_the_service_of_every_other_distribution_is_detected() -> None:
    for unit in other_clusters.OTHER_DISTRIBUTIONS:
        stage = Stage(seeds.fit())
        seeds.run(unit)(stage)
        assert len(names(stage)) == 1, unit


def test_ignored_errors_become_warnings_and_the_others_fail_with_their_fixes() -> None:
    stage = Stage(seeds.fit())
    seeds.listen(6443)(stage)
    seeds.link("cni0", addresses=("10.244.3.1/24",))(stage)
    some = stage.findings(frozenset({"Port-6443"}))
    assert [f.level for f in some] == ["warning", "error"]
    with pytest.raises(errors.PreflightFailed) as caught:
        checks.raise_for_errors(some)
    assert caught.value.exit_code == 3
    said = caught.value.output or ""
    assert "[ERROR Link-cni0]" in said and "ip link delete cni0" in said and "Port-6443" not in said
    checks.raise_for_errors(stage.findings(frozenset({"all"})))


@pytest.mark.parametrize("told", [True, False])
def test_swap_is_accepted_if_fail_swap_on_is_false(told: bool) -> None:
    stage = Stage(
        seeds.fit(),
        dataclasses.replace(seeds.FIT, swap=("/dev/sda2",)),
        ClusterSpec(kubelet={"failSwapOn": False} if told else {}),
    )
    assert names(stage) == ([] if told else ["error:Swap"])


def test_a_check_that_cannot_run_does_not_hide_other_findings() -> None:
    class Closed(FakeHost):
        def listeners(self) -> tuple[Listener, ...]:
            raise CommandFailed("permission denied: /proc/net/tcp", host="cp-1")

    stage = Stage(Closed())
    stage.host.__dict__ = {**seeds.fit().__dict__}
    seeds.link("cni0")(stage)
    assert "error:Link-cni0" in names(stage)
    assert {"error:Unchecked-ports", "warning:Unchecked-vxlan_port"} <= {*names(stage)}


def test_an_unreachable_machine_raises_an_error_instead_of_a_finding() -> None:
    stage = Stage(seeds.fit())
    stage.host.unreachable = True
    with pytest.raises(errors.Unreachable):
        stage.findings()
