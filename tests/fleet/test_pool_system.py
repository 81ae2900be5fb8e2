"""The sysctls, modules, packages and services of pools, and their undo, through the real commands."""

from __future__ import annotations

import functools
from typing import Any

import pytest

from kubeboot.base.paths import POOL_RECORD
from kubeboot.config.versions import DEFAULT, RELEASES
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.clusters import SMALL, Cluster, Report, created
from tests.fakes.entries import File
from tests.fakes.host import FakeHost

pytestmark = [pytest.mark.sim, pytest.mark.slow]

MAPS, WATCHES, UNIT = "vm.max_map_count", "fs.inotify.max_user_watches", "iscsid.service"
STORAGE = {
    "packages": ["open-iscsi"],
    "modules": ["iscsi-tcp"],
    "services": ["iscsid"],
    "sysctls": {MAPS: 262144, WATCHES: 2_000_000},
}


def install_iscsi(host: FakeHost) -> None:
    host.files[host._parents(f"/usr/lib/systemd/system/{UNIT}")] = File(b"[Service]\n")


def offering_iscsi() -> Cluster:
    cluster = created(SMALL)
    cluster["w-1"].repository = {"open-iscsi": install_iscsi}
    return cluster


@pytest.fixture
def cluster() -> Cluster:
    return offering_iscsi()


@functools.cache
def _applied() -> tuple[Cluster, Report]:
    cluster = offering_iscsi()
    return cluster, run(cluster, "up --install-packages", STORAGE).require_success()


def with_storage() -> Cluster:
    return _applied()[0].fork()


def run(cluster: Cluster, line: str, worker: dict[str, Any], **settings: Any) -> Report:
    return cluster.run(line, {"pools": {"worker": worker}, **settings})


def at_boot(host: FakeHost) -> dict[str, str]:
    """Read sysctl.d as systemd does: by the files' names, of which the last one counts."""
    texts = (
        host.files[path].data.decode() for path in sorted(host.files) if path.startswith("/etc/sysctl.d/")
    )
    pairs = (line.partition("=") for text in texts for line in text.splitlines() if not line.startswith("#"))
    return {key.strip(" -"): value.strip() for key, _, value in pairs}


def test_a_pool_is_applied_persisted_and_given_back() -> None:
    before = offering_iscsi()["w-1"].snapshot()
    cluster, (_, report) = with_storage(), _applied()
    worker = cluster["w-1"]
    assert not report.disruptions
    wanted = {MAPS: "262144", WATCHES: "2000000"}
    assert wanted.items() <= worker.sysctls.items() and wanted.items() <= at_boot(worker).items()
    assert b"iscsi_tcp\n" in (file.data for path, file in worker.files.items() if "modules-load.d" in path)
    assert (worker.unit(UNIT).active, worker.unit(UNIT).enabled) == ("active", True)
    assert cluster["cp-1"].sysctls[MAPS] == "65530"
    run(cluster, "plan", STORAGE).require_success()

    worker.sysctls[MAPS] = "1"
    worker.stop(UNIT)
    found = cluster.run_on("w-1", "doctor").findings
    assert {f"Drift-pool/sysctl/{MAPS}", f"Drift-pool/service/{UNIT}"} <= found.keys()
    run(cluster, "up", STORAGE).require_success()  # The package is there, so no permission is needed.

    assert f"restore {MAPS}" in run(cluster, "plan", {}).out
    run(cluster, "up", {}).require_success()
    after = worker.snapshot()
    assert after["sysctls"] == before["sysctls"]
    assert after["files"].keys() - before["files"].keys() == {f"/usr/lib/systemd/system/{UNIT}"}
    run(cluster, "plan", {}).require_success()

    worker.sysctls[MAPS] = "70000"
    cluster.run_on("w-1", "reset --yes").require_success()
    assert (worker.sysctls[MAPS], worker.sysctls[WATCHES]) == ("70000", "65536")
    assert worker.unit(UNIT).active == "active" and "iscsi_tcp" in worker.modules


def test_a_reset_restores_the_values_from_before_kubeboot() -> None:
    cluster = with_storage()
    cluster.run_on("w-1", "reset --yes").require_success()
    worker = cluster["w-1"]
    assert (worker.sysctls[MAPS], worker.sysctls[WATCHES]) == ("65530", "65536")
    assert not [path for path in worker.files if "kubeboot" in path]


@pytest.mark.parametrize(
    ("pool", "finding"),
    [
        (STORAGE, "Package-open-iscsi"),
        ({"services": ["iscsid"]}, "PoolService-iscsid.service"),
        ({"modules": ["nvidia"]}, "KernelModule-nvidia"),
        ({"sysctls": {"vm.max_map_cuont": 1}}, "PoolSysctl-vm.max_map_cuont"),
    ],
)
def test_what_a_machine_lacks_stops_the_whole_run(
    cluster: Cluster, pool: dict[str, Any], finding: str
) -> None:
    planned = run(cluster, "plan", pool)
    assert planned.failures.keys() == {"w-1"}
    report = run(cluster.only(f"{SMALL} w-2"), "up", pool, kubelet={"maxPods": 70})
    assert report.code == 3 and finding in report.text
    assert not report.changed


def test_an_upgrade_refuses_a_machine_that_has_lost_a_package() -> None:
    cluster = with_storage()
    cluster["w-1"].packages = frozenset()
    report = cluster.run(f"upgrade apply {RELEASES[DEFAULT].version} --yes")
    assert "Package-open-iscsi" in report.text and not report.changed


def test_a_reset_restores_a_file_and_restarts_its_service(cluster: Cluster) -> None:
    worker, path = cluster["w-1"], "/etc/iscsi/iscsid.conf"
    worker.write(path, b"own", 0o640)
    before = worker.files[path]
    files = [
        {"path": path, "content": "a", "restart": "iscsid"},
        {"path": "/etc/modprobe.d/a.conf", "content": "b"},
    ]
    report = run(cluster, "up --install-packages", {**STORAGE, "files": files}).require_success()
    subjects = [each.subject for each in report.changes]
    order = ("apt-get open-iscsi", "/etc/modprobe.d/a.conf", "iscsi_tcp", MAPS, path, UNIT)
    assert sorted(order, key=subjects.index) == [*order]
    process = worker.unit(UNIT).pid
    cluster.run_on("w-1", "reset --yes").require_success()
    assert worker.files[path] == before and worker.unit(UNIT).pid not in (0, process)


def test_doctor_finds_drift_on_machines_without_a_node() -> None:
    settings: dict[str, Any] = {"pools": {"all": {"sysctls": {MAPS: 262144}}}}
    cluster = Cluster(DataCentre(), "e-1 lb-1 cp-1")
    settings |= {"loadBalancer": {"mode": "machines"}, "controlPlaneEndpoint": cluster["lb-1"].address}
    cluster.run("up", settings).require_success()
    for name in ("e-1", "lb-1"):
        cluster[name].sysctls[MAPS] = "1"
        assert f"Drift-pool/sysctl/{MAPS}" in cluster.run_on(name, "doctor").findings


def test_an_upgrade_keeps_the_pools_and_its_rollback_needs_no_package() -> None:
    cluster = with_storage()
    worker, upgrade = cluster["w-1"], f"upgrade apply {RELEASES[DEFAULT].version} --yes"
    cluster.run(upgrade).require_success()
    worker.packages = frozenset()
    cluster.run("upgrade abort --yes").require_success()
    assert worker.sysctls[MAPS] == "262144" and not cluster.cordoned


def test_a_run_that_does_not_know_the_pools_undoes_nothing(cluster: Cluster) -> None:
    run(cluster, "up", {"sysctls": {MAPS: 262144}}).require_success()
    run(cluster, "up --limit cp-1", {}).require_success()
    assert "Drift-pool/undo/unlisted" in cluster.run_on("w-1", "doctor").findings
    cluster["w-1"].remove(POOL_RECORD)
    assert "Drift-pool/undo/unlisted" not in cluster.run_on("w-1", "doctor").findings


def test_init_and_join_need_the_permission_and_start_the_kubelet_last() -> None:
    cluster = Cluster(DataCentre(), SMALL)
    line = f"init --config {cluster.centre.config({}, pools={'all': STORAGE})}"
    for name in SMALL.split():
        cluster[name].repository = {"open-iscsi": install_iscsi}
        refused = cluster.centre.run(line, on=name)
        assert "Package-open-iscsi" in refused.text and not refused.changes
        done = cluster.centre.run(f"{line} --install-packages", on=name).require_success()
        started = [each.subject for each in done.changes if each.op == "start"]
        assert started.index(UNIT) < started.index("kubelet.service")
        line = done.out.partition("kubeboot ")[2].strip()
