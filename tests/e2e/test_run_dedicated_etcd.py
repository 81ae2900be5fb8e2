"""An operator runs etcd on dedicated machines, without an inventory.

Three members serve two control planes. The operator replaces a dead member, removes a healthy one, restores a
snapshot and recovers the quorum. A second cluster then uses an etcd that kubeboot does not manage.
"""

from __future__ import annotations

import json

import pytest

from kubeboot.pki import profiles
from tests.e2e.support import bare, etcd
from tests.e2e.support.etcd import FOREIGN, exported, status
from tests.e2e.support.harness import Lab, Machine, await_health, difference, eventually, members, snapshot
from tests.e2e.support.kube import KUBECTL, configmaps, kubectl, ready
from tests.e2e.support.power import boot
from tests.e2e.support.restoring import destroy

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=2, etcd=4)]

ETCD = ("etcd-1", "etcd-2", "etcd-3")
JOIN, INIT = ("kubeboot", "etcd", "join", "-"), ("kubeboot", "init", "--external-etcd", "-")
API_SERVER = "/etc/kubernetes/manifests/kube-apiserver.yaml"


@pytest.fixture(scope="module", autouse=True)
def empty_machine(lab: Lab) -> dict[str, str]:
    return snapshot(lab["etcd-3"])


def changed_steps(machine: Machine, *argv: str, stdin: bytes | None = None) -> set[str]:
    """Run a kubeboot command, and return the ids of the steps that changed something."""
    events = map(json.loads, machine.run(*argv, "-o", "json", stdin=stdin).out.splitlines())
    return {event["step"] for event in events if event.get("state") == "changed"}


def test_two_machines_join_at_the_same_time_and_a_second_run_changes_nothing(lab: Lab) -> None:
    lab["etcd-1"].run("kubeboot", "etcd", "init")
    etcd.together(lab, ETCD[1:], *JOIN, stdin=exported(lab["etcd-1"], "members"))
    assert members(lab["etcd-2"]) == dict.fromkeys(ETCD, True)
    assert changed_steps(lab["etcd-1"], "kubeboot", "etcd", "init") == set()
    assert changed_steps(lab["etcd-3"], *JOIN, stdin=exported(lab["etcd-1"], "members")) == set()
    for name in ETCD:
        assert "[ERROR" not in lab[name].run("kubeboot", "doctor").out


def test_keys_are_private_and_the_kubelet_port_is_closed(lab: Lab) -> None:
    machine = lab["etcd-2"]
    keys = machine.run("find", "/etc/kubernetes", "-name", "*.key", "-perm", "/077").out
    listening = machine.run("ss", "-Hltn", "sport = :10250").out
    assert (keys, listening) == ("", "")
    machine.run("kubeboot", "etcd", "export", "/root/etcd.access")
    assert machine.run("stat", "-c", "%a", "/root/etcd.access").out.strip() == "600"


def test_control_planes_use_the_same_endpoints_and_run_no_local_etcd(lab: Lab, cp: Machine) -> None:
    second, access = lab["cp-2"], exported(lab["etcd-3"], "control-planes")
    join = cp.run(*INIT, "--upload-certs", stdin=access).out.splitlines()[1].split()
    second.run(*join)
    urls = ",".join(f"https://{lab[each].address}:2379" for each in ETCD)
    for machine in (cp, second):
        assert f"--etcd-servers={urls}" in machine.run("cat", API_SERVER).out
        machine.run("test", "!", "-e", "/etc/kubernetes/manifests/etcd.yaml")
        assert machine.run("ls", "/etc/kubernetes/pki/etcd").out.split() == ["ca.crt"]
    stored = kubectl(second, "-n", "kube-system", "get", "cm", "kubeadm-config", "-o", "yaml")
    assert "external:" in stored and "local:" not in stored
    assert changed_steps(cp, "kubeboot", "init") == changed_steps(second, *join) == set()


def test_a_new_export_changes_only_the_client_certificate(lab: Lab, cp: Machine) -> None:
    access = exported(lab["etcd-1"], "control-planes")
    assert changed_steps(cp, *INIT, stdin=access) == {"pki/external-etcd-crt", "pki/external-etcd-key"}
    await_health(lab["cp-2"])


def test_writes_continue_when_a_member_dies(lab: Lab, cp: Machine) -> None:
    """The deadline is shorter than the 30 s after which an API server's keepalive finds a dead member."""
    kubectl(cp, "create", "configmap", "kept")
    destroy(lab, "etcd-1")
    write, left = (*KUBECTL, "--request-timeout=1s", "label", "--overwrite", "configmap/kept"), 28.0
    for number, machine in enumerate((cp, lab["cp-2"]) * 5):
        left -= eventually(
            "a write", left, lambda m=machine, n=number: m.run(*write, f"n={n}", check=False).code == 0
        )


def test_a_reset_that_would_break_quorum_is_refused_and_the_dead_member_is_replaced(
    lab: Lab, cp: Machine
) -> None:
    refused = lab["etcd-2"].run("kubeboot", "reset", "--yes", check=False)
    assert refused.code != 0 and "KB_ETCD_QUORUM" in refused.err
    lab["etcd-2"].run("kubeboot", "etcd", "remove", "etcd-1")
    lab["etcd-4"].run(*JOIN, stdin=exported(lab["etcd-2"], "members"))
    assert members(lab["etcd-2"]) == {"etcd-2": True, "etcd-3": True, "etcd-4": True}
    cp.run(*INIT, stdin=exported(lab["etcd-4"], "control-planes"))
    manifest = cp.run("cat", API_SERVER).out
    assert lab["etcd-4"].address in manifest and lab["etcd-1"].address not in manifest


def test_the_removed_machine_boots_again_and_is_reset_without_force(lab: Lab) -> None:
    boot(lab, "etcd-1")
    rejection = ("grep", "-r", "permanently removed", "/var/log/pods")
    eventually("its rejection", 120, lambda: lab["etcd-1"].run(*rejection, check=False).out)
    lab["etcd-1"].run("kubeboot", "reset", "--yes")
    lab["etcd-1"].run("test", "!", "-e", "/var/lib/etcd/member")


def test_reset_removes_a_member_and_leaves_the_machine_clean(lab: Lab, empty_machine: dict[str, str]) -> None:
    lab["etcd-3"].run("kubeboot", "reset", "--yes")
    assert members(lab["etcd-2"]) == {"etcd-2": True, "etcd-4": True}
    assert difference(empty_machine, snapshot(lab["etcd-3"])) == []
    assert kubectl(lab["cp-2"], "get", "--raw", "/readyz") == "ok"


def test_a_second_cluster_cannot_use_the_same_etcd(lab: Lab, cp: Machine) -> None:
    lab["cp-2"].run("kubeboot", "reset", "--yes")
    assert list(ready(cp)) == ["cp-1"]
    done = lab["cp-2"].run(*INIT, stdin=exported(lab["etcd-2"], "control-planes"), check=False)
    assert done.code == 3 and "ExternalEtcdData" in done.out + done.err


def test_a_running_api_server_notices_a_restored_snapshot(lab: Lab, cp: Machine) -> None:
    member = lab["etcd-2"]
    assert {"voters": 2, "survivesLossOf": 0}.items() <= status(member).items()
    member.run("kubeboot", "etcd", "snapshot", "save", "/root/etcd.db")
    kubectl(cp, "delete", "configmap", "kept")
    kubectl(cp, "create", "configmap", "later")
    done = member.run("kubeboot", "etcd", "snapshot", "restore", "/root/etcd.db", "--yes")
    assert "etcd join" in done.err and members(member) == {"etcd-2": True}
    etcd.await_configmap(cp, "kept")
    assert "configmap/later" not in configmaps(cp)
    etcd.await_controllers(cp)


def test_the_other_member_rejoins_and_recover_restores_quorum_after_it_dies(lab: Lab, cp: Machine) -> None:
    member, other = lab["etcd-2"], lab["etcd-4"]
    other.run("kubeboot", "reset", "--yes")
    other.run(*JOIN, stdin=exported(member, "members"))
    assert members(other) == {"etcd-2": True, "etcd-4": True}
    kubectl(cp, "create", "configmap", "survives")
    refused = member.run("kubeboot", "etcd", "recover", "--yes", check=False)
    assert refused.code == 7 and "KB_ETCD_HAS_QUORUM" in refused.err
    destroy(lab, "etcd-4")
    eventually("the loss of quorum", 60, lambda: status(member)["hasQuorum"] is False)
    member.run("kubeboot", "etcd", "recover", "--yes")
    assert members(member) == {"etcd-2": True}
    etcd.await_configmap(cp, "survives")


def test_a_kubeadm_configuration_names_an_etcd_that_kubeboot_does_not_manage(lab: Lab) -> None:
    cp, signer = lab["cp-2"], bare.authority("somebody's")
    client = bare.issue(signer, profiles.Profile("a-cluster"))
    files = {"caFile": f"{FOREIGN}/ca.crt", "certFile": f"{FOREIGN}/c.crt", "keyFile": f"{FOREIGN}/c.key"}
    external = {"external": {"endpoints": [etcd.start_foreign(lab["etcd-3"], signer)], **files}}
    document = {"apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "ClusterConfiguration", "etcd": external}
    cp.put("/root/kubeadm.yaml", json.dumps(document).encode())
    init = ("kubeboot", "init", "--config", "/root/kubeadm.yaml")
    missing = cp.run(*init, check=False)
    assert missing.code == 3 and "ExternalEtcdFile" in missing.out + missing.err
    etcd.put_foreign_files(
        cp, {"ca.crt": signer.certificate, "c.crt": client.certificate, "c.key": signer.key}
    )
    mismatched = cp.run(*init, check=False)
    assert mismatched.code == 3 and "ExternalEtcdCertificate" in mismatched.out + mismatched.err
    etcd.put_foreign_files(cp, {"c.key": client.key})
    cp.run(*init)
    assert kubectl(cp, "get", "--raw", "/readyz") == "ok"
    await_health(cp)
    cp.run("kubeboot", "reset", "--yes")
    assert cp.run("stat", "-c", "%a", f"{FOREIGN}/c.key").out == "600\n"
