"""One control plane and one worker: the control plane is destroyed and restored on another machine."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.e2e import restoring
from tests.e2e.harness import Lab, await_health
from tests.e2e.restoring import PASSPHRASE, destroy, write_inventory
from tests.e2e.test_ha import kubectl
from tests.e2e.test_up import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=1)]


@pytest.fixture(scope="module")
def place(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a cluster on cp-1 and worker-1, and return a directory that contains its `prod.backup`."""
    directory = tmp_path_factory.mktemp("backup")
    inventory = write_inventory(lab, directory / "old.json", "cp-1", "worker-1")
    kubeboot(lab, "up", inventory=inventory)
    restoring.add_workloads(lab["cp-1"], "worker-1")
    kubeboot(lab, "backup", "create", f"{directory}/prod.backup", inventory=inventory, before=3, **PASSPHRASE)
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
    kubeboot(lab, "certs", "rotate-ca", "encryption", inventory=place / "new.json", before=3)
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
