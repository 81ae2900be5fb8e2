"""An operator repairs the etcd of three control planes after ever worse accidents.

`up` repairs deleted manifests and lost data, and never starts an empty or a dropped member. The cluster
survives a power outage and a missing disk. It then loses some objects, its quorum, its database,
its RBAC bindings, and finally all of its machines.
"""

from __future__ import annotations

import json
import re
import time
from pathlib import Path

import pytest

from kubeboot.base.paths import SUPER_ADMIN_CONF
from kubeboot.components.etcd import data, local_member
from kubeboot.kube.bootstrap import rbac, removed_nodes
from tests.e2e.support import etcd
from tests.e2e.support.etcd import status
from tests.e2e.support.harness import TOP, Lab, Machine, await_health, eventually, members
from tests.e2e.support.kube import configmaps, kubectl, ready
from tests.e2e.support.moving import Site
from tests.e2e.support.on_machine import init
from tests.e2e.support.power import boot
from tests.e2e.support.restoring import destroy, download
from tests.fakes.datacentre.store import derive_id

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=4)]

DATA = "/var/lib/etcd"
FILE = "/root/etcd.db"
OTHERS = ("cp-2", "cp-3")
POLICIES = ("get", "validatingadmissionpolicies")


@pytest.fixture(scope="module")
def site(lab: Lab, place: Path) -> Site:
    return Site(lab, place, absent={"cp-4"})


def test_status_reports_how_many_members_etcd_can_lose(lab: Lab, cp: Machine) -> None:
    etcd.together(lab, OTHERS, *init(cp)[1])
    found = status(cp)
    assert (found["healthy"], found["voters"], found["survivesLossOf"]) == (True, 3, 1)
    shown = cp.run("kubeboot", "etcd", "status").out
    assert "survives the loss of 1 more member" in shown and "leader" in shown


def test_up_repairs_one_control_plane_without_waiting_for_it(site: Site, cp: Machine) -> None:
    site.kubeboot("up")
    kubectl(cp, "create", "configmap", "orders")
    etcd.delete_manifests(site["cp-3"])
    assert "waiting up to" not in site.kubeboot("up").err
    assert status(cp)["survivesLossOf"] == 1


def test_up_begins_to_restore_a_quorum_within_half_a_minute(site: Site, cp: Machine) -> None:
    etcd.delete_manifests(site["cp-2"], site["cp-3"])
    for command in ("status", "doctor"):
        began, shown = time.monotonic(), site.kubeboot(command, code=1).out
        assert "etcd has no quorum" in shown and all(f"{name}: /etc/" in shown for name in OTHERS), shown
        print(f"{command} named the lost quorum after {time.monotonic() - began:.0f} s")
        assert time.monotonic() - began < 30
    began = int(site["cp-2"].run("date", "+%s").out)
    site.kubeboot("up")
    seconds = int(site["cp-2"].run("stat", "-c", "%Y", local_member.manifest_path("etcd")).out) - began
    print(f"etcd had its manifest again after {seconds} s")
    assert seconds < 30 and status(cp)["survivesLossOf"] == 1


def test_the_first_member_does_not_start_without_its_log(lab: Lab, cp: Machine) -> None:
    """First the log's directory is gone, and then only its files, which leaves the marker."""
    assert "initial-cluster-state" not in cp.run("cat", local_member.manifest_path("etcd")).out
    log, saved = f"{DATA}/member/wal", f"{DATA}/saved-wal"
    etcd.make_cold(lab, "cp-1")
    for damage in (f"mv {log} {saved}", f"mkdir {log}; cp {saved}/{data.MARKER}* {log}"):
        since = cp.run("date", "+@%s").out.strip()
        cp.run("sh", "-ec", f"{damage}; systemctl start kubelet")
        refusal = ("journalctl", "-u", "kubelet", "--since", since, "--grep", "etcd-data-marker.*type check")
        eventually("the kubelet's refusal", 120, lambda seen=refusal: cp.run(*seen, check=False).code == 0)
        assert cp.run("pidof", "etcd", check=False).out == ""
        cp.run("sh", "-ec", "systemctl stop kubelet; sleep 1")
    cp.run("sh", "-ec", f"rmdir {log}; mv {saved} {log}; systemctl enable --now kubelet")
    eventually("the member to return", 180, lambda: status(lab["cp-2"])["healthy"])


def test_a_member_that_has_started_empty_has_the_same_ids_and_is_not_believed(
    site: Site, cp: Machine
) -> None:
    """Version 1.3 left the marker beside the data. This also checks how the data centre derives the IDs."""
    before = local_member.read_ids(cp.host, DATA)
    member_id = derive_id(f"https://{cp.address}:2380etcd-cluster".encode())
    assert before == (str(member_id), str(derive_id(member_id.to_bytes(8, "big"))))
    etcd.make_cold(site.lab, "cp-1", *OTHERS)
    unseal = f"touch {DATA}/{data.MARKER}; ln -sfn {DATA}/{data.MARKER} {data.LINK}"
    cp.run("sh", "-ec", f"{unseal}; rm -r {DATA}/member; systemctl start kubelet")
    is_ready = ("curl", "-sf", "http://127.0.0.1:2381/readyz")
    eventually("an empty etcd", 180, lambda: cp.run(*is_ready, check=False).code == 0)
    assert local_member.read_ids(cp.host, DATA) == before
    refused = site.kubeboot("up", "--yes", code=7).err
    assert "KB_ETCD_DISPUTED" in refused and "reset" not in refused, refused
    assert "to keep cp-2, cp-3, run `sudo kubeboot etcd set-aside` on cp-1" in refused, refused
    cp.run("kubeboot", "etcd", "set-aside")
    site.kubeboot("up")
    assert "configmap/orders" in configmaps(cp) and status(cp)["survivesLossOf"] == 1


def test_up_copies_lost_data_from_the_stopped_majority(site: Site, cp: Machine) -> None:
    etcd.make_cold(site.lab, "cp-1", *OTHERS)
    cp.run("rm", "-r", f"{DATA}/member", "/etc/kubernetes/pki/sa.key", "/etc/kubernetes/pki/sa.pub")
    assert "KB_PKI" in cp.run("kubeboot", "init", check=False).err
    site.kubeboot("up")
    assert "configmap/orders" in configmaps(cp) and status(cp)["survivesLossOf"] == 1
    assert len({site[name].run("cat", "/etc/kubernetes/pki/sa.key").out for name in ("cp-1", *OTHERS)}) == 1


def test_up_leaves_the_members_that_a_restore_has_dropped_stopped(site: Site, cp: Machine) -> None:
    cp.run("kubeboot", "etcd", "snapshot", "save", "/root/orders.db")
    etcd.make_cold(site.lab, *OTHERS)
    cp.run("kubeboot", "etcd", "snapshot", "restore", "/root/orders.db", "--yes")
    etcd.delete_manifests(cp, names=("kube-apiserver",))
    refused = site.kubeboot("up", code=1).err
    assert "configmap/orders" in configmaps(cp) and members(cp) == {"cp-1": True}
    for name in OTHERS:
        assert site[name].run("pidof", "etcd", "kubelet", check=False).out == ""
        assert f"run `sudo kubeboot etcd set-aside` on {name}" in refused, refused
    etcd.together(site.lab, OTHERS, "kubeboot", "etcd", "set-aside")
    site.kubeboot("up")
    assert status(cp)["survivesLossOf"] == 1


def test_a_full_disk_leaves_no_partial_snapshot(cp: Machine) -> None:
    cp.run("mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", "/mnt")
    done = cp.run("kubeboot", "etcd", "snapshot", "save", "/mnt/etcd.db", check=False)
    assert done.code == 1 and "no space left" in done.err and "KB_DISK" in done.err, done.err
    assert cp.run("ls", "-A", "/mnt").out == ""
    cp.run("umount", "/mnt")


def test_the_cluster_returns_after_a_power_outage_without_a_member_whose_disk_is_missing(
    lab: Lab, cp: Machine
) -> None:
    moved, manifest = lab["cp-3"], "/etc/kubernetes/manifests/etcd.yaml"
    kubectl(cp, "create", "configmap", "kept")
    moved.run("mv", manifest, "/root")
    eventually("etcd to stop", 90, lambda: moved.run("pgrep", "-x", "etcd", check=False).code == 1)
    moved.run("cp", "-a", "/var/lib/etcd", "/srv/disk")
    moved.run("mount", "--bind", "/srv/disk", "/var/lib/etcd")
    moved.run("mv", "/root/etcd.yaml", manifest)
    eventually("etcd on its new disk", 120, lambda: status(cp)["healthy"])
    destroy(lab, "cp-1", *OTHERS)
    outage = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    boot(lab, "cp-3", "cp-2", "cp-1")
    etcd.await_dns(lab["cp-2"])
    etcd.await_configmap(cp, "kept")
    problem = "is not mounted at /var/lib/etcd"
    eventually("the diagnosis", 120, lambda: problem in moved.run("kubeboot", "status", check=False).out)
    assert moved.run("pgrep", "-x", "etcd", check=False).code == 1, "etcd runs on the stale data"

    moved.run("mount", "--bind", "/srv/disk", "/var/lib/etcd")
    eventually("the member to return by itself", 180, lambda: status(cp)["healthy"])
    eventually("Ready Nodes", 180, lambda: etcd.are_ready_since(cp, outage))


def test_a_restore_recovers_saved_data_and_discards_later_changes(lab: Lab, cp: Machine) -> None:
    other, save = lab["cp-2"], ("kubeboot", "etcd", "snapshot", "save", FILE)
    saved = json.loads(other.run(*save, "-o", "json").out)
    assert sorted(saved["members"]) == ["cp-1", *OTHERS] and saved["revision"] > 100
    assert other.run(*save, check=False).code == 2
    assert other.run("stat", "-c", "%a", FILE).out == "600\n"
    cp.put(FILE, download(other, FILE))
    assert "cp-1" in cp.run("kubeboot", "etcd", "snapshot", "status", FILE).out
    kubectl(cp, "delete", "configmap", "kept")
    kubectl(cp, "create", "configmap", "later")
    done = cp.run("kubeboot", "etcd", "snapshot", "restore", FILE, "--yes")
    assert "configmap/kept" in configmaps(cp) and "configmap/later" not in configmaps(cp)
    assert members(cp) == {"cp-1": True}
    assert "cp-2" in done.err and "before-restore-" in done.err
    etcd.await_controllers(cp)


def test_the_other_control_planes_join_again(lab: Lab, cp: Machine) -> None:
    etcd.together(lab, OTHERS, "kubeboot", "reset", "--yes")
    etcd.join_control_planes(lab, *OTHERS)
    assert members(lab["cp-3"]) == dict.fromkeys(("cp-1", "cp-2", "cp-3"), True)
    done = cp.run("kubeboot", "etcd", "recover", "--yes", check=False)
    assert done.code == 7 and "KB_ETCD_HAS_QUORUM" in done.err


def test_recover_continues_with_the_last_of_three_members(lab: Lab, cp: Machine) -> None:
    """The first run is killed just after it has written the manifest with --force-new-cluster."""
    kubectl(cp, "create", "configmap", "survives")
    destroy(lab, *OTHERS)
    eventually("the loss of quorum", 60, lambda: status(cp)["hasQuorum"] is False)
    assert cp.run("kubeboot", "etcd", "status", check=False).code == 1
    cp.run("kubeboot", "etcd", "snapshot", "save", "/root/alone.db")
    began = time.time()
    cp.run("sh", "-c", "KUBEBOOT_FAIL=recover/alone:after-1:kill kubeboot etcd recover --yes; [ $? = 137 ]")
    done = cp.run("kubeboot", "etcd", "recover", "--yes")
    assert members(cp) == {"cp-1": True} and "configmap/survives" in configmaps(cp)
    assert "node remove node/cp-2" in done.err and "before-recover-" in done.err
    running = cp.run("pgrep", "-ax", "etcd").out
    assert "--data-dir=/var/lib/etcd" in running and "--force-new-cluster" not in running
    etcd.require_raised_revision(cp, began)


def test_a_restore_replaces_corrupted_data_and_raises_the_revision(cp: Machine) -> None:
    began = time.time()
    cp.run("kubeboot", "etcd", "snapshot", "save", "/var/tmp/recovered.db")
    kubectl(cp, "create", "configmap", "later")
    cp.run(
        "sh",
        "-c",
        "pid=$(pidof etcd); head -c 100000 /dev/zero >/var/lib/etcd/member/snap/db; kill $pid || :",
    )
    eventually("etcd to stop", 90, lambda: cp.run("kubeboot", "etcd", "status", check=False).code == 5)
    cp.run("kubeboot", "etcd", "snapshot", "restore", "/var/tmp/recovered.db", "--yes")
    assert "configmap/survives" in configmaps(cp) and "configmap/later" not in configmaps(cp)
    etcd.require_raised_revision(cp, began)


def test_a_removed_machine_that_boots_again_does_not_rejoin_etcd(lab: Lab, cp: Machine) -> None:
    for name in OTHERS:
        cp.run("kubeboot", "node", "remove", name, "--force")
    assert f"{removed_nodes.PREFIX}cp-2" in kubectl(cp, *POLICIES)
    boot(lab, "cp-2")
    rejection = ("grep", "-r", "cluster ID mismatch", "/var/log/pods")
    eventually("its rejection", 120, lambda: lab["cp-2"].run(*rejection, check=False).out)
    assert members(cp) == {"cp-1": True}


def test_the_reset_machine_and_a_new_one_replace_the_lost_control_planes(lab: Lab, cp: Machine) -> None:
    lab["cp-2"].run("kubeboot", "reset", "--force", "--yes")
    etcd.join_control_planes(lab, "cp-2", "cp-4")
    assert {"survivesLossOf": 1, "healthy": True}.items() <= status(cp).items()
    assert f"{removed_nodes.PREFIX}cp-2" not in kubectl(cp, *POLICIES)


def test_init_on_a_joined_control_plane_restores_every_cluster_role_binding(lab: Lab, cp: Machine) -> None:
    joined, bindings = lab["cp-2"], ("get", "clusterrolebindings", "-o", "name")
    before = {name for name in kubectl(joined, *bindings).split() if removed_nodes.PREFIX not in name}
    cp.run(
        "kubectl", "--kubeconfig", SUPER_ADMIN_CONF, "delete", "clusterrolebindings", "--all", "--wait=false"
    )
    assert f"{rbac.ADMINISTRATORS} no longer binds" in joined.run("kubeboot", "init").err
    assert set(kubectl(joined, *bindings).split()) == before
    await_health(joined, seconds=180)
    for name in ("cp-1", "cp-4"):  # Their admin.conf has the revoked group.
        lab[name].run("kubeboot", "init")
    joined.run("test", "!", "-e", SUPER_ADMIN_CONF)


def test_the_manuals_commands_restore_the_cluster_after_all_machines_are_lost(lab: Lab, cp: Machine) -> None:
    new, lost = lab["cp-3"], ("cp-1", "cp-2", "cp-4")
    cp.run("kubeboot", "etcd", "snapshot", "save", FILE, "--force")
    cp.run("tar", "-C", "/etc/kubernetes", "-cf", "/root/pki.tar", "pki")
    boot(lab, "cp-3")
    new.run("kubeboot", "reset", "--force", "--yes")
    for path in (FILE, "/root/pki.tar"):
        new.put(path, download(cp, path))
    destroy(lab, *lost)
    commands = re.findall(r"^ *new\$ (.+)", (TOP / "docs/restore.md").read_text(), re.MULTILINE)
    printed = new.run("sh", "-ec", "\n".join(("cd /root", *commands))).err
    assert all(f"kubeboot node remove node/{name}" in printed for name in lost)
    for name in lost[1:]:  # the manual removes only cp-1
        new.run("kubeboot", "node", "remove", name)
    assert "configmap/survives" in configmaps(new) and list(ready(new)) == ["cp-3"]
    etcd.await_dns(new)
    await_health(new)
