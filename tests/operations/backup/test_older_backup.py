"""A backup is older than the workers, the etcd and any cluster that survived it."""

from __future__ import annotations

import functools
import json
import random
from typing import Any

import pytest

from kubeboot.components.cluster import cluster_description, identity
from kubeboot.components.etcd import etcd_machine
from kubeboot.components.kubelet import kubelet_service
from kubeboot.fleet.discovery import record
from tests.fakes.backups import any_destination
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE, DataCentre, Result
from tests.fakes.datacentre.clusters import NEW, OLD, created
from tests.fakes.datacentre.copies import built_once
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

WORKER, WORKERS, DEDICATED = "w-1", "w-1 w-2", "e-1 lb-1 w-1"
COPY = "--ignore-preflight-errors=FormerControlPlane,VirtualIPTaken"
UPGRADE = f"upgrade apply {NEW}"
BACKUP = f"backup create prod.backup --force {PASSPHRASE}"
RESTORE = f"restore prod.backup {PASSPHRASE}"


def run(
    centre: DataCentre, line: str, machines: str, kill_after: int | None = None, **settings: Any
) -> Result:
    return centre.run(f"{line} --config {centre.config(machines, **settings)}", kill_after=kill_after)


@functools.cache
def _made(others: str, settings: str, *commands: str) -> tuple[DataCentre, Result]:
    machines, (*earlier, last) = f"cp-1 {others}".strip(), commands
    if earlier:
        centre = _made(others, settings, *earlier)[0].fork()
    else:
        centre = created(machines, **json.loads(settings)).centre
    return centre, run(centre, last, machines).require_success()


def running(others: str, *commands: str, **settings: object) -> DataCentre:
    """Return a cluster on cp-1 and the other machines, which ran the commands after its backup."""
    return _made(others, json.dumps(settings), BACKUP, *commands)[0].fork()


def result_of(others: str, command: str) -> Result:
    """Return what the command has done in `running(others, command)`."""
    return _made(others, "{}", BACKUP, command)[1]


def lose(centre: DataCentre, *names: str) -> DataCentre:
    for name in names or ("cp-1",):
        centre[name].power_off()
    centre.wait()
    return centre


def settings_of(centre: DataCentre, name: str) -> Any:
    return cluster_description.read_description(centre[name])


def stopped_kubelets(result: Result) -> list[str]:
    stops = (each for each in result.disruptions if each.op == "stop" and "kubelet" in each.subject)
    return list(dict.fromkeys(each.machine for each in stops if not each.machine.startswith("cp-")))


def check_complete(centre: DataCentre, machines: str, version: str) -> None:
    run(centre, "plan", machines).require_success()
    names = machines.split()
    assert {centre[name].kubelet_version() for name in names} == {version}
    (cluster_id,) = {identity.read(centre[name]) for name in names}
    assert cluster_id and cluster_id.encode() not in centre["cp-1"].content(identity.PATH)
    assert not any(node["spec"].get("unschedulable") for node in centre.cluster_of(names[0]).list("nodes"))


def check_refused(result: Result, *texts: str) -> None:
    assert result.code and not result.changes, result.text
    assert all(text in " ".join(result.text.split()) for text in texts), result.text


def test_a_newer_kubelet_is_reported_and_then_replaced_after_a_drain() -> None:
    centre, machines = lose(running(WORKERS, UPGRADE)), f"cp-2 {WORKERS}"
    preview = run(centre, f"{RESTORE} --dry-run", machines).require_success()
    assert f"w-1, w-2: the kubelet {NEW} is replaced with {OLD}" in preview.text
    assert "Drain w-2" in preview.text and not preview.changes
    text = run(centre, f"{RESTORE} -v", machines).require_success().text
    steps = ("Cordon {}", "Drain {}", f"Wait for {{}} to run {OLD}", "Uncordon {}")
    positions = [text.index(step.format(name)) for name in WORKERS.split() for step in steps]
    assert positions == sorted(positions)
    check_complete(centre, machines, OLD)


@pytest.mark.parametrize("others", [long(WORKERS), DEDICATED])
@pytest.mark.parametrize("seed", [long(0), *(pytest.param(n, marks=pytest.mark.chaos) for n in range(1, 12))])
def test_a_killed_restore_resumes_on_new_and_surviving_machines(others: str, seed: int) -> None:
    centre, machines = lose(running(others, UPGRADE)), f"cp-2 {others} w-3"
    chance = random.Random(seed)  # noqa: S311
    while (result := run(centre, RESTORE, machines, kill_after=chance.randrange(1, 250))).code == KILLED:
        pass
    result.require_success()
    check_complete(centre, machines, NEW if others == DEDICATED else OLD)


@pytest.mark.parametrize(
    ("progress", "is_finished"), [(0.4, True), long(0.7, False), long(0.4, False), long(0.7, True)]
)
def test_an_upgrade_that_the_backup_interrupted_can_be_resumed(progress: float, is_finished: bool) -> None:
    centre, old, new = running(WORKERS), f"cp-1 {WORKERS}", f"cp-2 {WORKERS}"
    run(centre, UPGRADE, old, kill_after=int(progress * len(result_of(WORKERS, UPGRADE).changes)))
    run(centre, BACKUP, old).require_success()
    if is_finished:
        run(centre, UPGRADE, old).require_success()
    before = {name: centre[name].kubelet_version() for name in WORKERS.split()}
    result = run(lose(centre), RESTORE, new).require_success()
    server = settings_of(centre, "cp-2").kubernetes_version
    assert stopped_kubelets(result) == [name for name in before if before[name] > server]
    assert UPGRADE in result.text
    run(centre, UPGRADE, new).require_success()
    check_complete(centre, new, NEW)


def test_survivors_keep_other_settings_until_the_next_up() -> None:
    centre, machines = running(WORKER), f"cp-2 {WORKER}"
    run(centre, "up", f"cp-1 {WORKER}", kubelet={"maxPods": 77}).require_success()
    assert "keeps settings" in run(lose(centre), f"{RESTORE} --dry-run", machines).text
    assert not stopped_kubelets(run(centre, RESTORE, machines).require_success())
    assert b"maxPods: 77" in centre["w-1"].content(kubelet_service.CONFIG)
    run(centre, "up", machines).require_success()
    check_complete(centre, machines, OLD)


@pytest.mark.long
@pytest.mark.parametrize("others", [WORKERS, DEDICATED])
def test_the_same_backup_can_be_restored_twice(others: str) -> None:
    centre = running(others)
    for lost, new in (("cp-1", "cp-2"), ("cp-2", "cp-3")):
        result = run(lose(centre, lost), RESTORE, f"{new} {others} w-3").require_success()
        assert "keeps settings" not in result.text and "w-1" not in stopped_kubelets(result)
        check_complete(centre, f"{new} {others} w-3", OLD)


@pytest.mark.parametrize("taints", [[], long([{"key": "rack", "value": "7", "effect": "NoSchedule"}])])
def test_a_machine_that_takes_over_a_node_keeps_its_taints(taints: list[object]) -> None:
    centre = running(WORKER)
    store = centre.cluster_of("cp-1")
    node = store.get("nodes", "cp-1")
    store.put("nodes", {**node, "spec": {**node["spec"], "taints": taints}})
    run(centre, BACKUP, "cp-1").require_success()
    assert "ControlPlaneTaint" in lose(centre).run(f"{RESTORE} --dry-run", on="cp-2").text
    centre.run(f"{RESTORE} --node-name cp-1", on="cp-2").require_success()
    host = {"name": "cp-1", "role": "control-plane", "address": centre["cp-2"].address}
    run(centre, "up", "", hosts=[host]).require_success()
    assert (centre.cluster_of("cp-2").get("nodes", "cp-1")["spec"].get("taints") or []) == taints


def test_an_interrupted_local_restore_has_forgotten_the_original_machines() -> None:
    centre = running(WORKER)
    env = {"KUBEBOOT_FAIL": "cluster/kubeboot-config:journal:error"}
    assert centre.run(f"{RESTORE} {COPY}", on="cp-2", env=env).code == 1
    secret = centre.cluster_of("cp-2").get("secrets", f"kube-system/{record.NAME}")
    assert record.decode(secret["data"][record.MACHINES_KEY]) == ()


@built_once
def moved_to_cp_3(others: str) -> DataCentre:
    centre = running(others)
    run(centre, "up", f"cp-1 cp-3 {others}").require_success()
    run(centre, "up --yes", f"cp-3 {others}").require_success()
    return centre


@pytest.mark.parametrize(
    ("others", "listed"), [(WORKER, "w-1"), long(DEDICATED, "lb-1"), ("e-1", "e-1"), ("e-1", "")]
)
def test_a_running_cluster_is_found_after_its_control_plane_was_replaced(others: str, listed: str) -> None:
    centre = moved_to_cp_3(others)
    check_refused(run(centre, RESTORE, f"cp-2 {listed}"), "FormerControlPlane", centre["cp-3"].address)
    check_refused(run(centre, f"{RESTORE} --ignore-preflight-errors=all", f"cp-2 {listed}"), "must not take")


def test_a_copy_gets_neither_the_virtual_ip_nor_the_upload_destination() -> None:
    uploads = {"snapshots": {"command": 'cp "$1" /mnt/latest'}}
    with any_destination():
        centre = running("", loadBalancer={"virtualIP": {"address": "192.0.2.200"}}, etcd=uploads)
    check_refused(run(centre, f"{RESTORE} {COPY}", "cp-2"), "the virtual IP 192.0.2.200")
    own = {"virtualIP": {"address": "192.0.2.201"}}
    run(centre, f"{RESTORE} {COPY}", "cp-2", loadBalancer=own).require_success()
    assert not settings_of(centre, "cp-2").etcd.snapshots.command
    run(lose(centre), RESTORE, "cp-3").require_success()
    assert settings_of(centre, "cp-3").etcd.snapshots.command


@built_once
def with_newer_etcd() -> DataCentre:
    centre = running(DEDICATED)
    run(centre, "up", f"cp-1 {DEDICATED}", kubelet={"maxPods": 77}).require_success()
    run(centre, UPGRADE, f"cp-1 {DEDICATED}").require_success()
    return lose(centre)


@pytest.mark.parametrize("listed", [DEDICATED, "lb-1 w-1"])
def test_a_surviving_etcd_provides_the_version_and_the_settings(listed: str) -> None:
    centre = with_newer_etcd()
    assert not stopped_kubelets(run(centre, RESTORE, f"cp-2 {listed}").require_success())
    assert settings_of(centre, "cp-2").kubelet["maxPods"] == 77
    check_complete(centre, f"cp-2 {listed}", NEW)


@pytest.mark.parametrize("rotation", ["encryption", "ca", "sa --until trust"])
def test_keys_that_do_not_fit_a_surviving_etcd_are_refused(rotation: str) -> None:
    centre = lose(running("e-1", f"certs rotate-ca {rotation}"))
    for machines in ("cp-2 e-1", "cp-2"):
        check_refused(run(centre, RESTORE, machines), "newer than the backup")


@built_once
def restored_without_w_2() -> DataCentre:
    centre = lose(running(WORKERS), "cp-1", "w-2")
    assert run(centre, RESTORE, f"cp-2 {WORKERS}").code == 1
    return centre


@pytest.mark.parametrize("command", [long("up"), long(UPGRADE), "certs rotate-ca encryption"])
def test_a_rerun_keeps_what_has_changed_since_the_first_run(command: str) -> None:
    centre, machines = restored_without_w_2(), f"cp-2 {WORKERS}"
    run(centre, "up --limit cp-2,cp-3,w-1", f"{machines} cp-3", kubelet={"maxPods": 77}).require_success()
    if command != "up":
        run(
            centre, f"{command}{' --ignore-preflight-errors=all' * (command == UPGRADE)}", "cp-2 cp-3 w-1"
        ).require_success()
    paths = (cluster_description.PATH, "/etc/kubernetes/pki/encryption.yaml")
    before = [centre["cp-2"].read(path) for path in paths]
    centre["w-2"].power_on()
    centre.wait()
    run(centre, RESTORE, machines).require_success()
    assert [centre["cp-2"].read(path) for path in paths] == before
    assert centre.cluster_of("w-2").get("nodes", "cp-3")
    assert centre["w-2"].kubelet_version() == centre["cp-2"].kubelet_version()


def test_a_backup_from_before_a_ca_rotation_is_refused_with_a_way_out() -> None:
    centre, machines = running(WORKER), f"cp-2 {WORKER}"
    assert "kubeboot backup create" in run(centre, "certs rotate-ca ca", f"cp-1 {WORKER}").text
    check_refused(run(lose(centre), RESTORE, machines), "BackupBeforeRotation")
    centre.run("reset --force --yes", on=WORKER).require_success()
    run(centre, RESTORE, machines).require_success()
    check_complete(centre, machines, OLD)


@pytest.mark.parametrize("subject", ["ca", "sa"])
@pytest.mark.parametrize(
    ("saved", "reached"),
    [long("", "trust"), long("trust", "trust"), ("trust", "distrust"), long("sign", "distrust")],
)
def test_survivors_reconnect_from_a_later_stage_of_a_rotation(subject: str, saved: str, reached: str) -> None:
    rotate, machines = f"certs rotate-ca {subject}", f"cp-2 {WORKER}"
    before = (f"{rotate} --until {saved}", BACKUP) if saved else ()
    centre = lose(running(WORKER, *before, f"{rotate} --until {reached}"))
    run(centre, RESTORE, machines).require_success()
    assert centre.cluster_of("w-1") is centre.cluster_of("cp-2")
    run(centre, rotate, machines).require_success()
    check_complete(centre, machines, OLD)


def test_the_machines_of_a_user_managed_etcd_are_left_alone() -> None:
    centre = running("e-1")
    names = {
        "caFile": "etcd/ca.crt",
        "certFile": "apiserver-etcd-client.crt",
        "keyFile": "apiserver-etcd-client.key",
    }
    external: dict[str, object] = {"endpoints": [f"https://{centre['e-1'].address}:2379"]}
    for field, name in names.items():
        external[field] = path = f"/etc/ssl/etcd/{field}.pem"
        centre["cp-1"].write(path, centre["cp-1"].content(f"/etc/kubernetes/pki/{name}"), 0o600)
    centre.cluster_of("cp-1").delete("secrets", f"kube-system/{record.NAME}")
    centre["e-1"].remove(etcd_machine.DESCRIPTION)
    run(centre, "up", "cp-1", etcd={"external": external}).require_success()
    run(centre, BACKUP, "cp-1").require_success()
    result = run(lose(centre), RESTORE, "cp-2 e-1").require_success()
    assert all(change.where is not centre["e-1"] for change in result.changes)
    run(centre, "plan", "cp-2 e-1").require_success()


@pytest.mark.parametrize("stage", [long("trust"), "sign"])
def test_a_ca_rotation_resumes_with_a_surviving_etcd(stage: str) -> None:
    centre = lose(running(DEDICATED, f"certs rotate-ca ca --until {stage}", BACKUP))
    for command in (RESTORE, "certs rotate-ca ca", "plan"):
        run(centre, command, f"cp-2 {DEDICATED}").require_success()


def test_three_control_planes_and_a_worker_that_is_newer_than_the_backup_need_no_second_run() -> None:
    centre, machines = running(WORKER), f"cp-2 cp-3 cp-4 {WORKER} w-3"
    run(centre, "up", f"cp-1 {WORKER} w-3").require_success()
    assert (
        "w-3: the restored cluster has no such Node"
        in run(lose(centre), RESTORE, machines).require_success().text
    )
    check_complete(centre, machines, OLD)


@pytest.mark.parametrize(
    "step", [long("upgrade/drain"), "kubelet/service", long("node/uncordon"), long("restore/complete")]
)
def test_a_rerun_finishes_the_replacement_of_a_kubelet(step: str) -> None:
    centre, machines = lose(running(WORKERS, UPGRADE)), f"cp-2 {WORKERS}"
    for failing in ("upgrade/cordon:journal", f"{step}:journal"):
        line = f"{RESTORE} --config {centre.config(machines)}"
        assert centre.run(line, env={"KUBEBOOT_FAIL": f"{failing}:error"}).code == 1
    run(centre, RESTORE, machines).require_success()
    check_complete(centre, machines, OLD)


def test_a_rerun_does_not_undo_a_part_of_a_later_rotation() -> None:
    centre, machines = restored_without_w_2(), f"cp-2 {WORKERS}"
    run(centre, "certs rotate-ca encryption --until trust", "cp-2 w-1").require_success()
    check_refused(run(centre, RESTORE, machines), "kubeboot certs rotate-ca encryption")
