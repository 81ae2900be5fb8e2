"""An operator schedules snapshots and backups of one control plane, tests them, and later needs them.

The snapshots are uploaded to S3, and one is restored. The spare machine cp-2 runs two drills, which must not
affect the original, and then replaces the control plane. When it is lost too, three machines take over.
"""

from __future__ import annotations

import json
import re
import signal
from pathlib import Path

import pyrage
import pytest

from kubeboot.components.etcd import defragmentation, snapshots
from tests.e2e.support import drilling, restoring
from tests.e2e.support.drilling import DRILL_KUBECTL
from tests.e2e.support.etcd import etcdctl, fill_command
from tests.e2e.support.harness import (
    Lab,
    Machine,
    await_health,
    difference,
    eventually,
    ill,
    members,
    snapshot,
)
from tests.e2e.support.kube import configmaps, get, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.restoring import PASSPHRASE, destroy, write_inventory
from tests.e2e.support.scheduled_snapshots import BUCKET, CREDENTIALS, init, saved, start_s3
from tests.e2e.support.workstation import kubeboot
from tests.fakes import s3

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=4, workers=1)]

ORIGINAL = {"cp-1": "control_plane", "worker-1": "worker"}
NEW = ("cp-3", "cp-1", "cp-4")


def test_the_timer_creates_and_uploads_snapshots(lab: Lab, cp: Machine, place: Path) -> None:
    identity = pyrage.x25519.Identity.generate()
    (place / "key.txt").write_text(f"{identity}\n")
    restoring.install_age(place, *(lab[name] for name in ("cp-2", *NEW)))
    cp.host.write(CREDENTIALS, s3.CREDENTIALS.encode(), 0o600)
    init(cp, schedule="* * * * *", keep=3, s3=start_s3(cp), recipients=[str(identity.to_public())])
    eventually("two snapshots", 400, lambda: len(saved(cp)) >= 2, every=5)
    cp.run("systemctl", "stop", snapshots.TIMER)
    state = ("systemctl", "is-active", snapshots.SERVICE)
    eventually("the last upload", 120, lambda: cp.run(*state, check=False).out == "inactive\n")
    assert saved(cp)[0]["revision"] > 100
    for file in saved(cp):
        backup = Path(file["path"]).with_suffix(".backup")
        cp.run("cmp", str(backup), f"{BUCKET}/etcd_cp-1_{backup.name}")
        assert cp.run("stat", "-c", "%a %U", file["path"]).out == "600 root\n"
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
    assert len(cp.run("ls", "-A", "/var/lib/etcd-snapshots").out.split()) == 6  # each with its backup


def test_the_latest_snapshot_is_restored_after_a_key_rotation_and_a_join(
    lab: Lab, cp: Machine, place: Path
) -> None:
    """The new Node must stay, because a kubelet registers only at startup, and its pods use the pod CIDR.

    Backups are configured before the rotation, so that a later stage shows that they get the new key.
    """
    init(cp, s3=None, command='cp "$1" /root/copied')
    kubectl(cp, "create", "secret", "generic", "kept", "--from-literal=password=1")
    cp.run("kubeboot", "token", "create", "leaked.0123456789abcdef", "--ttl", "0")
    kubectl(cp, "create", "rolebinding", "eve", "--clusterrole=view", "--user=eve")
    cp.run("kubeboot", "etcd", "snapshot", "save")
    cp.run("kubeboot", "token", "delete", "leaked")
    kubectl(cp, "delete", "rolebinding", "eve")
    cp.run("kubeboot", "certs", "rotate-ca", "encryption")
    kubectl(cp, "delete", "secret", "kept")
    kubectl(cp, "create", "configmap", "later")
    lab["worker-1"].run(*join_command(cp))
    query = ("get", "node", "worker-1", "-o", "jsonpath={.metadata.uid} {.spec.podCIDR}")
    before = kubectl(cp, *query)
    warnings = cp.run("kubeboot", "etcd", "snapshot", "restore", "latest", "--yes").err
    assert "`kubeboot certs rotate-ca encryption`" in warnings
    assert "leaked" not in cp.run("kubeboot", "token", "list").out
    assert "`kubectl -n default delete rolebindings/eve`" in warnings
    assert get(cp, "secret", "kept")["data"] == {"password": "MQ=="}
    assert "configmap/later" not in configmaps(cp)
    assert kubectl(cp, *query) == before
    restoring.add_workloads(cp, "worker-1")


def test_the_backup_describes_its_cluster(lab: Lab, place: Path) -> None:
    inventory, file = write_inventory(lab, place / "old.json", *ORIGINAL), f"{place}/prod.backup"
    kubeboot(lab, "up", inventory=inventory)
    kubeboot(lab, "backup", "create", file, inventory=inventory, **PASSPHRASE)
    shown = json.loads(kubeboot(lab, "backup", "show", file, "-o", "json", inventory=None, **PASSPHRASE).out)
    expected = [{"name": name, "role": role, "address": lab[name].address} for name, role in ORIGINAL.items()]
    assert shown["nodes"] == shown["inventory"] == expected


def test_restore_is_refused_while_the_original_control_plane_is_running(lab: Lab, place: Path) -> None:
    inventory = write_inventory(lab, place / "new.json", "cp-3", "worker-1")
    done = kubeboot(lab, "restore", f"{place}/prod.backup", inventory=inventory, code=1, **PASSPHRASE)
    assert "FormerControlPlane" in done.err
    lab["cp-3"].run("test", "!", "-e", "/var/lib/kubeboot")


def test_a_drill_reads_everything_and_contacts_nothing(lab: Lab, place: Path) -> None:
    original, spare, file = lab["cp-1"], lab["cp-2"], f"{place}/extended.backup"
    inventory, before = write_inventory(lab, place / "spare.json", "cp-2"), snapshot(spare)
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
        refused = drilling.down_from(lab, "cp-2", place, code=7)
        assert "restore drill" in refused.err
        kubeboot(lab, "down", "--yes", inventory=inventory)
    assert difference(before, snapshot(spare)) == []


def test_a_local_drill_resumes_names_a_damaged_secret_and_is_reset(lab: Lab, place: Path) -> None:
    spare, command = lab["cp-2"], ("env", *map("=".join, PASSPHRASE.items()), "kubeboot")
    spare.put("/root/prod.backup", (place / "prod.backup").read_bytes())
    drill, before = (*command, "restore", "/root/prod.backup", "--drill"), snapshot(spare)
    join = lab["cp-1"].run("kubeboot", "token", "create", "--print-join-command").out.split("kubeboot ")[-1]
    with drilling.losing_no_request(lab["cp-1"]), drilling.sending_nothing(spare):
        assert "restore/data" in spare.run(*drill, "--dry-run").out
        killed = spare.run("env", "KUBEBOOT_FAIL=restore/data:after-3:kill", *drill, check=False)
        assert killed.code not in range(8)
        assert "the drill passed in" in spare.run(*drill).out
        assert "kubernetes-drill" in spare.run("kubeboot", "kubeconfig").out
        for line in ("init", join, "backup create x", "restore /root/prod.backup", "token create", "status"):
            refused = spare.run(*command, *line.split(), check=False)
            assert refused.code == 7 and "restore drill" in refused.err, (line, refused)
        drilling.damage_secret(spare, "default/db")
        spare.run("kill", "-KILL", spare.run("pidof", "kube-apiserver").out.strip())
        done = spare.run(*drill, check=False)
        assert done.code == 1 and "cannot be decrypted: default/db" in done.err
        spare.run("kubeboot", "reset", "--yes")
    assert difference(before, snapshot(spare)) == []


def test_reset_keeps_the_snapshots_and_prints_their_location(cp: Machine) -> None:
    kubectl(cp, "label", "node/cp-1", "example.org/rack=7")
    cp.run("kubeboot", "etcd", "snapshot", "save")
    await_health(cp)
    assert "etcd snapshots remain in /var/lib/etcd-snapshots (3)" in cp.run("kubeboot", "reset", "--yes").err
    kept = cp.run("ls", "-A", "/var/lib/etcd-snapshots").out.split()
    assert sorted(Path(name).suffix for name in kept) == [".backup"] * 3 + [".db"] * 3
    directories = ("/etc/systemd", "/usr/local/lib", "/var/lib/systemd", "/run")
    assert cp.run("find", *directories, "-name", "*etcd-snapshot*").out == ""


def test_the_scheduled_backup_restores_the_cluster_on_one_machine(lab: Lab, cp: Machine, place: Path) -> None:
    """The new machine takes the name of the former one, and the first run is killed."""
    new, worker = lab["cp-2"], lab["worker-1"]
    before = restoring.web_servers(worker)
    new.put("/root/prod.backup", restoring.download(cp, "/root/copied"))
    new.put("/root/key.txt", (place / "key.txt").read_bytes())
    restore = ("kubeboot", "restore", "/root/prod.backup", "--identity=/root/key.txt", "--node-name=cp-1")
    killed = new.run("env", "KUBEBOOT_FAIL=restore/data:after-3:kill", *restore, check=False)
    assert killed.code not in range(8), killed
    assert "were not reconnected: worker-1" in new.run(*restore).err
    assert "bootstrap-token-" not in kubectl(new, "-n", "kube-system", "get", "secrets")
    worker.run(*join_command(new))
    restoring.check_cluster(new, "cp-1", "worker-1")
    assert "cp-1" in kubectl(new, "get", "nodes", "-l", "example.org/rack=7")
    await_health(new, worker)
    assert restoring.web_servers(worker) == before
    assert "complete backup" in new.run("kubeboot", "backup", "create", "/root/next.backup").out
    (place / "next.backup").write_bytes(restoring.download(new, "/root/next.backup"))


def test_three_control_planes_take_over_while_pods_keep_running(lab: Lab, place: Path) -> None:
    """A joining machine has the name of the lost Node. The first run is killed during the joins."""
    first, worker = lab[NEW[0]], lab["worker-1"]
    restore = ("restore", f"{place}/next.backup", f"--identity={place}/key.txt")
    before = restoring.web_servers(worker)
    destroy(lab, "cp-2")
    preview = kubeboot(lab, *restore, "--dry-run", inventory=place / "new.json")
    assert "Delete Node cp-1" in preview.out + preview.err
    first.run("test", "!", "-e", "/var/lib/kubeboot")
    inventory = write_inventory(lab, place / "three.json", *NEW, "worker-1")
    kill = {"KUBEBOOT_FAIL": "etcd/promoted:journal:kill"}
    kubeboot(lab, *restore, inventory=inventory, code=-signal.SIGKILL, **kill)
    kubeboot(lab, *restore, inventory=inventory)
    kubeboot(lab, "plan", inventory=inventory)
    assert members(first) == dict.fromkeys(NEW, True)
    restoring.check_cluster(first, *sorted(NEW), "worker-1")
    await_health(first, worker)
    assert restoring.web_servers(worker) == before


def test_the_leaders_machine_defragments_all_members_and_the_leader_last(lab: Lab) -> None:
    first = lab["cp-4"]

    def statuses() -> list[dict[str, int]]:
        return [each["Status"] for each in etcdctl(first, "endpoint status --cluster")]

    for name in NEW:
        lab[name].run("systemctl", "stop", defragmentation.TIMER)
    first.run(*fill_command(first.address, 110))
    revision = etcdctl(first, "del --prefix /filler/")["header"]["revision"]
    etcdctl(first, f"compact --physical {revision} >/dev/null && echo null")
    eventually("the space is free", 60, lambda: all(each["dbSizeInUse"] < 10 << 20 for each in statuses()))
    orders = {}
    for machine in (lab[name] for name in NEW):
        machine.run("systemctl", "start", defragmentation.SERVICE)
        log = machine.run("journalctl", "--unit", defragmentation.SERVICE).out
        orders[machine.name] = re.findall(r"defragmented https://([\d.]+)", log)
    (order,) = filter(None, orders.values())
    assert len({*order}) == 3 and order[-1] == "127.0.0.1"
    assert all(each["dbSize"] < 20 << 20 for each in statuses())
