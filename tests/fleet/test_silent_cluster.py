"""A cluster that does not respond still exists: no command replaces it, or advises deleting its data."""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterator
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.fleet.access.connect import Connector
from tests.fakes.datacentre import clusters
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE, DataCentre, Result
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

SINGLE, STACKED, DEDICATED = "cp-1 w-1", "cp-1 cp-2 cp-3 w-1", "cp-1 e-1 e-2 e-3"
COMMANDS = ("up --yes", "plan", "upgrade plan", "os reboot --yes")
HARMFUL = re.compile(r"kubeboot (reset|down)|delete the data|etcdctl del|creating the cluster|create one")
JOIN = f"join 192.0.2.11:8443 --token abcdef.{'0' * 16} --discovery-token-ca-cert-hash sha256:{'0' * 64}"
SNAPSHOT = "before.db"
RECOVER, RESTORE = "etcd recover", f"etcd snapshot restore {SNAPSHOT}"


def created(machines: str) -> DataCentre:
    centre = clusters.created(machines).centre
    centre.cluster_of("cp-1").ensure("v1", "ConfigMap", {"name": "orders", "namespace": "default"})
    return centre


def has_data(centre: DataCentre) -> bool:
    return centre.cluster_of("cp-1").get("configmaps", "default/orders") is not None


def harmless(centre: DataCentre, line: str, on: str = "workstation") -> Result:
    before = {store.id for store in centre.stores.values()}
    result = centre.run(line, on=on)
    about_members = re.sub(r".* left the cluster earlier.*", "", result.text)
    assert not HARMFUL.search(about_members), result.text
    assert {store.id for store in centre.stores.values()} <= before, f"{line} has started a new etcd"
    return result


def refused(centre: DataCentre, line: str, on: str = "workstation") -> str:
    result = harmless(centre, line, on)
    assert result.code not in (0, 10) and not result.changes, result.text
    return result.text


def damaged(machines: str, off: str, reinstalled: str) -> DataCentre:
    centre = created(machines)
    for name in off.split():
        centre[name].power_off()
    for name in reinstalled.split():
        centre.install(name)
    centre.wait()
    return centre


@pytest.mark.parametrize(
    ("machines", "off", "reinstalled", "remedy"),
    [
        (SINGLE, "cp-1", "", "restore"),
        (SINGLE, "", "cp-1", "restore"),
        (STACKED, "cp-2 cp-3", "", "etcd recover"),
        (STACKED, "cp-2 cp-3 w-1", "cp-1", "restore"),
        (STACKED, "cp-3", "cp-1 cp-2 w-1", "restore"),
        (DEDICATED, "cp-1", "", "restore"),
        (DEDICATED, "e-2 e-3", "", "etcd recover"),
        (DEDICATED, "e-3", "e-1 e-2", "restore"),
        (DEDICATED, "e-2 e-3", "cp-1 e-1", "restore"),
        (DEDICATED, "", "e-1 e-2 e-3", "restore"),
    ],
)
def test_the_refusal_names_the_machines(machines: str, off: str, reinstalled: str, remedy: str) -> None:
    centre = damaged(machines, off, reinstalled)
    for command in COMMANDS:
        text = refused(centre, f"{command} --config {centre.config(machines)}")
        assert f"kubeboot {remedy}" in text
        assert all(f"{name} does not answer" in text for name in off.split() if name != "w-1")


@pytest.mark.long
@pytest.mark.parametrize("machines", [STACKED, DEDICATED])
def test_no_mix_of_lost_machines_starts_a_second_cluster(machines: str) -> None:
    for states in itertools.product(("on", "off", "new"), repeat=4):
        named = dict(zip(machines.split(), states, strict=True))
        off, new = (" ".join(name for name in named if named[name] == each) for each in ("off", "new"))
        if any(state != "new" for name, state in named.items() if name != "w-1"):
            centre = damaged(machines, off, new)
            harmless(centre, f"up --yes --config {centre.config(machines)}")


@pytest.mark.parametrize(
    ("machines", "first", "others"), [(STACKED, "cp-1", "cp-2 cp-3 w-1"), (DEDICATED, "e-1", "e-2 e-3")]
)
def test_a_running_cluster_that_refuses_the_login_is_kept(machines: str, first: str, others: str) -> None:
    centre, log_in = damaged(machines, "", first), Connector._log_in

    def refuse(connector, machine, host):
        if machine.name in others:
            raise errors.Unreachable(f"{machine.name}: permission denied", reason="KB_SSH_AUTH")
        return log_in(connector, machine, host)

    with mock.patch.object(Connector, "_log_in", refuse):
        result = harmless(centre, f"up --yes --config {centre.config(machines)}")
    assert result.code and "permission denied" in result.text
    assert centre.cluster_of("w-1" if machines == STACKED else "cp-1").get("configmaps", "default/orders")


def test_a_machine_that_cannot_be_read_does_not_count_as_empty() -> None:
    centre = damaged(STACKED, "w-1", "cp-1 cp-2")
    with mock.patch.object(centre["cp-3"], "read", side_effect=errors.KubebootError("input/output error")):
        assert "input/output error" in refused(centre, f"up --config {centre.config(STACKED)}")


def test_a_running_cluster_gets_no_empty_etcd() -> None:
    centre = damaged(DEDICATED, "", "e-1")
    harmless(centre, f"up --yes --config {centre.config('cp-1 e-1')}")
    assert has_data(centre)


@pytest.mark.parametrize("off", ["", "e-2 e-3"])
def test_a_reinstalled_control_plane_leaves_the_data_of_dedicated_etcd_alone(off: str) -> None:
    centre = damaged(DEDICATED, "", "cp-1")
    centre.write("access", centre.run("etcd export -", on="e-1").require_success().out)
    for name in off.split():
        centre[name].power_off()
    refused(centre, "init --external-etcd access", "cp-1")
    for command in ("up", "upgrade plan"):
        refused(centre, f"{command} --config {centre.config(DEDICATED)}")


def interruptions(centre: DataCentre, line: str, on: str, stride: int) -> Iterator[DataCentre]:
    for point in itertools.count(stride, stride):
        twin = centre.fork()
        result = twin.run(line, on=on, kill_after=point)
        if result.code != KILLED:
            result.require_success()
            return
        yield twin


@pytest.mark.parametrize("stride", [7, long(1)])
@pytest.mark.parametrize(
    ("machines", "repair"),
    [(STACKED, RESTORE), (DEDICATED, RECOVER), long(STACKED, RECOVER), long(DEDICATED, RESTORE)],
)
def test_an_interrupted_repair_must_be_finished_first(machines: str, repair: str, stride: int) -> None:
    survivor, lost, local = {
        STACKED: ("cp-1", "cp-2 cp-3", ("init", JOIN)),
        DEDICATED: ("e-1", "e-2 e-3", ("etcd init",)),
    }[machines]
    start = created(machines)
    start.run(f"etcd snapshot save {SNAPSHOT}", on=survivor).require_success()
    for name in lost.split():
        start[name].power_off()
    start.wait()
    config, checked = start.config(machines.replace(lost, "")), 0
    finish = re.compile(rf"sudo kubeboot {repair.removesuffix(SNAPSHOT)}\S* --yes")
    lines = [*((f"{c} --config {config}", "workstation") for c in COMMANDS), *((c, survivor) for c in local)]
    for centre in interruptions(start, f"{repair} --yes", survivor, stride):
        if not centre[survivor].content("/var/lib/kubeboot/etcd-repair/note.json"):
            harmless(centre, f"up --config {config}")
            continue
        for line, on in lines:
            text = refused(centre, line, on)
            assert "KB_ETCD_REPAIR" in text and finish.search(text)
        assert finish.search(refused(centre, "doctor -v", survivor))
        centre.run(f"{repair} --yes", on=survivor).require_success()
        centre.wait()
        assert has_data(centre)
        checked += 1
    assert checked


@pytest.mark.parametrize(("machines", "stride"), [(SINGLE, 110), long(SINGLE, 7), long("cp-1 e-1", 7)])
def test_an_interrupted_restore_never_becomes_an_empty_cluster(machines: str, stride: int) -> None:
    start = created(machines)
    config = f"--config {start.config(machines)}"
    start.run(f"backup create saved {PASSPHRASE} {config}").require_success()
    for name in machines.replace("w-1", "").split():
        start.install(name)
    restore = f"restore saved {PASSPHRASE} {config}"
    for centre in interruptions(start, restore, "workstation", stride):
        if not centre["cp-1"].content("/var/lib/kubeboot/restore-started"):
            continue
        for line, on in ((f"up --yes {config}", "workstation"), ("init", "cp-1")):
            twin = centre.fork()
            result = harmless(twin, line, on)
            if result.code:
                assert "KB_RESTORE_UNFINISHED" in result.text and not result.changes, result.text
            else:
                assert has_data(twin)


@pytest.mark.parametrize(("machines", "stride"), [("cp-1", 60), long(SINGLE, 11), long("cp-1 e-1", 11)])
def test_an_interrupted_creation_is_not_taken_for_a_silent_cluster(machines: str, stride: int) -> None:
    start = DataCentre()
    up = f"up --config {start.config(machines)}"
    points = interruptions(start, up, "workstation", stride)
    for centre in itertools.islice(points, 2 if machines == "cp-1" else None):
        centre.run(up).require_success()
        assert len({store.id for store in centre.stores.values()}) == 1
