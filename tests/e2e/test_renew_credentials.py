"""An operator switches on a cluster whose certificates have expired, and manages the access to it.

The timer first issues certificates that are valid for only eight minutes, with which the control plane
starts. It must outlive them without a restart. Meanwhile, the operator deals with a kubelet's certificate
requests, removes and readmits the worker, revokes a leaked admin.conf, and repairs RBAC with only the CA key.
Finally, a snapshot is restored, which must not undo any revocation.
"""

from __future__ import annotations

import base64
import dataclasses
import json
import re
import time

import pytest

from kubeboot.base.paths import ADMIN_CONF, SUPER_ADMIN_CONF
from kubeboot.components.credentials import certificate_approver
from kubeboot.components.credentials.certificate_timer import SERVICE, TIMER
from kubeboot.components.kubelet.certificate import CURRENT_LINK, SERVER_LINK
from kubeboot.components.kubelet.config import ADDRESS
from kubeboot.kube.bootstrap import rbac
from kubeboot.pki import build, pem, profiles
from tests.e2e.support import credentials
from tests.e2e.support.balancers import kubeadm_join
from tests.e2e.support.credentials import AS_KUBELET, await_readmission, expiries, presented, remove_worker
from tests.e2e.support.etcd import await_configmap
from tests.e2e.support.harness import Lab, Machine, await_health, eventually, ill
from tests.e2e.support.kube import get, kubectl, nodes
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.power import boot
from tests.e2e.support.restoring import destroy
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]

LIFE = 8 * 60
"""With ten minutes of backdating, a renewal is due 324 s or more before the end. Clients reload in 300 s."""
SHORT_LIFE = f"[Service]\nEnvironment=KUBEBOOT_RENEWAL_VALIDITY={LIFE}\n".encode()
OFTEN = b"[Timer]\nOnActiveSec=\nOnActiveSec=1s\nOnUnitActiveSec=10s\nAccuracySec=1s\n"


@dataclasses.dataclass(frozen=True)
class Started:
    """The control plane's processes, and the time at which their first certificates have expired."""

    processes: str
    expiry: float


@pytest.fixture(scope="module")
def worker(lab: Lab) -> Machine:
    return lab["worker-1"]


@pytest.fixture(scope="module")
def started(cp: Machine) -> Started:
    """Let the timer run at once, and issue short-lived certificates in its first run."""
    cp.put(f"/run/systemd/system/{SERVICE}.d/test.conf", SHORT_LIFE)
    cp.put(f"/run/systemd/system/{TIMER}.d/test.conf", OFTEN)
    cp.run("systemctl", "daemon-reload")
    cp.run("systemctl", "try-restart", TIMER)
    eventually("the first renewal", 120, lambda: min(expiries(cp)) > time.time())
    expiry = max(expiries(cp))
    assert expiry < time.time() + LIFE
    cp.run("rm", "-r", f"/run/systemd/system/{SERVICE}.d")
    cp.run("systemctl", "daemon-reload")
    await_configmap(cp, "kept")
    eventually("all six programs", 180, lambda: len(credentials.processes(cp).splitlines()) == 6)
    return Started(credentials.processes(cp), expiry)


def is_refused(cp: Machine, kubeconfig: str) -> bool:
    done = cp.run("kubectl", "--kubeconfig", kubeconfig, "get", "namespaces", check=False)
    assert done.code == 0 or "Forbidden" in done.err, done
    return done.code != 0


def test_each_kubelet_gets_a_serving_certificate_that_is_verified(cp: Machine, worker: Machine) -> None:
    cp.run("kubeboot", "init")
    assert presented(cp, cp)
    worker.run(*join_command(cp))
    eventually("the worker's certificate", 60, lambda: presented(cp, worker))
    assert "--kubelet-certificate-authority=" in cp.run("pgrep", "-ax", "kube-apiserver").out
    assert ADDRESS in get(cp, "node", "worker-1")["metadata"]["labels"]


def test_expired_certificates_are_reported_after_a_year_without_power(lab: Lab, cp: Machine) -> None:
    kubectl(cp, "create", "configmap", "kept")
    credentials.age_control_plane(cp, days=400)
    for machine in lab.machines:
        credentials.age_kubelet(cp, machine, CURRENT_LINK, days=400)
    destroy(lab, "cp-1", "worker-1")
    boot(lab, "cp-1", "worker-1")
    assert "-36 " in cp.run("kubeboot", "status", check=False).out
    assert "expired" in cp.run("kubeboot", "doctor", check=False).out
    assert "OnActiveUSec=5min" in cp.run("systemctl", "show", "--property=TimersMonotonic", TIMER).out


@pytest.mark.usefixtures("started")
def test_the_timer_revives_the_control_plane_and_the_worker_joins_again(
    lab: Lab, cp: Machine, worker: Machine
) -> None:
    diagnosis = worker.run("kubeboot", "doctor", check=False)
    assert "token create --print-join-command" in diagnosis.out + diagnosis.err
    worker.run(*join_command(cp))
    eventually("Ready Nodes", 120, lambda: len(nodes(lab)) == 2)
    await_health(cp, worker, seconds=240)


def test_a_serving_certificate_is_renewed_without_a_restart(cp: Machine, worker: Machine) -> None:
    cp.run("systemctl", "stop", certificate_approver.UNIT)
    credentials.age_kubelet(cp, worker, SERVER_LINK, days=350)
    worker.run("systemctl", "restart", "kubelet")
    eventually("the aged certificate", 60, lambda: presented(cp, worker))
    aged, pid = presented(cp, worker), worker.run("pidof", "kubelet").out
    cp.run("systemctl", "start", certificate_approver.UNIT)
    eventually("a new certificate", 120, lambda: presented(cp, worker) not in ("", aged))
    credentials.use_every_component(cp)
    assert worker.run("pidof", "kubelet").out == pid


def test_a_request_for_the_api_servers_name_stays_pending(cp: Machine, worker: Machine) -> None:
    profile = profiles.Profile("system:node:worker-1", ("system:nodes",), names=("worker-1", "kubernetes"))
    request = {
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "CertificateSigningRequest",
        "metadata": {"name": "csr-greedy"},
        "spec": {
            "request": base64.b64encode(build.request(profile, build.new_key())).decode(),
            "signerName": "kubernetes.io/kubelet-serving",
            "usages": ["digital signature", "server auth"],
        },
    }
    worker.run(*AS_KUBELET, "create", "-f-", stdin=json.dumps(request).encode())
    reason = "kubernetes is the name of an API server"
    eventually("the reason", 60, lambda: reason in cp.run("kubeboot", "certs", "status", check=False).out)
    assert "conditions" not in get(cp, "csr", "csr-greedy")["status"]
    assert any("KubeletRequest-worker-1" in line for line in ill(cp))
    kubectl(cp, "delete", "csr", "csr-greedy")


def test_an_address_is_refused_while_the_node_label_has_another(cp: Machine, worker: Machine) -> None:
    kubectl(cp, "label", "--overwrite", "node", "worker-1", f"{ADDRESS}=192.0.2.9")
    worker.run("sh", "-c", f"rm $(readlink -f {SERVER_LINK}) {SERVER_LINK} && systemctl restart kubelet")
    eventually("the reason", 60, lambda: "192.0.2.9" in cp.run("kubeboot", "status", check=False).out)
    kubectl(cp, "label", "node", "worker-1", f"{ADDRESS}-")
    worker.run("systemctl", "restart", "kubelet")
    eventually("the certificate", 60, lambda: presented(cp, worker))
    assert pem.certificates(worker.run("cat", SERVER_LINK).out.encode())


def test_the_timer_renews_every_certificate_before_it_expires(cp: Machine, started: Started) -> None:
    eventually("the renewal", started.expiry - time.time(), lambda: min(expiries(cp)) > started.expiry, 3)
    assert len(expiries(cp)) == 16
    cp.run("rm", "-r", f"/run/systemd/system/{TIMER}.d")
    cp.run("systemctl", "daemon-reload")
    assert json.loads(cp.run("kubeboot", "init", "-o", "json").out.splitlines()[-1])["changed"] == 0


@pytest.mark.parametrize("command", ["init", "up"])
def test_a_deleted_administrator_binding_revokes_admin_conf_for_good(
    lab: Lab, cp: Machine, command: str
) -> None:
    cp.run("rm", "-f", SUPER_ADMIN_CONF)
    cp.run("cp", ADMIN_CONF, f"/root/before-{command}.conf")
    kubectl(cp, "delete", "clusterrolebinding", "kubeadm:get-nodes", rbac.ADMINISTRATORS, "--wait=false")
    for examination in ("doctor", "status"):
        done = cp.run("kubeboot", examination, check=False)
        assert done.code != 0 and rbac.ADMINISTRATORS in done.out + done.err, done
    repaired = cp.run("kubeboot", "init") if command == "init" else kubeboot(lab, "up")
    assert "earlier copies of admin.conf stay invalid" in repaired.err
    assert is_refused(cp, "/root/before-init.conf") and is_refused(cp, f"/root/before-{command}.conf")
    await_health(cp)
    cp.run("test", "!", "-e", SUPER_ADMIN_CONF)


@pytest.mark.parametrize("command", ["join", "up"])
def test_a_removed_worker_cannot_register_until_it_joins_again(
    lab: Lab, cp: Machine, worker: Machine, command: str
) -> None:
    join = join_command(cp)
    remove_worker(cp, worker)
    worker.run("systemctl", "start", "kubelet")
    invocation = worker.run("systemctl", "show", "--value", "--property=InvocationID", "kubelet").out.strip()
    log = ("journalctl", f"_SYSTEMD_INVOCATION_ID={invocation}", "--grep=Unable to register node")
    # The kubelet does not log a 403. It looks for an existing Node instead, and logs that there is none.
    eventually("a refusal", 60, lambda: "error getting existing node" in worker.run(*log, check=False).out)
    assert "worker-1" not in kubectl(cp, "get", "nodes")
    diagnosis = worker.run("kubeboot", "doctor", check=False)
    assert diagnosis.code == 1 and "--print-join-command" in diagnosis.out, diagnosis
    if command == "join":
        worker.run(*join)
    else:
        kubeboot(lab, "up")
    await_readmission(lab)
    await_health(worker)


def test_the_control_plane_outlives_its_certificates_without_a_restart(cp: Machine, started: Started) -> None:
    eventually("the expiry", LIFE, lambda: kubectl(cp, "get", "nodes") and time.time() > started.expiry, 5)
    credentials.use_every_component(cp)
    assert credentials.processes(cp) == started.processes


def test_kubeadm_joins_a_removed_worker(lab: Lab, cp: Machine, worker: Machine) -> None:
    join = join_command(cp)
    remove_worker(cp, worker)
    worker.run("kubeboot", "reset", "--yes")
    kubeadm_join(lab, "worker-1", join[join.index("kubeboot") :])
    await_readmission(lab)


def test_deleted_default_roles_are_restored(cp: Machine) -> None:
    roles = ("clusterrole", "system:kube-controller-manager", "cluster-admin")
    kubectl(cp, "delete", *roles, "--wait=false")
    cp.run("kubeboot", "init")
    assert len(kubectl(cp, "get", *roles, "-o", "name").split()) == 2


def test_the_restore_of_a_snapshot_undoes_no_revocation(lab: Lab, cp: Machine, worker: Machine) -> None:
    for name in ("eve", "bob"):
        issued = cp.run("kubeboot", "access", "issue", name, "--role", "cluster-admin")
        cp.put(f"/root/{name}.conf", issued.out.encode())
        cp.run("kubeboot", "token", "create", f"{name}123.0123456789abcdef")
    (eve,) = re.findall(r"kubeboot:eve:\w+", kubectl(cp, "get", "clusterrolebindings", "-o", "name"))
    kubectl(cp, "create", "clusterrolebinding", "team", "--clusterrole=view", f"--user={eve}", "--group=team")
    cp.run("cp", ADMIN_CONF, "/root/leaked.conf")
    cp.run("kubeboot", "etcd", "snapshot", "save", "/root/etcd.db")
    cp.run("kubeboot", "access", "revoke", "eve")
    cp.run("kubeboot", "token", "delete", "eve123")
    remove_worker(cp, worker)
    kubectl(cp, "delete", "clusterrolebinding", "team", rbac.ADMINISTRATORS, "--wait=false")
    cp.run("kubeboot", "init")
    cp.run("cp", ADMIN_CONF, "/root/new.conf")
    cp.run("kubeboot", "etcd", "snapshot", "restore", "/root/etcd.db", "--yes")
    assert [each["name"] for each in get(cp, "clusterrolebinding", "team")["subjects"]] == ["team"]
    tokens = cp.run("kubeboot", "token", "list").out
    assert "bob123" in tokens and "eve123" not in tokens
    assert "worker-1" not in kubectl(cp, "get", "nodes,pods", "-A", "-o", "wide")
    assert "kubeboot-removed-worker-1" in kubectl(cp, "get", "validatingadmissionpolicybindings")
    files = {name: f"/root/{name}.conf" for name in ("eve", "bob", "leaked", "new")}
    assert {name for name, path in files.items() if is_refused(cp, path)} == {"eve", "leaked"}
    kubeboot(lab, "up", "--limit", "cp-1")
    assert {name for name, path in files.items() if is_refused(cp, path)} == {"eve", "leaked"}
