"""An operator follows the advice of `up` for wrong files, while a writer records acknowledged writes.

A key is truncated, a control plane is rolled back, and members' data is damaged. A recovery is interrupted,
and after a second one, two clusters serve.
"""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from tests.e2e.support import etcd
from tests.e2e.support.acknowledged_writes import writing
from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.kube import kubectl
from tests.e2e.support.power import answers, boot, power
from tests.e2e.support.restoring import destroy
from tests.e2e.support.rotating import PKI, api_of
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=1)]

CONTROL_PLANES = ("cp-1", "cp-2", "cp-3")
OTHERS = CONTROL_PLANES[1:]
DISK = "/etc/kubernetes /var/lib/etcd /var/lib/kubeboot"
STOP = """
systemctl stop kubelet
pkill -9 -x kube-apiserver || true
pkill -x etcd || true
while pgrep -x etcd; do sleep 0.2; done
"""


def reboot(lab: Lab, machine: Machine) -> None:
    power(lab, machine, "kill")
    power(lab, machine, "start")
    eventually(f"{machine.name} answers", 120, lambda: answers(machine))


def repair(lab: Lab, key: str) -> None:
    """Require that `up` gives cp-1 this key, keeps the other one, and lets every server accept its tokens."""
    cp, wrong = lab["cp-1"], lab["cp-1"].run("cat", f"{PKI}/sa.key").out
    assert "sa.key on cp-1 is not valid" in kubeboot(lab, "status", code=1).out
    done = kubeboot(lab, "up")
    [copy] = set(re.findall(r"kept as (\S+sa\.key\.\w+)", done.out + done.err))
    assert (cp.run("cat", copy).out, cp.run("stat", "-c%a", copy).out) == (wrong, "600\n")
    assert {lab[name].run("cat", f"{PKI}/sa.key").out for name in CONTROL_PLANES} == {key}
    token = kubectl(cp, "--server", api_of(lab), "create", "token", "default").strip()
    for name in CONTROL_PLANES:
        url = f"https://{lab[name].address}:6443/apis"
        cp.run("curl", "-fsk", "-H", f"Authorization: Bearer {token}", url)
    await_health(cp, seconds=180)


def test_a_truncated_key_on_the_first_control_plane_is_repaired(lab: Lab, cp: Machine) -> None:
    kubeboot(lab, "up")
    key, planes = cp.run("cat", f"{PKI}/sa.key").out, [lab[name] for name in CONTROL_PLANES]
    with writing(*planes) as writer:
        writer.await_writes(cp)
        cp.run("truncate", "-s", str(len(key) // 2), f"{PKI}/sa.key")
        reboot(lab, cp)
        repair(lab, key)
        writer.await_writes(cp)
    writer.require_stored(*planes)


def test_a_control_plane_that_is_rolled_back_gets_the_current_key(lab: Lab, cp: Machine) -> None:
    retired, planes = cp.run("cat", f"{PKI}/sa.key").out, [lab[name] for name in CONTROL_PLANES]
    with writing(*planes) as writer:
        cp.run("sh", "-euc", f"{STOP} tar -cPf /root/disk.tar {DISK}; systemctl start kubelet")
        writer.await_writes(cp)
        await_health(cp, seconds=180)
        kubeboot(lab, "certs", "rotate-ca", "sa")
        key = cp.run("cat", f"{PKI}/sa.key").out
        cp.run("sh", "-euc", f"{STOP} find {DISK} -mindepth 1 -delete; tar -xPf /root/disk.tar")
        reboot(lab, cp)
        repair(lab, key)
        writer.await_writes(cp)
    assert key != retired
    writer.require_stored(*planes)


def follow(lab: Lab, hint: str) -> None:
    """Run the hint's commands to the letter, each on the machine that it names."""
    for line, name in re.findall(r"`(?:sudo )?kubeboot ([^`]+)`(?: on ([\w-]+))?", hint):
        lab[name].run("kubeboot", *line.split()) if name else kubeboot(lab, *line.split())


def last_document(lab: Lab, command: str, code: int) -> Any:
    return json.loads(kubeboot(lab, command, "-o", "json", code=code).out.splitlines()[-1])


def test_members_with_damaged_data_are_replaced_as_advised(lab: Lab, cp: Machine) -> None:
    """The first harm is an earlier copy of the data, on which raft panics; the second is a truncated file."""
    planes = [lab[name] for name in CONTROL_PLANES]
    follower = next(each for each in reversed(planes) if each.name != etcd.status(cp)["leader"])
    witness = next(each for each in planes if each is not follower)

    def while_stopped(script: str) -> None:
        stop = "systemctl stop kubelet; pkill -9 -x etcd || true; sleep 1; cd /var/lib/etcd"
        follower.run("sh", "-ec", f"{stop}; {script}; systemctl start kubelet")

    def count_copies() -> int:
        return len(follower.run("find", "/var/lib/etcd", "-path", "*/set-aside*/snap/db").out.split())

    def advised() -> str:
        findings = last_document(lab, "doctor", 1)["findings"]
        return next((each["hint"] for each in findings if each["name"] == "EtcdDamaged"), "")

    with writing(*planes) as writer:
        while_stopped("cp -a member earlier")
        writer.await_writes(follower)
        roll_back = (
            "rm -r member/snap member/wal/*.wal; mv earlier/snap member; mv earlier/wal/*.wal member/wal"
        )
        for script in (roll_back, "truncate -s 20000 member/snap/db"):
            copies = count_copies()
            while_stopped(script)
            writer.await_writes(witness)
            eventually("the finding", 180, advised, every=3)
            follow(lab, advised())
            assert count_copies() == copies + 1
            writer.await_writes(follower)
    writer.require_stored(*planes)
    assert etcd.status(cp)["survivesLossOf"] == 1


def test_an_interrupted_recovery_is_abandoned_when_its_majority_returns(lab: Lab, cp: Machine) -> None:
    """The recovery is killed while its forced member runs, which must not make the others exit."""
    planes = [lab[name] for name in CONTROL_PLANES]
    with writing(*planes) as writer:
        writer.await_writes(cp)
        destroy(lab, *OTHERS)
        eventually("the loss of quorum", 60, lambda: etcd.status(cp)["hasQuorum"] is False)
        killed = "KUBEBOOT_FAIL=recover/prepared:journal:kill kubeboot etcd recover --yes; [ $? = 137 ]"
        cp.run("sh", "-c", killed)
        assert "--force-new-cluster" in cp.run("pgrep", "-ax", "etcd").out
        boot(lab, *OTHERS)
        for name in OTHERS:
            writer.await_writes(lab[name], seconds=300)
        resumed = cp.run("kubeboot", "etcd", "recover", "--yes", check=False)
        assert resumed.code == 7 and "KB_ETCD_ANSWERS" in resumed.err, resumed.err
        refused = kubeboot(lab, "up", code=7).err
        (advice,) = re.findall(r"`sudo (kubeboot [^`]+)` on cp-1", refused)
        assert advice == "kubeboot etcd recover --undo", refused
        cp.run(*advice.split())
        kubeboot(lab, "up")
        writer.await_writes(cp)
    writer.require_stored(*planes)
    assert etcd.status(cp)["survivesLossOf"] == 1 and "before-" not in cp.run("ls", "/var/lib/etcd").out


def test_one_of_two_serving_clusters_is_kept_as_advised(lab: Lab, cp: Machine) -> None:
    others = [lab["cp-2"], lab["cp-3"]]
    for machine in others:
        power(lab, machine, "kill")
    cp.run("kubeboot", "etcd", "recover", "--yes")
    boot(lab, "cp-2", "cp-3")
    with writing(*others) as dropped:
        dropped.await_writes(others[0])
    with writing(cp) as writer:
        writer.await_writes(cp)
        for command in ("status", "doctor"):
            assert last_document(lab, command, 1)["findings"][0]["message"].startswith("two clusters serve")
        refused = last_document(lab, "up", 7)
        assert refused["message"].startswith("two clusters serve"), refused
        dropped.require_stored(*others)
        follow(lab, next(each for each in refused["hint"].split("to keep ") if each.startswith("cp-1, run")))
    writer.require_stored(cp, *others)
    for machine in others:
        machine.run("sh", "-c", f"grep -qr {min(dropped.acknowledged)} /var/lib/etcd/set-aside*")
    await_health(cp, lab["worker-1"], *others, seconds=240)
