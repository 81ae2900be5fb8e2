"""etcd on real machines: snapshots, corrupted data, restores, permanent quorum loss and a power outage."""

from __future__ import annotations

import json
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.e2e.support.harness import Lab, Machine, eventually, members
from tests.e2e.support.kube import configmaps, kubectl

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=5)]

COLD = 90.0
"""Maximum seconds from the last boot until every Node is Ready and DNS responds."""
FILE = "/root/etcd.db"
MANUAL = Path(__file__).parents[2] / "docs" / "backup.md"
PLACE = "recover/alone:after-1"
"""The failure injection point just after the manifest with --force-new-cluster is written."""
RESOLVE = (
    "import socket; s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.settimeout(1);"
    r"q = b'\0\7\1\0\0\1\0\0\0\0\0\0\nkubernetes\7default\3svc\7cluster\5local\0\0\1\0\1';"
    "s.sendto(q, ('10.96.0.10', 53));"
    r"assert s.recv(512)[3] & 15 == 0"
)


@pytest.fixture(scope="module")
def cp(lab: Lab) -> Machine:
    """Create a cluster of three control planes and return the first one."""
    first = lab["cp-1"]
    command = first.run("kubeboot", "init", "--upload-certs").out.splitlines()[1].split()
    together(lab, ("cp-2", "cp-3"), *command)
    return first


def together(lab: Lab, names: tuple[str, ...], *command: str) -> None:
    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(lambda name: lab[name].run(*command), names))


def joining(cp: Machine) -> tuple[str, ...]:
    key = cp.run("kubeboot", "certs", "upload").out
    argv = ("kubeboot", "token", "create", "--print-join-command", "--certificate-key-file", "-")
    return tuple(cp.run(*argv, stdin=key.encode()).out.split())


def status(machine: Machine) -> dict[str, object]:
    found: dict[str, object] = json.loads(
        machine.run("kubeboot", "etcd", "status", "-o", "json", check=False).out
    )
    return found


def power(lab: Lab, what: str, *names: str) -> None:
    machines = [f"kubeboot-{lab.name}-{name}" for name in names]
    subprocess.run(("docker", what, *machines), check=True, stdout=subprocess.DEVNULL)


def test_status_reports_how_many_members_etcd_can_lose(cp: Machine) -> None:
    found = status(cp)
    assert (found["healthy"], found["voters"], found["survivesLossOf"]) == (True, 3, 1)
    shown = cp.run("kubeboot", "etcd", "status").out
    assert "survives the loss of 1 more member" in shown and "leader" in shown


def test_a_full_disk_leaves_no_partial_snapshot(cp: Machine) -> None:
    cp.run("mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", "/mnt")
    done = cp.run("kubeboot", "etcd", "snapshot", "save", "/mnt/etcd.db", check=False)
    assert done.code == 1 and "no space left" in done.err and "KB_DISK" in done.err, done.err
    assert cp.run("ls", "-A", "/mnt").out == ""
    cp.run("umount", "/mnt")


def test_a_restore_recovers_saved_data_and_discards_later_changes(lab: Lab, cp: Machine) -> None:
    kubectl(cp, "create", "configmap", "kept")
    saved = json.loads(lab["cp-2"].run("kubeboot", "etcd", "snapshot", "save", FILE, "-o", "json").out)
    assert sorted(saved["members"]) == ["cp-1", "cp-2", "cp-3"] and saved["revision"] > 100
    assert lab["cp-2"].run("kubeboot", "etcd", "snapshot", "save", FILE, check=False).code == 2
    assert lab["cp-2"].run("stat", "-c", "%a", FILE).out == "600\n"
    data = subprocess.run(
        ("docker", "exec", f"kubeboot-{lab.name}-cp-2", "cat", FILE), check=True, capture_output=True
    )
    cp.run("sh", "-c", f"cat >{FILE}", stdin=data.stdout)
    kubectl(cp, "delete", "configmap", "kept")
    kubectl(cp, "create", "configmap", "later")
    began = time.monotonic()
    done = cp.run("kubeboot", "etcd", "snapshot", "restore", FILE, "--yes")
    print(f"restored in {time.monotonic() - began:.1f} s")
    assert "configmap/kept" in configmaps(cp) and "configmap/later" not in configmaps(cp)
    assert members(cp) == {"cp-1": True}
    assert "cp-2" in done.err and "before-restore-" in done.err
    eventually("a Deployment changes", 60, lambda: scaled(cp, 3))
    assert "cp-1" in cp.run("kubeboot", "etcd", "snapshot", "status", FILE).out


def scaled(cp: Machine, replicas: int) -> bool:
    """Scale CoreDNS and return whether the controllers, whose watches predate the restore, reacted."""
    kubectl(cp, "-n", "kube-system", "scale", "deployment/coredns", f"--replicas={replicas}")
    shown = kubectl(cp, "-n", "kube-system", "get", "deployment/coredns", "-o", "jsonpath={.status.replicas}")
    return shown == str(replicas)


def test_a_restore_replaces_corrupted_data(lab: Lab, cp: Machine) -> None:
    together(lab, ("cp-2", "cp-3"), "kubeboot", "reset", "--yes")
    kubectl(cp, "create", "configmap", "later")
    cp.run("sh", "-c", "head -c 100000 /dev/zero >/var/lib/etcd/member/snap/db; pkill -x etcd")
    eventually("etcd is down", 60, lambda: cp.run("kubeboot", "etcd", "status", check=False).code == 5)
    cp.run("kubeboot", "etcd", "snapshot", "restore", FILE, "--yes")
    assert "configmap/kept" in configmaps(cp) and "configmap/later" not in configmaps(cp)


def test_the_other_control_planes_join_again(lab: Lab, cp: Machine) -> None:
    together(lab, ("cp-2", "cp-3"), *joining(cp))
    assert members(lab["cp-3"]) == dict.fromkeys(("cp-1", "cp-2", "cp-3"), True)
    done = cp.run("kubeboot", "etcd", "recover", "--yes", check=False)
    assert done.code == 7 and "KB_ETCD_HAS_QUORUM" in done.err


def test_recover_turns_the_last_of_three_members_into_a_single_member_cluster(lab: Lab, cp: Machine) -> None:
    kubectl(cp, "create", "configmap", "survives")
    power(lab, "kill", "cp-2", "cp-3")
    eventually("the quorum is lost", 30, lambda: status(cp)["hasQuorum"] is False)
    assert cp.run("kubeboot", "etcd", "status", check=False).code == 1
    cp.run("kubeboot", "etcd", "snapshot", "save", "/root/alone.db")
    killed = cp.run(
        "sh", "-c", f"KUBEBOOT_FAIL={PLACE}:kill kubeboot etcd recover --yes; exit $?", check=False
    )
    assert killed.code == 137, killed.err
    began = time.monotonic()
    done = cp.run("kubeboot", "etcd", "recover", "--yes")
    print(f"recovered in {time.monotonic() - began:.1f} s")
    assert members(cp) == {"cp-1": True}
    assert "configmap/survives" in configmaps(cp)
    assert "node remove cp-2" in done.err and "before-recover-" in done.err
    running = cp.run("sh", "-c", "cat /proc/[0-9]*/cmdline | tr '\\0' ' '").out
    assert "--data-dir=/var/lib/etcd" in running and "--force-new-cluster" not in running


def test_a_restore_after_the_recovery_raises_the_revision(cp: Machine) -> None:
    """docs/backup.md recommends this procedure for a member that had fallen behind."""
    began = time.time()
    cp.run("kubeboot", "etcd", "snapshot", "save", "/var/tmp/recovered.db")
    cp.run("kubeboot", "etcd", "snapshot", "restore", "/var/tmp/recovered.db", "--yes")
    listed = json.loads(kubectl(cp, "get", "--raw", "/api/v1/namespaces"))
    assert int(listed["metadata"]["resourceVersion"]) > began * 1_000_000
    assert "configmap/survives" in configmaps(cp)


def test_new_control_planes_replace_the_lost_ones(lab: Lab, cp: Machine) -> None:
    for name in ("cp-2", "cp-3"):
        cp.run("kubeboot", "node", "remove", name, "--force")
    together(lab, ("cp-4", "cp-5"), *joining(cp))
    assert (status(cp)["survivesLossOf"], status(cp)["healthy"]) == (1, True)


def test_a_lost_machine_that_boots_again_does_not_rejoin_etcd(lab: Lab, cp: Machine) -> None:
    power(lab, "start", "cp-2")
    time.sleep(20)
    assert members(cp) == dict.fromkeys(("cp-1", "cp-4", "cp-5"), True)
    power(lab, "kill", "cp-2")


@pytest.mark.parametrize("order", [("cp-5", "cp-4", "cp-1")])
def test_the_cluster_recovers_automatically_after_a_power_outage(
    lab: Lab, cp: Machine, order: tuple[str, ...]
) -> None:
    power(lab, "kill", *order)
    boots = {}
    for name in order:
        boots[name] = time.time()
        power(lab, "start", name)
    last = time.monotonic()
    eventually("every Node is Ready", COLD, lambda: all_ready(lab, boots))
    print(f"Ready {time.monotonic() - last:.1f} s after the last boot")
    eventually("DNS answers", COLD, lambda: answers(lab, "cp-4"))
    took = time.monotonic() - last
    print(f"DNS answers {took:.1f} s after the last boot")
    assert took <= COLD


def inside(lab: Lab, name: str, *argv: str, timeout: float = 20) -> subprocess.CompletedProcess[str]:
    """Run a command with `docker exec`, because the SSH connection was lost when the machine was killed."""
    machine = ("docker", "exec", "--workdir", "/root", f"kubeboot-{lab.name}-{name}")
    return subprocess.run((*machine, *argv), capture_output=True, text=True, timeout=timeout)


def all_ready(lab: Lab, boots: dict[str, float]) -> bool:
    """Return whether each Node is Ready and has renewed its Lease since it booted.

    The Ready condition alone is not enough, because etcd still has the status from before the boot.
    """
    admin = ("kubectl", "--kubeconfig", "/etc/kubernetes/admin.conf", "--request-timeout=3s")
    done = inside(lab, "cp-4", *admin, "get", "nodes,leases", "-A", "-o", "json")
    if done.returncode:
        return False
    items = json.loads(done.stdout)["items"]
    ready = {
        item["metadata"]["name"]
        for item in items
        if item["kind"] == "Node"
        and any(c["type"] == "Ready" and c["status"] == "True" for c in item["status"]["conditions"])
    }
    renewed = {
        item["metadata"]["name"]: item["spec"]["renewTime"]
        for item in items
        if item["kind"] == "Lease" and item["metadata"]["namespace"] == "kube-node-lease"
    }
    since = {name: time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(at)) for name, at in boots.items()}
    return all(name in ready and renewed.get(name, "") > at for name, at in since.items())


def answers(lab: Lab, name: str) -> bool:
    return inside(lab, name, "python3", "-c", RESOLVE).returncode == 0


def test_etcd_does_not_start_on_stale_data_and_recovers_once_its_disk_is_mounted(lab: Lab) -> None:
    """The member's data is moved to another disk, which is not mounted at the next boot."""
    manifest = "/etc/kubernetes/manifests/etcd.yaml"
    move = (
        f"mv {manifest} /root/ && while pgrep -x etcd; do sleep 1; done; mkdir /srv/disk && "
        "cp -a /var/lib/etcd/. /srv/disk/ && mount --bind /srv/disk /var/lib/etcd && "
        f"mv /root/etcd.yaml {manifest}"
    )
    assert inside(lab, "cp-5", "sh", "-c", move).returncode == 0
    eventually(
        "etcd runs on its new disk", 90, lambda: inside(lab, "cp-5", "pgrep", "-x", "etcd").returncode == 0
    )
    power(lab, "restart", "cp-5")
    eventually(
        "it is said",
        90,
        lambda: "is not mounted at /var/lib/etcd" in inside(lab, "cp-5", "kubeboot", "status").stdout,
    )
    assert inside(lab, "cp-5", "pgrep", "-x", "etcd").returncode == 1
    assert inside(lab, "cp-5", "mount", "--bind", "/srv/disk", "/var/lib/etcd").returncode == 0
    eventually("etcd is back by itself", 180, lambda: status(lab["cp-4"])["healthy"] is True)


def test_a_new_machine_restores_the_cluster_after_all_control_planes_are_lost(lab: Lab) -> None:
    """Run the commands in docs/backup.md exactly as they are written."""
    for command in ("kubeboot etcd snapshot save etcd.db --force", "tar -C /etc/kubernetes -cf pki.tar pki"):
        assert inside(lab, "cp-1", *command.split()).returncode == 0
    power(lab, "start", "cp-3")
    assert inside(lab, "cp-3", "kubeboot", "reset", "--force", "--yes", timeout=200).returncode == 0
    for file in ("etcd.db", "pki.tar"):
        names = [f"kubeboot-{lab.name}-{name}:/root" for name in ("cp-1", "cp-3")]
        data = subprocess.run(("docker", "cp", f"{names[0]}/{file}", "-"), check=True, capture_output=True)
        subprocess.run(("docker", "cp", "-", names[1]), input=data.stdout, check=True)
    power(lab, "kill", "cp-1", "cp-4", "cp-5")
    said = ""
    for command in re.findall(r"^ *new\$ (.+?)(?: +#.*)?$", MANUAL.read_text(), re.MULTILINE):
        done = inside(lab, "cp-3", "sh", "-c", command, timeout=400)
        assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
        said += done.stderr
    assert all(f"kubeboot node remove {name}" in said for name in ("cp-1", "cp-4", "cp-5"))
    for name in ("cp-4", "cp-5"):  # docs/backup.md removes only one node
        assert inside(lab, "cp-3", "kubeboot", "node", "remove", name, timeout=200).returncode == 0
    admin = ("kubectl", "--kubeconfig", "/etc/kubernetes/admin.conf", "get", "nodes,configmaps", "-o", "name")
    found = inside(lab, "cp-3", *admin).stdout.split()
    assert "configmap/survives" in found and [name for name in found if name.startswith("node/")] == [
        "node/cp-3"
    ]
    eventually("DNS answers", COLD, lambda: answers(lab, "cp-3"))
    examined = inside(lab, "cp-3", "kubeboot", "doctor", timeout=100).stdout
    assert "[ERROR" not in examined.replace("[ERROR Disk", ""), examined
