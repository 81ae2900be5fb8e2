"""Every command works with fewer connections than machines, and changes a machine only under its lock."""

from __future__ import annotations

import collections
import contextlib
import functools
from collections.abc import Iterator
from typing import Any

import pytest

from kubeboot.engine import journal
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.host.ssh.sessions import Pool
from kubeboot.kube.clients import client
from tests.fakes.datacentre import applications, boundary, trust
from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fakes.datacentre.clusters import NEW, OLD, WORKERS, Cluster, Report, at, created
from tests.fakes.datacentre.machine import Machine
from tests.fleet.operations import ADD_IPV6, ADOPT, ENCRYPT, ROTATE, SETTINGS, before
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

UPGRADE, REBOOT = f"upgrade apply {NEW} --max-unavailable 3", "os reboot --max-unavailable 3"
CHANGE = {"kubelet": {"maxPods": 99}}


class Connection:
    def close(self) -> None:
        pass


@contextlib.contextmanager
def one_connection_for_all_workers() -> Iterator[None]:
    """Make workers wait for the pool as they do over SSH. Fail if a machine changes without the locks."""
    connections, unlocked = collections.defaultdict[str, Connection](Connection), list[tuple[str, ...]]()
    pool, lock, changed = functools.cache(lambda: Pool(1)), Machine.lock, DataCentre.changed

    def slot(name: str) -> contextlib.AbstractContextManager[None]:
        return pool().using(connections[name]) if name.startswith("w-") else contextlib.nullcontext()

    @contextlib.contextmanager
    def locking(machine: Machine, path: str, holder: str) -> Iterator[None]:
        with slot(machine.name), lock(machine, path, holder):
            has_locked.add(machine.name)
            yield
            has_locked.discard(machine.name)

    def check(centre: DataCentre, where: Any, op: str, subject: str) -> None:
        if isinstance(where, Machine) and not {where.name, "cp-1"} <= has_locked | {"workstation"}:
            unlocked.append((where.name, op, subject))
        changed(centre, where, op, subject)

    has_locked: set[str] = set()
    with boundary.replacing(
        (ConnectedMachine, "keep_connected", lambda machine: slot(machine.name)),
        (Machine, "lock", locking),
        (DataCentre, "changed", check),
    ):
        yield
    assert not unlocked


def run(cluster: Cluster, line: str, settings: Any = None) -> Report:
    with one_connection_for_all_workers():
        return cluster.run(line, settings).require_success()


@pytest.mark.parametrize(
    "line",
    [UPGRADE, REBOOT, *map(long, (f"{ROTATE} ca", f"{ROTATE} sa", ADOPT, ADD_IPV6, ENCRYPT, "os upgrade"))],
)
def test_a_staged_run_reaches_every_machine(line: str) -> None:
    cluster = before(WORKERS, line)
    assert {*run(cluster, line, SETTINGS.get(line)).states.values()} <= {"ok", "changed"}
    if line == UPGRADE:
        assert cluster.versions() == {NEW}
        run(cluster, "upgrade abort --max-unavailable 3")
        assert cluster.versions() == {OLD}


@pytest.mark.parametrize("line", [REBOOT, long(UPGRADE)])
def test_machines_that_take_turns_for_evictions_do_not_wait_for_each_others_connection(line: str) -> None:
    """The first worker goes alone, and the other three form a full batch."""
    cluster = created(f"{WORKERS} w-4")
    cluster.put(applications.workload("Deployment", "web", 4))
    cluster.centre.wait()
    assert {*run(cluster, line).drained} >= {"w-1", "w-2", "w-3", "w-4"}
    assert cluster.serving("web") == 4


def test_a_worker_stays_locked_from_its_drain_until_it_is_back() -> None:
    cluster, lock, turns = created(WORKERS), Machine.lock, list[str]()

    def counting(machine: Machine, path: str, holder: str) -> contextlib.AbstractContextManager[None]:
        turns.append(machine.name)
        return lock(machine, path, holder)

    def listen(event: Any) -> None:
        if event.get("stage") in ("draining", "returning to service") and event["host"] == "w-2":
            turns.append(event["stage"])

    with boundary.replacing((Machine, "lock", counting)):
        cluster.run(REBOOT, listen=listen).require_success()
    assert "w-2" not in turns[turns.index("draining") : turns.index("returning to service")]


def count_lists_of_nodes(workers: int, line: str) -> int:
    """Workers may not list Nodes, so only the requests of other clients count."""
    cluster = before(" ".join(("cp-1", *(f"w-{n}" for n in range(1, workers + 1)))), line)
    respond, lists = ApiServer.respond, list[str]()

    def counting(server: ApiServer, request: Any) -> Any:
        certificate = request.client.certificate
        is_node = certificate and trust.common_name(certificate).startswith("system:node:")
        lists.extend([request.path] if request.path == "/api/v1/nodes?limit=500" and not is_node else ())
        return respond(server, request)

    with boundary.replacing((ApiServer, "respond", counting)):
        cluster.run(line, SETTINGS.get(line)).require_success()
    return len(lists)


def test_doctor_reuses_large_responses(monkeypatch: pytest.MonkeyPatch) -> None:
    small = count_lists_of_nodes(1, "doctor")
    monkeypatch.setattr(client, "MAX_REUSED", 1)
    assert 0 < count_lists_of_nodes(3, "doctor") == small


@pytest.mark.long
@pytest.mark.parametrize("line", [ADD_IPV6, ENCRYPT, ADOPT, f"{ROTATE} ca"])
def test_no_command_lists_the_nodes_for_each_machine(line: str) -> None:
    assert count_lists_of_nodes(5, line) == count_lists_of_nodes(2, line)


@pytest.mark.long
def test_a_cluster_is_created_extended_changed_restored_and_removed() -> None:
    cluster = Cluster(DataCentre(), "cp-1 w-1 w-2")
    assert run(cluster, "up").changed >= {*cluster.names}
    cluster = cluster.only("cp-1 w-2 w-3 w-4")
    assert run(cluster, "up --yes", CHANGE).changed >= {"w-1", *cluster.names}
    cluster.run(f"backup create saved {PASSPHRASE}").require_success()
    cluster.centre.install("cp-1")
    run(cluster, f"restore saved {PASSPHRASE}")
    assert run(cluster, "down --yes").changed >= {*cluster.names}


def test_a_locked_worker_stops_a_staged_run_before_any_change() -> None:
    cluster = created(WORKERS)
    cluster["w-3"].locks[journal.LOCK] = "kubeboot reset"
    report = cluster.run(REBOOT)
    assert report.failures.keys() == {"w-3"} and not report.changed


def test_a_worker_that_is_locked_before_its_turn_is_not_disrupted() -> None:
    cluster = created(WORKERS)
    lock = functools.partial(cluster["w-3"].locks.__setitem__, journal.LOCK, "kubeboot reset")
    report = cluster.run("os reboot --max-unavailable 1", listen=at("draining", lock, "w-1"))
    assert report.failures.keys() == {"w-3"} and report.disrupted("reboot") == ["w-1", "w-2"]
    assert not cluster.cordoned


@pytest.mark.parametrize("line", [UPGRADE, REBOOT, "down --yes", "up"])
def test_the_lock_of_a_control_plane_protects_the_workers(line: str) -> None:
    cluster = created(WORKERS)
    cluster["cp-1"].locks[journal.LOCK] = "kubeboot upgrade apply"
    report = cluster.run(line, CHANGE if line == "up" else None)
    report.require_refusal("KB_OCCUPIED", "kubeboot upgrade apply")
