"""Removing a node revokes its access, and repairing RBAC needs only the CA key."""

from __future__ import annotations

import json

import pytest
from lablib import build

from kubeboot.artifacts.bundle import Bundle
from kubeboot.components.kubelet import certificate
from kubeboot.fleet.discovery.machine_state import SUPER_ADMIN
from kubeboot.kube.bootstrap import rbac, removed_nodes
from kubeboot.pki import profiles
from kubeboot.pki.build import new_key
from tests.bench import machines, peers
from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.kube import kubectl, nodes
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=1, workers=1)]

REFUSAL = "worker-1 was removed from the cluster"
KINDS = "validatingadmissionpolicies,validatingadmissionpolicybindings,clusterroles,clusterrolebindings"


@pytest.fixture(scope="module", autouse=True)
def join_command(lab: Lab) -> list[str]:
    kubeboot(lab, "up")
    words = lab["cp-1"].run("kubeboot", "token", "create", "--print-join-command").out.split()
    return words[words.index("kubeboot") :]


def remove_worker(lab: Lab) -> None:
    """Remove worker-1 while its kubelet is stopped, and wait until its certificate renewal is refused."""
    worker = lab["worker-1"]
    worker.run("systemctl", "stop", "kubelet")
    lab["cp-1"].run("kubeboot", "node", "remove", "worker-1", "--force")
    request = json.dumps(certificate.signing_request(profiles.kubelet_profile("worker-1"), new_key(), 1))
    renew = ("kubectl", "--kubeconfig", "/etc/kubernetes/kubelet.conf", "create", "--dry-run=server", "-f-")
    eventually(
        "the refusal", 15, lambda: REFUSAL in worker.run(*renew, check=False, stdin=request.encode()).err
    )


def await_readmission(lab: Lab) -> None:
    eventually("worker-1 Ready", 90, lambda: "worker-1" in nodes(lab))
    eventually("no policy", 30, lambda: removed_nodes.PREFIX not in kubectl(lab["cp-1"], "get", KINDS))


@pytest.mark.parametrize("command", ["init", "up"])
def test_a_deleted_administrator_binding_is_reported_and_restored(
    lab: Lab, cp: Machine, command: str
) -> None:
    cp.run("rm", "-f", SUPER_ADMIN)
    kubectl(cp, "delete", "clusterrolebinding", "kubeadm:get-nodes", rbac.ADMINISTRATORS, "--wait=false")
    for examination in ("doctor", "status"):
        done = cp.run("kubeboot", examination, check=False)
        assert done.code != 0 and rbac.ADMINISTRATORS in done.out + done.err, done
    repaired = cp.run("kubeboot", "init") if command == "init" else kubeboot(lab, "up")
    assert "if a copy was lost" in repaired.err
    await_health(cp, seconds=30)
    cp.run("test", "!", "-e", SUPER_ADMIN)


@pytest.mark.parametrize("command", ["join", "up"])
def test_a_removed_worker_cannot_register_until_it_joins_again(
    lab: Lab, join_command: list[str], command: str
) -> None:
    worker = lab["worker-1"]
    remove_worker(lab)
    worker.run("systemctl", "start", "kubelet")
    invocation = worker.run("systemctl", "show", "--value", "--property=InvocationID", "kubelet").out.strip()
    log = ("journalctl", f"_SYSTEMD_INVOCATION_ID={invocation}", "--grep=Unable to register node")
    # The kubelet does not log a 403. It looks for an existing Node instead, and logs that there is none.
    eventually(
        "a refused registration",
        30,
        lambda: "error getting existing node" in worker.run(*log, check=False).out,
    )
    assert "worker-1" not in kubectl(lab["cp-1"], "get", "nodes")
    diagnosis = worker.run("kubeboot", "doctor", check=False)
    assert diagnosis.code == 1 and "--print-join-command" in diagnosis.out, diagnosis
    if command == "join":
        worker.run(*join_command)
    else:
        kubeboot(lab, "up")
    await_readmission(lab)
    await_health(worker, seconds=60)


def test_kubeadm_joins_a_removed_worker(lab: Lab, join_command: list[str]) -> None:
    worker, machine = lab["worker-1"], machines.of(lab.name)["worker-1"]
    remove_worker(lab)
    worker.run("kubeboot", "reset", "--yes")
    machines.prepare(machine)
    peers.place_kubeadm(machine, Bundle(build.bundle_path()).catalog(), tuned=False)
    flags = b"KUBELET_EXTRA_ARGS=--fail-cgroupv1=false --resolv-conf=/etc/bench-resolv.conf\n"
    worker.put("/etc/default/kubelet", flags)
    worker.put("/etc/bench/join.yaml", peers.join_config(join_command, machine).encode())
    worker.run("kubeadm", "join", "--config", "/etc/bench/join.yaml", "--ignore-preflight-errors=all")
    await_readmission(lab)


def test_deleted_default_roles_are_restored(cp: Machine) -> None:
    roles = ("clusterrole", "system:kube-controller-manager", "cluster-admin")
    kubectl(cp, "delete", *roles, "--wait=false")
    cp.run("kubeboot", "init")
    assert len(kubectl(cp, "get", *roles, "-o", "name").split()) == 2
