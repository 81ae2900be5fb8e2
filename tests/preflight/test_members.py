"""Every known fault is seeded on a member of a cluster, which must never get advice for a new machine."""

from __future__ import annotations

import dataclasses
import functools
import re

import pytest

from kubeboot.config.node import Role
from kubeboot.config.spec import Audit
from kubeboot.host.model import FileSystemSpace, Mount
from kubeboot.preflight import checks, other_clusters
from kubeboot.preflight.model import Check, Finding, OnMember
from tests.every import every
from tests.preflight import seeds
from tests.preflight.faults import FAULTS
from tests.preflight.seeds import Fault, Seed, Stage
from tests.preflight.variants import FOUND

pytestmark = pytest.mark.sim

FOR_NEW_MACHINES = {
    "reset": r"\breset\b|uninstall|--purge|not in a cluster|kubeboot adopt",
    "delete data": r"\b(rm|mv) (-\w+ )?/(var/lib|etc/kubernetes/(pki|\S+\.conf)|etc/containerd)|etcdctl del",
    "hide data": r"^mount (a local )?ext4|\bumount\b",
    "delete the pod network": r"link delete (cni0|flannel)|nft delete|tables\S*-restore",
    "stop the cluster": r"disable (--now (kubelet|containerd)|the service that starts)",
    "choose another range": r"--(pod-network|service)-cidr|choose (\w+ )*subnet|only IPv4",
    "rename": r"set-hostname|--node-name",
    "change an immutable field": r"bindPort|loadBalancer: \{port|etcd\.dataDir|another etcd-prefix",
    "start again": r"you create the cluster|after init",
    "reboot with pods": r"^(?!.*drain).*\breboot\b",
}
SILENT = {
    # A member has these itself.
    "CNIState", "Containers", "DirAvailable", "FileAvailable", "ForeignCluster", "IptablesChains", "Link",
    "Mounts", "Nftables", "Port-8472", "Service-kubelet", "VirtualIPTaken",
    # These concern only the installation, or choices that have been made.
    "CloudProvider", "ContainerdConfig", "EvenControlPlanes", "Hostname", "HostnameLength",
    "KubeletExtraArgs", "Leftover", "MixedNetworks", "Newer", "Old", "RebootRequired",
    "RuntimeImages", "RuntimeSettings",
    # These have another threshold, and their own tests.
    "CIDRCapacity", "DiskSpace", "EtcdDisk",
}  # fmt: skip
"""The findings, or families of findings, whose seeded faults a member need not report."""
CASES = (
    *((fault.finding, fault.seed) for fault in FAULTS),
    *((finding, seed) for _, finding, seed in FOUND),
    *((unit, seeds.put(f"/lib/systemd/system/{unit}")) for unit in other_clusters.OTHER_DISTRIBUTIONS),
    ("etcd's disk is not mounted", seeds.link_to("/var/lib/etcd", "/mnt/etcd")),
)
MIB = 1 << 20


def member(*faults: Seed, is_diagnosis: bool = True) -> Stage:
    stage = Stage(seeds.fit(), touched=True, is_diagnosis=is_diagnosis)
    seeds.all_of(*faults, seeds.facts(joined=True))(stage)
    return stage


def names(stage: Stage) -> list[str]:
    return [f"{each.level}:{each.name}" for each in stage.findings()]


@functools.cache
def findings_of_member(seed: Seed) -> tuple[Finding, ...]:
    return member(seed).findings()


def advice_for_new_machines(findings: tuple[Finding, ...]) -> dict[str, str]:
    hints = [finding.hint for finding in findings]
    return {
        kind: hint for hint in hints for kind, words in FOR_NEW_MACHINES.items() if re.search(words, hint)
    }


@pytest.mark.slow
@every("seed", [seed for _, seed in CASES], ids=[name for name, _ in CASES])
def test_a_member_gets_no_advice_for_new_machines(seed: Seed) -> None:
    assert advice_for_new_machines(findings_of_member(seed)) == {}


@pytest.mark.slow
def test_new_machines_do_get_each_kind_of_that_advice() -> None:
    given = {kind for fault in FAULTS for kind in advice_for_new_machines(seeds.seeded(fault)[1])}
    assert given == set(FOR_NEW_MACHINES)


@pytest.mark.slow
@every("fault", FAULTS, ids=lambda fault: fault.finding)
def test_a_member_reports_the_fault_as_its_check_declares(fault: Fault) -> None:
    if not SILENT & {fault.finding, fault.finding.partition("-")[0]}:
        assert fault.finding in {each.name for each in findings_of_member(fault.seed)}
    context = member(fault.seed).context()
    for check in (check for check in checks.CHECKS if check.on_member == "same"):
        found = list(check(context))
        assert found == list(check(dataclasses.replace(context, is_managed=False))), check.name
        assert not any(each.member_hint for each in found), check.name


@pytest.mark.parametrize(("declared", "on_new", "in_repair", "in_diagnosis"), [
    ("adapt", ["error:new"], ["error:member"], ["error:member"]),
    ("report", ["error:new"], ["warning:member"], ["error:member"]),
    ("skip", ["error:new"], [], []),
    ("only", [], ["error:member"], ["error:member"]),
])  # fmt: skip
def test_the_runner_enforces_the_declaration(
    declared: OnMember, on_new: list[str], in_repair: list[str], in_diagnosis: list[str]
) -> None:
    check = Check(lambda context: [Finding("Name", "message", "new", member_hint="member")], declared)
    stages = (Stage(seeds.fit()), member(is_diagnosis=False), member())
    found = [[f"{f.level}:{f.hint}" for f in checks.run_checks(each.context(), [check])] for each in stages]
    assert found == [on_new, in_repair, in_diagnosis]


def test_a_function_without_a_declaration_cannot_run() -> None:
    with pytest.raises(AttributeError, match="on_member"):
        checks.run_checks(member().context(), [lambda context: ()])  # type: ignore[list-item]


def disk(point: str, space: FileSystemSpace) -> Seed:
    def seed(stage: Stage) -> None:
        other = stage.host.space
        seeds.mount(point)(stage)
        vars(stage.host)["space"] = lambda path: space if f"{path}/".startswith(f"{point}/") else other(path)

    return seed


@pytest.mark.parametrize(
    "space", [FileSystemSpace(64 * MIB, 0), FileSystemSpace(900 * MIB, 800 * MIB, 99, 0)]
)
@every("point", ["/var/log", "/var/log/pods", "/var/log/kubernetes/audit", "/run", "/var/lib/etcd-snapshots"])
def test_a_full_file_system_is_one_error_that_blocks_no_repair(point: str, space: FileSystemSpace) -> None:
    name = f"DiskSpace{point.replace('/', '-')}"
    full = (disk(point, space), seeds.spec(audit=Audit(policy={"rules": [{"level": "Metadata"}]})))
    assert names(member(*full)) == [f"error:{name}"]
    assert names(member(*full, is_diagnosis=False)) == [f"warning:{name}"]


def test_bind_mounts_of_a_full_disk_are_one_error_that_searches_all_of_it() -> None:
    def seed(stage: Stage) -> None:
        mounts = tuple(Mount("/dev/sda1", point, "ext4") for point in ("/", "/var/log", "/etc"))
        vars(stage.host).update(mounts=lambda: mounts, space=lambda _: FileSystemSpace(9000 * MIB, 0))

    hints = [each.hint for each in member(seed).findings() if each.name.startswith("DiskSpace")]
    assert hints == ["free disk space: du -xh / | sort -h | tail"]


@pytest.mark.parametrize(("role", "free", "is_reported"), [
    ("control_plane", 100, True), ("etcd", 100, True), ("worker", 100, False), ("control_plane", 500, False),
])  # fmt: skip
def test_etcds_disk_has_a_lower_threshold(role: Role, free: int, is_reported: bool) -> None:
    stage = member(disk("/var/lib/etcd", FileSystemSpace(8000 * MIB, free * MIB)), seeds.cluster(role))
    assert ["keep all of /var/lib/etcd/member" in each.hint for each in stage.findings()] == [
        True
    ] * is_reported


@pytest.mark.parametrize(("seconds", "expected"), [(0.05, []), (0.2, ["warning:EtcdDisk"])])
def test_only_a_very_slow_disk_is_reported(seconds: float, expected: list[str]) -> None:
    assert names(member(seeds.host(lambda host: setattr(host, "sync", seconds)))) == expected


def test_a_small_pod_subnet_is_reported_once_it_is_full() -> None:
    two_nodes = seeds.spec(networking={"pod_subnet": "10.244.0.0/23"})
    assert names(member(two_nodes)) == []
    full = member(two_nodes, seeds.peer())
    assert (names(full), advice_for_new_machines(full.findings())) == (["warning:CIDRCapacity"], {})


def test_a_member_without_the_clusters_settings_does_not_report_its_own_pod_network() -> None:
    stage = member(
        seeds.put("/etc/cni/net.d/05-cilium.conflist"),
        seeds.put("/run/flannel/subnet.env", "FLANNEL_NETWORK=10.32.0.0/16\n"),
    )
    assert len(stage.findings()) == 2
    assert checks.run_checks(stage.context(), checks.CHECKS_WITHOUT_SETTINGS) == ()
