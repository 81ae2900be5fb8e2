"""Today's commands on the clusters that earlier releases have created."""

from __future__ import annotations

import collections
import functools
import json
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.etcd import data
from kubeboot.components.network import firewall
from kubeboot.config import existing_cluster, new_cluster
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import failpoints, journal
from kubeboot.migrations import leftovers
from kubeboot.migrations.formats import CURRENT
from tests.components.network.test_firewall import opener
from tests.fakes.api import merge
from tests.fakes.datacentre import earlier
from tests.fakes.datacentre.centre import KILLED
from tests.fakes.datacentre.clusters import Cluster, Report, kill
from tests.fakes.datacentre.earlier import V0_1, V1_3, V1_4
from tests.fakes.datacentre.etcd import Etcd
from tests.fakes.entries import File
from tests.faults.test_lost_log import boots_with_etcd
from tests.migrations import states
from tests.migrations.states import State, Tolerated
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

RELEASES = (V1_4, V1_3, V0_1)
MACHINE_FORMAT, CLUSTER_FORMAT = "migrate/machine-format", "migrate/cluster-format"
FORMER_DEFAULTS: dict[str, dict[str, Any]] = {
    V1_4: {},
    V1_3: {},
    V0_1: {
        "kubernetesVersion": "v1.37.1",
        "profile": "kubeadm",
        "compatibility": False,
        "apiServer": {"encryptSecrets": False},
        "artifacts": {"delivery": "push"},
        "certificates": {"algorithm": "ECDSA-P256"},
        "networking": {"restrictMetrics": False},
    },
}
"""The settings that a release's cluster has without naming them, and that a new cluster must be given."""
NEW_CLUSTER = Tolerated(
    r"configmaps .*kubelet-config", r'.*("annotations"|dropped-search-domains|[-+] *},?$).*'
)
"""Only the Nodes of a new cluster drop a search domain with a wildcard by default."""
TOLERATED: dict[str, tuple[Tolerated, ...]] = {
    V1_4: (NEW_CLUSTER,),
    V1_3: (NEW_CLUSTER,),
    V0_1: (
        NEW_CLUSTER,
        # A new comment is not worth a restart of the kubelets or of kube-proxy.
        Tolerated(r".*/(kubelet\.service|10-kubeadm\.conf|kube-proxy)", r"[-+]# .*"),
        # The next Kubernetes upgrade makes these two programs use their new serving certificates.
        Tolerated(r".*kube-(controller-manager|scheduler)(\.yaml)?", r"\+.*--cert-dir=.*"),
        # The images of the former pins are left to the kubelet's garbage collection.
        Tolerated(r"\S+ image .*", "extra"),
        # Only `init` and `join`, which created this cluster, note that they have verified their source.
        Tolerated(r"\S+ file /var/lib/kubeboot/verified", "extra"),
        # The journal has no checksums to tell replaced files from edited ones, so copies are saved.
        Tolerated(r"\S+ (dir|file) /var/lib/kubeboot/edits.*", "extra"),
    ),
}


def run(cluster: Cluster, line: str, **options: Any) -> Report:
    """Run a command with the Cluster file that the operator has had since the release."""
    return cluster.run_on("workstation", f"{line} --config cluster.yaml", **options)


def up(cluster: Cluster, flags: str = "") -> Report:
    report = run(cluster, f"up {flags}")
    report.require_success()
    cluster.centre.run_timers()
    return report


def settings_of(cluster: Cluster) -> dict[str, Any]:
    return dict(yaml_text.load(Path(cluster.centre.directory, "cluster.yaml").read_bytes()))


def running(commit: str) -> Cluster:
    """Return the release's cluster with an application."""
    cluster = earlier.revived(commit)
    cluster.deploy()
    return cluster


@functools.cache
def _updated(commit: str) -> tuple[Cluster, Report]:
    cluster = running(commit)
    return cluster, up(cluster)


def updated(commit: str) -> Cluster:
    """Return the release's cluster after today's first `up`."""
    return _updated(commit)[0].fork()


@functools.cache
def updated_state(commit: str) -> State:
    return states.read(updated(commit))


def created_today(commit: str) -> Cluster:
    """Return a new cluster with the machines and the settings of the release's."""
    cluster, settings = earlier.unused(commit), settings_of(earlier.revived(commit))
    settings.pop("clusterID", None)
    cluster.centre.write("cluster.yaml", json.dumps(merge(settings, FORMER_DEFAULTS[commit])))
    usual = new_cluster.with_defaults

    def as_released(*arguments: Any) -> ClusterSpec:
        """No file can leave `restrictPorts` unset, as it is in the first release's cluster."""
        spec = usual(*arguments)
        return existing_cluster.with_networking(spec, restrict_ports=None) if commit == V0_1 else spec

    with mock.patch.object(new_cluster, "with_defaults", as_released):
        up(cluster)
    cluster.deploy()
    return cluster


def repeat_init_and_join(cluster: Cluster) -> list[Report]:
    """Update the cluster without SSH, and without any settings."""
    reports = [cluster.run_on("cp-1", "init").require_success()]
    join = reports[0].last["joinCommand"].removeprefix("kubeboot ")
    for name in cluster.names[1:]:
        role = "--control-plane" if name.startswith("cp-") else ""
        reports.append(cluster.run_on(name, f"{join} {role}").require_success())
    cluster.centre.run_timers()
    return reports


def keys(cluster: Cluster) -> set[tuple[str, str, bytes]]:
    files = ((name, path, file.data) for name in cluster.names for path, file in cluster[name].files.items())
    return {each for each in files if "/pki/" in each[1]}


def formats(cluster: Cluster) -> dict[str, int]:
    """Return the format of each machine, and that of the `cluster`."""
    meta = cluster.store.get("configmaps", "kube-system/kubeboot-config")["metadata"]
    own = int(meta.get("annotations", {}).get("kubeboot.io/format", 1))
    return {name: journal.read_format(cluster[name]) for name in cluster.names} | {"cluster": own}


def outdated(cluster: Cluster) -> set[str]:
    return {name for name, number in formats(cluster).items() if number != CURRENT}


def migrations(report: Report, state: str = "") -> set[tuple[str, str]]:
    """Return the machine and the id of the migration steps that had this state, or any."""
    events = (each for each in report.of_kind("StepEvent") if each["step"].startswith("migrate/"))
    return {(each["host"], each["step"]) for each in events if state in ("", each["state"])}


@pytest.mark.parametrize("commit", RELEASES)
def test_up_reaches_the_state_of_a_new_cluster(commit: str) -> None:
    found = states.differences(updated_state(commit), states.read(created_today(commit)))
    assert states.unexplained(found, TOLERATED[commit]) == {}
    needless = [each for each in TOLERATED[commit] if states.unexplained(found, [each]) == found]
    assert needless == []
    assert outdated(updated(commit)) == set()


@pytest.mark.parametrize("commit", [V1_4, V0_1, long(V1_3)])
def test_plan_shows_the_migration_only_before_up(commit: str) -> None:
    cluster = earlier.revived(commit)
    before, after = run(cluster, "plan"), run(updated(commit), "plan")
    assert (before.code, before.changed) == (10, set())
    planned = migrations(before, "drift")
    assert sorted(step for _, step in planned) == [CLUSTER_FORMAT, *[MACHINE_FORMAT] * len(cluster.names)]
    assert planned == migrations(_updated(commit)[1], "changed")
    assert set(formats(cluster).values()) == {1}
    assert (after.code, migrations(after)) == (0, set())


@pytest.mark.parametrize("commit", RELEASES)
def test_up_keeps_the_keys_and_the_operators_files(commit: str) -> None:
    before, after = earlier.revived(commit), updated(commit)
    assert keys(before) <= keys(after)
    assert settings_of(after) == settings_of(before)
    if commit != V0_1:
        assert after.run_on("workstation", "status --kubeconfig kubeconfig").last["healthy"]


@pytest.mark.parametrize("commit", RELEASES)
def test_a_second_up_changes_nothing(commit: str) -> None:
    report = up(updated(commit))
    assert (report.changed, migrations(report)) == (set(), set())


@pytest.mark.parametrize("commit", [V1_4, V1_3])
def test_up_restarts_no_control_plane_kubelet_runtime_or_application(commit: str) -> None:
    def applications(cluster: Cluster) -> set[str]:
        return {e.id for name in cluster.names for e in cluster[name].pod_containers.values() if e.workload}

    assert _updated(commit)[1].disruptions == []
    assert len(applications(running(commit))) == 3
    assert applications(updated(commit)) == applications(running(commit))


def test_up_from_the_last_release_replaces_no_pod() -> None:
    assert updated(V1_4).store.tables["pods"].keys() == running(V1_4).store.tables["pods"].keys()


def test_a_member_of_1_4_gets_the_guard_of_its_log_without_a_restart() -> None:
    cluster = updated(V1_4)
    assert not _updated(V1_4)[1].stopped("etcd")
    assert not cluster["cp-1"].stat(f"/var/lib/etcd-ssd/member/{data.MARKER}")
    assert not boots_with_etcd(cluster["cp-1"], lost="/var/lib/etcd-ssd/member/wal")
    run(cluster, "up").require_success()
    assert len(cluster.centre.running(Etcd)) == 3


@pytest.mark.parametrize("commit", [V0_1, long(V1_3), long(V1_4)])
def test_init_and_join_do_the_same_as_up(commit: str) -> None:
    cluster = running(commit)
    repeat_init_and_join(cluster)
    assert outdated(cluster) == set()
    tolerated = (
        Tolerated(r"\S+ file /var/lib/kubeboot/verified", "extra"),
        Tolerated("secrets kube-system/bootstrap-token-.*", "extra"),
        Tolerated("configmaps kube-public/cluster-info", '- *"jws-kubeconfig-.*'),
        # Only `up` stores the list of machines, and vouches for a worker's address and taints.
        Tolerated("secrets kube-system/kubeboot-fleet", r'missing|\+ *"node_uid".*'),
        Tolerated("nodes w-1", r'\+ *"kubeboot.node-restriction.kubernetes.io/(address"|taint-).*'),
    )
    assert (
        states.unexplained(states.differences(states.read(cluster), updated_state(commit)), tolerated) == {}
    )
    assert [each.last["changed"] for each in repeat_init_and_join(cluster)[1:]] == [0] * len(
        cluster.names[1:]
    )


def test_the_first_run_can_change_a_setting() -> None:
    cluster = earlier.revived(V0_1)
    config = cluster.centre.config("", kubelet={"maxPods": 70})
    cluster.run_on("cp-1", f"init --config {config}").require_success()
    assert cluster["cp-1"].programs["kubelet"].config["maxPods"] == 70


def test_status_and_doctor_work_before_the_update() -> None:
    cluster = earlier.revived(V0_1)
    status, doctor = run(cluster, "status"), run(cluster, "doctor")
    assert [(node["name"], node["ready"]) for node in status.last["nodes"]] == [("cp-1", True), ("w-1", True)]
    drifted = {name.removeprefix("Drift-") for name in doctor.findings.keys() - {"Unprotected-flannel"}}
    assert {"kubelet/config", "network/daemonset-kube-flannel-ds"} <= drifted
    assert [step for step in drifted if not _updated(V0_1)[1].ran(step)] == []
    assert status.changed == doctor.changed == set()


@pytest.mark.parametrize("is_updated", [False, True])
@pytest.mark.parametrize("commit", [V0_1, long(V1_3), long(V1_4)])
def test_down_restores_the_machines(commit: str, is_updated: bool) -> None:
    cluster = updated(commit) if is_updated else earlier.revived(commit)
    run(cluster, "down --yes").require_success()
    found = states.differences(states.read_machines(cluster), states.read_machines(earlier.unused(commit)))
    stays = Tolerated(r"\S+ (module .*|sysctl net\.bridge\..*|file /var/lib/kubeboot-cluster-state)", "extra")
    assert states.unexplained(found, [stays]) == {}


@pytest.mark.parametrize(
    ("commit", "away", "how"),
    [
        (V1_4, "w-1", "unreachable"),
        (V0_1, "w-1", "omitted"),
        long(V1_4, "cp-2", "omitted"),
        long(V1_4, "cp-1", "omitted"),
        long(V1_3, "w-1", "unreachable"),
        long(V1_3, "cp-3", "omitted"),
        long(V0_1, "w-1", "unreachable"),
    ],
)
def test_a_machine_that_was_away_is_migrated_at_its_next_run(commit: str, away: str, how: str) -> None:
    cluster = running(commit)
    if how == "unreachable":
        cluster[away].unreachable = True
        assert run(cluster, "up").states[away] == "unreachable"
        cluster[away].unreachable = False
    else:
        up(cluster, f"--limit '!{away}'")
    assert outdated(cluster) - {"cluster"} == {away}
    assert (away, MACHINE_FORMAT) in migrations(up(cluster), "changed")
    assert outdated(cluster) == set()
    assert states.differences(states.read(cluster), updated_state(commit)) == {}


class Place(NamedTuple):
    """A failpoint, and how many machines have passed it before."""

    step: str
    operation: str
    number: int


class Interrupter:
    """Lists the failpoints of the migration steps, and kills the run at one of them."""

    def __init__(self, fatal: Place | None = None) -> None:
        self.places: list[Place] = []
        self._fatal, self._counts = fatal, collections.Counter[tuple[str, str]]()

    def __call__(self, step: str, operation: str, leave: failpoints.LeavePartialState) -> None:
        if step.startswith("migrate/"):
            self.places.append(Place(step, operation, self._counts[step, operation]))
            self._counts[step, operation] += 1
            if self.places[-1] == self._fatal:
                leave()
                kill()

    def up(self, cluster: Cluster) -> Report:
        with mock.patch.object(failpoints, "create_hook", return_value=failpoints.FailpointCallback(self)):
            return run(cluster, "up")


TABLE, OLD_SCRIPT = ("ip", leftovers.FIRST_START_TABLE), File(b"#!/bin/sh\n", 0o755)


def with_leftovers(commit: str) -> Cluster:
    """Return the release's cluster with leftovers of other releases, so that the migrations have work."""
    cluster = running(commit)
    cluster["cp-1"].nft.append(TABLE)
    cluster["w-1"].files[firewall.SCRIPT] = OLD_SCRIPT
    cluster["w-1"].on_start[firewall.UNIT] = opener
    return cluster


@functools.cache
def uninterrupted(commit: str) -> tuple[list[Place], State]:
    cluster, watcher = with_leftovers(commit), Interrupter()
    watcher.up(cluster).require_success()
    cluster.centre.run_timers()
    assert TABLE not in cluster["cp-1"].nft
    assert cluster["w-1"].files[firewall.SCRIPT] != OLD_SCRIPT
    cluster["w-1"].on_start[firewall.UNIT] = opener
    return watcher.places, states.read(cluster)


def kill_and_resume(commit: str, place: Place) -> None:
    cluster, final = with_leftovers(commit), uninterrupted(commit)[1]

    def unfinished() -> State:
        # A run that is killed after its last change does not record its version, and neither does the next.
        version = Tolerated("configmaps .*", r'.*"kubeboot.io/last-changed-by-version".*')
        return states.unexplained(states.differences(states.read(cluster), final), [version])

    assert Interrupter(place).up(cluster).code == KILLED, place
    parts = unfinished()
    owners = {key.split()[0] for key in parts} & {*cluster.names}
    owners |= {"cluster"} if "configmaps kube-system/kubeboot-config" in parts else set()
    assert owners <= outdated(cluster), (place, parts)
    assert outdated(cluster) or place.operation != "before-1", place
    up(cluster)
    assert (outdated(cluster), unfinished()) == (set(), {}), place


@pytest.mark.parametrize(
    ("step", "operation"),
    [("migrate/firewall-script", "after-1"), (MACHINE_FORMAT, "before-1"), (CLUSTER_FORMAT, "after-1")],
)
def test_a_migration_resumes_after_a_kill(step: str, operation: str) -> None:
    steps = {each.step for each in uninterrupted(V0_1)[0]}
    assert steps >= {MACHINE_FORMAT, CLUSTER_FORMAT, "migrate/first-start-table"}
    kill_and_resume(V0_1, Place(step, operation, 0))


@pytest.mark.long
@pytest.mark.parametrize("commit", RELEASES)
def test_a_migration_resumes_after_a_kill_at_any_failpoint(commit: str) -> None:
    for place in uninterrupted(commit)[0]:
        kill_and_resume(commit, place)


def test_a_machine_keeps_its_format_while_one_of_its_migrations_fails() -> None:
    cluster = with_leftovers(V0_1)
    cluster["w-1"].fail_at(firewall.SCRIPT)
    assert run(cluster, "up").states["w-1"] == "failed"
    assert outdated(cluster) == {"w-1"}
    cluster["w-1"].faults.clear()
    up(cluster)
    assert outdated(cluster) == set()
    assert states.differences(states.read(cluster), uninterrupted(V0_1)[1]) == {}
