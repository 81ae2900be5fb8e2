"""An operator relies on the scheduled snapshots of a single control plane, without an inventory.

The snapshots are uploaded to S3, and restored after a join and after a key rotation. They then become
encrypted backups, from which the spare machine cp-2 replaces the control plane.
"""

from __future__ import annotations

from pathlib import Path

import pyrage
import pytest

from kubeboot.components.etcd import snapshots
from tests.e2e.support import restoring
from tests.e2e.support.harness import Lab, Machine, await_health, eventually, ill
from tests.e2e.support.kube import configmaps, get, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.scheduled_snapshots import BUCKET, CREDENTIALS, init, saved, start_s3
from tests.fakes import s3

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=2, workers=1)]


def test_the_timer_creates_and_uploads_snapshots(lab: Lab, cp: Machine, place: Path) -> None:
    init(cp, schedule="* * * * *", keep=3, s3=start_s3(cp))
    kubectl(cp, "create", "configmap", "kept")
    restoring.install_age(place, cp, lab["cp-2"])
    eventually("two snapshots", 400, lambda: len(saved(cp)) >= 2, every=5)
    cp.run("systemctl", "stop", snapshots.TIMER)
    state = ("systemctl", "is-active", snapshots.SERVICE)
    eventually("the last upload", 120, lambda: cp.run(*state, check=False).out == "inactive\n")
    assert saved(cp)[0]["revision"] > 100
    for snapshot in saved(cp):
        cp.run("cmp", snapshot["path"], f"{BUCKET}/etcd_cp-1_{snapshot['name']}")
        assert cp.run("stat", "-c", "%a %U", snapshot["path"]).out == "600 root\n"
    log = cp.run("journalctl", "--unit", snapshots.SERVICE).out
    assert "uploaded" in log and s3.KEY not in log and s3.SECRET not in log


def test_a_new_schedule_is_applied(cp: Machine) -> None:
    init(cp, schedule="@yearly")
    assert "*-01-01" in cp.run("systemctl", "show", "-p", "TimersCalendar", snapshots.TIMER).out
    assert ill(cp) == []


def test_a_rejected_upload_is_reported_until_an_upload_succeeds(cp: Machine) -> None:
    cp.put(CREDENTIALS, s3.CREDENTIALS.replace(s3.KEY, "OTHER").encode())
    done = cp.run("kubeboot", "etcd", "snapshot", "save", check=False)
    assert done.code == 1 and "403 InvalidAccessKeyId" in done.err and "is saved" in done.err
    assert "[ERROR EtcdSnapshot]" in "\n".join(ill(cp))
    assert "InvalidAccessKeyId" in cp.run("kubeboot", "status", check=False).out
    cp.put(CREDENTIALS, s3.CREDENTIALS.encode())
    cp.run("kubeboot", "etcd", "snapshot", "save")
    assert ill(cp) == []
    assert len(cp.run("ls", "-A", "/var/lib/etcd-snapshots").out.split()) == 3


def test_a_restore_of_the_latest_snapshot_keeps_a_node_that_joined_later(lab: Lab, cp: Machine) -> None:
    """A kubelet registers only at startup, and its pods have addresses from its Node's pod CIDR."""
    kubectl(cp, "delete", "configmap", "kept")
    kubectl(cp, "create", "configmap", "later")
    lab["worker-1"].run(*join_command(cp))
    query = ("get", "node", "worker-1", "-o", "jsonpath={.metadata.uid} {.spec.podCIDR}")
    before = kubectl(cp, *query)
    cp.run("kubeboot", "etcd", "snapshot", "restore", "latest", "--yes")
    assert "configmap/kept" in configmaps(cp) and "configmap/later" not in configmaps(cp)
    assert kubectl(cp, *query) == before
    restoring.add_workloads(cp, "worker-1")
    cp.run("kubeboot", "etcd", "snapshot", "save")
    await_health(cp)


def test_restored_secrets_are_readable_after_a_key_rotation(lab: Lab, cp: Machine) -> None:
    """Backups are configured before the rotation, so that the last stage shows that they get the new key."""
    identity = pyrage.x25519.Identity.generate()
    lab["cp-2"].put("/root/key.txt", f"{identity}\n".encode())
    init(cp, s3=None, recipients=[str(identity.to_public())], command='cp "$1" /root/copied')
    cp.run("kubeboot", "etcd", "snapshot", "save", "/root/before.db")
    cp.run("kubeboot", "certs", "rotate-ca", "encryption")
    kubectl(cp, "delete", "secret", "db")
    cp.run("kubeboot", "etcd", "snapshot", "restore", "/root/before.db", "--yes")
    assert get(cp, "secret", "db")["data"] == {"password": "MQ=="}


def test_reset_keeps_the_snapshots_and_prints_their_location(cp: Machine) -> None:
    kubectl(cp, "label", "node/cp-1", "secret/db", "example.org/rack=7")
    cp.run("kubeboot", "etcd", "snapshot", "save")
    assert "etcd snapshots remain in /var/lib/etcd-snapshots (3)" in cp.run("kubeboot", "reset", "--yes").err
    kept = cp.run("ls", "-A", "/var/lib/etcd-snapshots").out.split()
    assert sorted(Path(name).suffix for name in kept) == [".backup", ".db", ".db", ".db"]
    directories = ("/etc/systemd", "/usr/local/lib", "/var/lib/systemd", "/run")
    assert cp.run("find", *directories, "-name", "*etcd-snapshot*").out == ""


def test_the_scheduled_backup_restores_the_cluster_on_one_machine(lab: Lab, cp: Machine) -> None:
    """The new machine takes the name of the former one, and the first run is killed."""
    new, worker = lab["cp-2"], lab["worker-1"]
    before = restoring.web_servers(worker)
    new.put("/root/prod.backup", restoring.download(cp, "/root/copied"))
    restore = ("kubeboot", "restore", "/root/prod.backup", "--identity=/root/key.txt", "--node-name=cp-1")
    killed = new.run("env", "KUBEBOOT_FAIL=restore/data:after-3:kill", *restore, check=False)
    assert killed.code not in range(8), killed
    assert "were not reconnected: worker-1" in new.run(*restore).err
    worker.run(*join_command(new))
    restoring.check_cluster(new, "cp-1", "worker-1")
    assert "cp-1" in kubectl(new, "get", "nodes", "-l", "example.org/rack=7")
    await_health(new, worker)
    assert restoring.web_servers(worker) == before
    assert "complete backup" in new.run("kubeboot", "backup", "create", "/root/next.backup").out
