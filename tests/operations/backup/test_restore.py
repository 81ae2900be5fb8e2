"""`kubeboot restore` with its real steps on in-memory machines: cp-1 is lost, w-1 survives, cp-2 is new."""

from __future__ import annotations

import contextlib
import dataclasses
import random
import signal
import threading
from collections.abc import Iterator
from typing import Any
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.cluster.machine.membership import Member
from kubeboot.components.backup import restore_steps
from kubeboot.components.backup.archive import SavedFile
from kubeboot.components.control_plane import signing_certificate
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.rotation.rotation_steps import DIRECTORY
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import failpoints
from kubeboot.engine.step import View
from kubeboot.engine.values import Values
from kubeboot.fleet.options import FleetOptions
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.objects.cluster import NodeInfo, cluster_spec
from kubeboot.operations.backup import contents, original, restore, settings, survey
from kubeboot.operations.up import plan
from kubeboot.preflight import configured_paths
from tests.fakes import backups
from tests.fakes.api import FakeApi
from tests.fakes.deaths import Killed, Killer, Place, Recorder
from tests.fakes.entries import File
from tests.fakes.etcd import FakeEtcd, member
from tests.fakes.fleet import role_of
from tests.fakes.host import FakeHost
from tests.fakes.site import _ENDPOINTS, ADDRESSES, Site, _Machine
from tests.fakes.site_roles import DedicatedMachines, _Standalone
from tests.fakes.world import HAPROXY_PIDS, empty_database

pytestmark = pytest.mark.sim


def lease() -> dict[str, Any]:
    metadata = {"name": "w-1", "namespace": "kube-node-lease"}
    return {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata}


class NewMachine(_Machine):
    def _member_id(self) -> int:
        return 2

    def _leave_database(self, directory: str = "/var/lib/etcd") -> None:
        """The fake restore leaves no valid first pages, which a member that has started has."""
        path = f"{directory}/member/snap/db"
        if not (data := self.host.read(path) or b"").startswith(empty_database()):
            self.host.files[path] = File(empty_database() + data, 0o600)


class Disaster(Site):
    """A site that has lost cp-1. Once the API server of cp-2 runs, it serves the backup's objects."""

    def __init__(self) -> None:
        super().__init__(backups.running_site().save())
        self.backup = dataclasses.replace(contents.examine(backups.archive_of(self)), revision=0)
        self.lost, self.first = self.first, NewMachine("cp-2", address=ADDRESSES["cp-2"])
        self.first.api, self.worker.first = self.api, self.first
        self.worlds = {"cp-2": self.first, "w-1": self.worker}
        self.etcd = FakeEtcd(member(2))
        self.etcd.values = dict(backups.LEASES)
        self.api.put({**_ENDPOINTS, "endpoints": [{"addresses": [ADDRESSES["cp-2"]]}]})
        self.api.put(lease())
        self.checks = configured_paths.CHECKS
        self.turn()

    def options(self, **fields: Any) -> FleetOptions:
        machines = (
            Machine(name, frozenset({role_of(name)}), address=ADDRESSES[name]) for name in self.worlds
        )
        return FleetOptions(ClusterSpec(**fields), Inventory("new.ini", tuple(machines)))

    def call(self, command: Any, options: object) -> Any:
        with self._command():
            return command(options, self.events.append, lambda machine: self.worlds[machine.name].host)

    def run(self, *, dry_run: bool = False, **fields: Any) -> restore.RestoreResult:
        return self.call(
            restore.restore, restore.RestoreOptions(self.options(**fields), self.backup, dry_run)
        )

    def check_restored(self) -> None:
        host = self.first.host
        self.backup.snapshot.seek(0)
        assert host.files["/var/lib/etcd/member/snap/db"].data.endswith(self.backup.snapshot.read())
        assert host.stat("/var/lib/etcd/restoring") is None and self.etcd.values == {}
        different = [path for path, file in self.backup.files.items() if host.read(path) != file.data]
        assert different == ["/etc/kubernetes/kubeboot-config.yaml"]
        assert {node["metadata"]["name"] for node in self.api.list("v1", "Node")} == {"cp-2", "w-1"}
        assert haproxy.read_api_servers(self.worker.host) == ((ADDRESSES["cp-2"], 6443),)
        moved = {"control_plane_endpoint": f"{ADDRESSES['cp-2']}:8443"}
        assert cluster_spec(self.api) == self.backup.spec.model_copy(update=moved)


@pytest.fixture
def unchanged() -> Iterator[Disaster]:
    site = Disaster()
    before = site.save()
    yield site
    assert site.save() == before


def test_the_cluster_is_restored_and_nothing_restarts_on_the_worker() -> None:
    site = Disaster()
    processes = [site.worker.host.unit(f"{name}.service").pid for name in ("kubelet", "containerd")]
    for pid, parent in zip(HAPROXY_PIDS, (1, HAPROXY_PIDS[0]), strict=True):
        site.worker.host.write(f"/proc/{pid}/status", f"Name:\thaproxy\nPPid:\t{parent}\n".encode())
    with mock.patch.object(site.worker.host, "kill") as kill:
        result = site.run()
    kill.assert_called_once_with(HAPROXY_PIDS[0], signal.SIGUSR2)
    assert (result.fleet.failed, result.absent_workers) == ((), ())
    site.check_restored()
    assert [site.worker.host.unit(f"{name}.service").pid for name in ("kubelet", "containerd")] == processes
    assert site.call(plan.plan, site.options()).clean, site.differences()
    before = site.save()
    assert site.run().fleet.clean and site.save() == before


def watched(callback: Recorder | Killer) -> contextlib.AbstractContextManager[object]:
    return mock.patch.object(failpoints, "create_hook", return_value=failpoints.FailpointCallback(callback))


def kill_and_continue(place: Place) -> bool:
    """Kill a restore at the failpoint and resume it. Return whether the first run reached the failpoint."""
    site, killer = Disaster(), Killer(place, threading.Event())
    with watched(killer), contextlib.suppress(Killed):
        site.run()
    assert site.run().fleet.failed == (), place
    site.check_restored()
    return killer.done


@pytest.mark.slow
def test_a_restore_that_was_killed_halfway_through_its_data_resumes() -> None:
    assert kill_and_continue(("restore/data", "after-3"))


@pytest.mark.chaos
def test_a_restore_resumes_from_each_of_its_own_failpoints_and_a_sample_of_others() -> None:
    recorder, site = Recorder(), Disaster()
    with watched(recorder):
        site.run()
    own = {place for place in recorder.places if place[0].startswith("restore/")}
    others = random.Random(48).sample(sorted({*recorder.places} - own), 20)  # noqa: S311
    assert own <= {place for place in (*sorted(own), *others) if kill_and_continue(place)}


@pytest.mark.slow
def test_a_rerun_reconnects_a_worker_that_was_unreachable() -> None:
    site, read = Disaster(), survey.read_machine

    def without_worker(machine: Any, backup: Any) -> survey.MachineState:
        if machine.role == "worker":
            raise errors.Unreachable("no answer")
        return read(machine, backup)

    with mock.patch.object(survey, "read_machine", without_worker):
        assert [host.state for host in site.run().fleet.hosts] == ["changed", "unreachable"]
    assert site.run().fleet.failed == ()
    site.check_restored()


def test_a_dry_run_shows_the_data_the_worker_and_the_lost_node(unchanged: Disaster) -> None:
    assert not unchanged.run(dry_run=True).fleet.failed
    expected = {("cp-2", "restore/data"), ("w-1", "restore/servers"), ("cp-2", "restore/cp-1/node")}
    assert expected <= unchanged.differences().keys()


def test_a_control_plane_with_data_is_refused(unchanged: Disaster) -> None:
    unchanged.worlds["cp-1"] = unchanged.lost
    with pytest.raises(errors.Occupied, match="cp-1 is already a control plane"):
        unchanged.run()


def test_a_fixed_setting_cannot_differ_from_the_backup(unchanged: Disaster) -> None:
    with pytest.raises(errors.ConfigInvalid, match="it is shop, not other"):
        unchanged.run(cluster_name="other")


def test_a_cluster_that_still_runs_keeps_its_workers(unchanged: Disaster) -> None:
    with mock.patch.object(original.client, "readiness_problem", return_value=None):
        assert [host.state for host in unchanged.run().fleet.hosts] == ["failed", "skipped"]
    assert "FormerControlPlane" in str(unchanged.events)


def test_a_small_disk_is_refused(unchanged: Disaster) -> None:
    unchanged.backup = dataclasses.replace(unchanged.backup, size=1 << 50)
    assert unchanged.run().fleet.failed and "RestoreSpace" in str(unchanged.events)


def test_a_single_machine_restore_writes_rotation_files_but_no_unrelated_files() -> None:
    site = Disaster()
    del site.worlds["w-1"]
    wanted, foreign = (
        (signing_certificate.PATH, f"{DIRECTORY}/new.key"),
        ("/etc/other", f"{DIRECTORY}/../other"),
    )
    files = {**site.backup.files, **dict.fromkeys((*wanted, *foreign), SavedFile(b"x"))}
    site.backup = dataclasses.replace(site.backup, files=files)
    result, host = site.run(), site.first.host
    assert (result.fleet.failed, result.absent_workers) == ((), ("w-1",))
    assert {path for path, file in host.files.items() if file.data == b"x"} == {*wanted}
    manifest = host.files["/etc/kubernetes/manifests/kube-controller-manager.yaml"].data
    assert signing_certificate.PATH.encode() not in manifest, "ca.crt has only one certificate"


@pytest.mark.parametrize(
    ("node", "is_lost"),
    [
        (NodeInfo("old", control_plane=True), True),
        (NodeInfo("cp", control_plane=True), False),
        (NodeInfo("worker", control_plane=True), True),
        (NodeInfo("worker", addresses=("192.0.2.1",)), False),
        (NodeInfo("away", addresses=("192.0.2.9",)), False),
        (NodeInfo("replaced", addresses=("192.0.2.1",)), True),
    ],
)
def test_nodes_are_classified_as_lost_by_role_name_and_address(node: NodeInfo, is_lost: bool) -> None:
    new = (NodeSettings("cp", "192.0.2.1", "control_plane"), NodeSettings("worker", "192.0.2.2", "worker"))
    assert bool(settings.lost_nodes((node,), {each.name: each for each in new})) == is_lost


@pytest.mark.parametrize(
    ("first_id", "worker_id", "is_resumed"),
    [
        ("", "earlier", False),
        ("", "", False),
        ("own", "earlier", False),
        ("own", "own", True),
        ("own", "", True),
    ],
)
def test_a_worker_from_another_restore_of_the_same_backup_is_a_survivor(
    first_id: str, worker_id: str, is_resumed: bool
) -> None:
    """The first control plane has an id once this restore has started."""
    first = survey.MachineState(None, is_started=bool(first_id), is_finished=False, cluster_id=first_id)
    worker = survey.MachineState(
        Member("worker", founded=False),
        is_started=True,
        is_finished=False,
        cluster_id=worker_id,
        is_replacing=True,
    )
    state = survey.relate_to_first(first, mock.Mock(role="worker"), worker)
    assert (state.survived, state.is_replacing) == (not is_resumed, is_resumed)


def test_a_lease_from_the_snapshot_does_not_count_as_reconnected() -> None:
    api = FakeApi()
    condition = restore_steps.KubeletReconnected("w-1", int(api.put(lease())["metadata"]["resourceVersion"]))
    assert condition.unmet_reason(View(FakeHost(), api), Values())
    api.put({**lease(), "spec": {"renewTime": "now"}})
    assert condition.unmet_reason(View(FakeHost(), api), Values()) is None


class DedicatedDisaster(Disaster, DedicatedMachines):
    """cp-1 is lost, and the load balancer survives."""

    def __init__(self, *, etcd_is_lost: bool) -> None:
        DedicatedMachines.__init__(self)
        assert not self.up({}).failed
        self.backup = contents.examine(backups.archive_of(self))
        self.first = NewMachine("cp-2", address=ADDRESSES["cp-2"])
        self.first.api = self.api
        self.first.etcd_machine = _Standalone("e-1", self.first) if etcd_is_lost else self.worlds["e-1"]
        self.worlds = {"cp-2": self.first, "e-1": self.first.etcd_machine, "lb-1": self.worlds["lb-1"]}
        self.api.put({**_ENDPOINTS, "endpoints": [{"addresses": [ADDRESSES["cp-2"]]}]})
        self.turn()


@pytest.mark.chaos
@pytest.mark.parametrize("etcd_is_lost", [True, False])
def test_a_dedicated_etcd_machine_gets_the_data_only_if_it_is_empty(etcd_is_lost: bool) -> None:
    site = DedicatedDisaster(etcd_is_lost=etcd_is_lost)
    assert site.run().fleet.failed == ()
    etcd, authority = site.worlds["e-1"].host, "/etc/kubernetes/pki/etcd/ca.crt"
    assert (b"/registry/" in (etcd.read("/var/lib/etcd/member/snap/db") or b"")) == etcd_is_lost
    assert site.first.host.read(authority) == etcd.read(authority)
    assert haproxy.read_api_servers(site.worlds["lb-1"].host) == ((ADDRESSES["cp-2"], 6443),)
    assert site.call(plan.plan, site.options()).clean, site.differences()
