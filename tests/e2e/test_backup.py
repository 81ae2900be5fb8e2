"""One control plane and one worker: the backup is tested, and restored after the control plane is lost."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.e2e.support import drilling, restoring
from tests.e2e.support.drilling import DRILL_KUBECTL
from tests.e2e.support.harness import Lab, await_health, difference, snapshot
from tests.e2e.support.kube import kubectl
from tests.e2e.support.restoring import PASSPHRASE, destroy, write_inventory
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=1)]


@pytest.fixture(scope="module")
def place(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a cluster on cp-1 and worker-1, and return a directory that contains its `prod.backup`."""
    directory = tmp_path_factory.mktemp("backup")
    inventory = write_inventory(lab, directory / "old.json", "cp-1", "worker-1")
    kubeboot(lab, "up", inventory=inventory)
    restoring.add_workloads(lab["cp-1"], "worker-1")
    kubeboot(lab, "backup", "create", f"{directory}/prod.backup", inventory=inventory, **PASSPHRASE)
    return directory


def test_the_backup_describes_its_cluster(lab: Lab, place: Path) -> None:
    done = kubeboot(lab, "backup", "show", f"{place}/prod.backup", "-o", "json", inventory=None, **PASSPHRASE)
    shown = json.loads(done.out)
    expected = [
        {"name": "cp-1", "role": "control_plane", "address": lab["cp-1"].address},
        {"name": "worker-1", "role": "worker", "address": lab["worker-1"].address},
    ]
    assert shown["nodes"] == shown["inventory"] == expected


def test_restore_is_refused_while_the_original_control_plane_is_running(lab: Lab, place: Path) -> None:
    inventory = write_inventory(lab, place / "new.json", "cp-2", "worker-1")
    done = kubeboot(lab, "restore", f"{place}/prod.backup", inventory=inventory, code=1, **PASSPHRASE)
    assert "FormerControlPlane" in done.err
    lab["cp-2"].run("test", "!", "-e", "/var/lib/kubeboot")


def test_a_drill_reads_everything_and_contacts_nothing(lab: Lab, place: Path) -> None:
    original, spare, file = lab["cp-1"], lab["cp-3"], f"{place}/extended.backup"
    inventory, before = write_inventory(lab, place / "spare.json", "cp-3"), snapshot(spare)
    with drilling.extensions(original):
        kubeboot(lab, "backup", "create", file, inventory=place / "old.json", **PASSPHRASE)
    secrets = len(kubectl(original, "get", "secrets", "-A", "-o", "name").split())
    with drilling.losing_no_request(original), drilling.sending_nothing(spare):
        done = kubeboot(lab, "restore", file, "--drill", "-o", "json", inventory=inventory, **PASSPHRASE)
        report = json.loads(done.out.splitlines()[-1])
        assert report["passed"] and report["secrets"]["decrypted"] == secrets
        assert {"Node": 2, "Widget.example.org": 1}.items() <= report["objects"]["counts"].items()
        assert list(report["objects"]["unchecked"]) == ["metrics.example.org/v1"]
        spare.run(*DRILL_KUBECTL, "create", "configmap", "admitted")
        for request in (("logs", "web-worker-1"), ("get", "widgets.v2.example.org")):
            assert "drill-has-no-network-access" in spare.run(*DRILL_KUBECTL, *request, check=False).err
        listening = [line for line in spare.run("ss", "-Hltnp").out.splitlines() if "sshd" not in line]
        assert all(line.split()[3].startswith("127.") for line in listening), listening
        assert "restore drill" in kubeboot(lab, "up", "--yes", inventory=inventory, code=7).err
        refused = drilling.down_from(lab, "cp-3", place, code=7)
        assert "restore drill" in refused.err
        kubeboot(lab, "down", "--yes", inventory=inventory)
    assert difference(before, snapshot(spare)) == []


def test_a_local_drill_resumes_names_a_damaged_secret_and_is_reset(lab: Lab, place: Path) -> None:
    spare, command = lab["cp-3"], ("env", *map("=".join, PASSPHRASE.items()), "kubeboot")
    spare.put("/root/prod.backup", (place / "prod.backup").read_bytes())
    drill, before = (*command, "restore", "/root/prod.backup", "--drill"), snapshot(spare)
    join = lab["cp-1"].run("kubeboot", "token", "create", "--print-join-command").out.split("kubeboot ")[-1]
    with drilling.losing_no_request(lab["cp-1"]), drilling.sending_nothing(spare):
        assert "restore/data" in spare.run(*drill, "--dry-run").out
        assert spare.run(
            "env", "KUBEBOOT_FAIL=restore/data:after-3:kill", *drill, check=False
        ).code not in range(8)
        done = spare.run(*drill)
        print(done.err, done.out)
        assert "the drill passed in" in done.out
        assert "kubernetes-drill" in spare.run("kubeboot", "kubeconfig").out
        for line in (
            "init",
            join,
            "backup create /root/x",
            "restore /root/prod.backup",
            "token create",
            "status",
        ):
            refused = spare.run(*command, *line.split(), check=False)
            assert refused.code == 7 and "restore drill" in refused.err, (line, refused)
        drilling.damage_secret(spare, "default/db")
        spare.run("kill", "-KILL", spare.run("pidof", "kube-apiserver").out.strip())
        done = spare.run(*drill, check=False)
        print(done.err, done.out)
        assert done.code == 1 and "cannot be decrypted: default/db" in done.err
        spare.run("kubeboot", "reset", "--yes")
    assert difference(before, snapshot(spare)) == []


def test_up_and_down_for_a_restored_copy_leave_the_original_alone(lab: Lab, place: Path) -> None:
    original, spare, before = lab["cp-1"], lab["cp-3"], restoring.web_servers(lab["worker-1"])
    inventory, user = (
        write_inventory(lab, place / "spare.json", "cp-3"),
        {"KUBECONFIG": f"{place}/kubeconfig"},
    )
    spare.put("/root/prod.backup", (place / "prod.backup").read_bytes())
    restore = ("restore", "/root/prod.backup", "--ignore-preflight-errors=FormerControlPlane")
    kubeboot(lab, "kubeconfig", "--merge", inventory=place / "old.json", **user)
    with drilling.losing_no_request(original):
        print(spare.run("env", *map("=".join, PASSPHRASE.items()), "kubeboot", *restore).err)
        assert (
            "restored copy" in kubeboot(lab, "kubeconfig", "--merge", inventory=inventory, code=4, **user).err
        )
        print(kubeboot(lab, "up", "--yes", inventory=inventory).err)
        print(drilling.down_from(lab, "cp-3", place).err)
    spare.run("test", "!", "-e", "/var/lib/kubeboot")
    kubeboot(lab, "plan", inventory=place / "old.json")
    restoring.check_cluster(original, "cp-1", "worker-1")
    assert restoring.web_servers(lab["worker-1"]) == before


def test_a_new_control_plane_takes_over_while_pods_keep_running(lab: Lab, place: Path) -> None:
    """`pytest -s` shows the time, which should be at most 60 s on an idle computer."""
    inventory, before = place / "new.json", restoring.web_servers(lab["worker-1"])
    destroy(lab, "cp-1")
    preview = kubeboot(lab, "restore", f"{place}/prod.backup", "--dry-run", inventory=inventory, **PASSPHRASE)
    assert "Delete Node cp-1" in preview.out + preview.err
    lab["cp-2"].run("test", "!", "-e", "/var/lib/kubeboot")
    print(kubeboot(lab, "restore", f"{place}/prod.backup", inventory=inventory, **PASSPHRASE).err)
    kubeboot(lab, "plan", inventory=inventory)
    restoring.check_cluster(lab["cp-2"], "cp-2", "worker-1")
    await_health(lab["cp-2"], lab["worker-1"])
    assert restoring.web_servers(lab["worker-1"]) == before


def test_a_scheduled_backup_after_a_key_rotation_restores_one_machine(lab: Lab, place: Path) -> None:
    """The new machine takes the name of the lost one, and the first run is killed."""
    old, new, before = lab["cp-2"], lab["cp-3"], restoring.web_servers(lab["worker-1"])
    restoring.install_age(place, old, new)
    config, identity = restoring.write_keys(place)
    kubeboot(lab, "up", "--config", str(config), inventory=place / "new.json")
    kubeboot(lab, "certs", "rotate-ca", "encryption", inventory=place / "new.json")
    kubectl(old, "label", "node", "cp-2", "example.org/rack=7")
    new.put("/root/prod.backup", restoring.scheduled_backup(old))
    new.put("/root/key.txt", identity.read_bytes())
    destroy(lab, "cp-2")
    restore = ("kubeboot", "restore", "/root/prod.backup", "--identity=/root/key.txt", "--node-name=cp-2")
    assert new.run("env", "KUBEBOOT_FAIL=restore/data:after-3:kill", *restore, check=False).code not in range(
        8
    )
    done = new.run(*restore)
    print(done.err)
    assert "were not reconnected: worker-1" in done.err
    lab["worker-1"].run(*new.run("kubeboot", "token", "create", "--print-join-command").out.split())
    restoring.check_cluster(new, "cp-2", "worker-1")
    assert "cp-2" in kubectl(new, "get", "nodes", "-l", "example.org/rack=7")
    await_health(new, lab["worker-1"])
    assert restoring.web_servers(lab["worker-1"]) == before
    assert "complete backup" in new.run("kubeboot", "backup", "create", "/root/next.backup").out
