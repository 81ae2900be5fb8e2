"""An operator meets common faults. kubeboot names each cause, and its advice repairs the cluster.

Every stage leaves a healthy cluster behind.
"""

from __future__ import annotations

import ipaddress
import json
import re
import time
from typing import Any

import pytest

from kubeboot.components.etcd import data
from tests.e2e.support import credentials, debian_packages
from tests.e2e.support.harness import Lab, Machine, await_health, eventually, ill
from tests.e2e.support.kube import apply, await_spread_dns, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.power import boot, power
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]

FILL_LOGS = """
mkdir -p /run/logs
mount -t tmpfs -o size=64m,mode=755 logs /run/logs
tar -C /var/log --exclude=journal -c . | tar -C /run/logs -x
mount --bind /run/logs /var/log
! cat /dev/zero >/var/log/fill
"""
ZERO_ROOT_PAGE = """
import struct, sys
with open(sys.argv[1], "r+b") as database:
    metas = [struct.unpack_from("<32xQ24xQ", database.read(4096)) for _ in range(2)]
    root, _ = max(metas, key=lambda meta: meta[1])
    database.seek(root * 4096)
    database.write(bytes(4096))
"""
"""Loses the last write to a bbolt database. Its first two pages each name a root page and a transaction."""
WAITING = """
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: left}
webhooks:
- name: inject.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  failurePolicy: Fail
  clientConfig: {service: {namespace: shop, name: injector}}
  namespaceSelector:
    matchExpressions: [{key: kubernetes.io/metadata.name, operator: NotIn, values: [kube-system]}]
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80}]}
"""


@pytest.fixture(scope="module")
def worker(lab: Lab) -> Machine:
    return lab["worker-1"]


def only_error(machine: Machine, name: str) -> Any:
    """Require this to be doctor's only error, and return it. Disk errors depend on the test host."""
    findings = json.loads(machine.run("kubeboot", "doctor", "-o", "json", check=False).out)["findings"]
    causes = (each for each in findings if not each["cause"])
    errors = [each for each in causes if each["level"] == "error" and not each["name"].startswith("Disk")]
    assert [each["name"] for each in errors] == [name], json.dumps(errors, indent=1)
    return errors[0]


def advice(machine: Machine) -> dict[str, str]:
    """Return the fix of each of doctor's findings, after its message."""
    findings = json.loads(machine.run("kubeboot", "doctor", "-o", "json", check=False).out)["findings"]
    return {each["name"]: f"{each['message']}; {each['hint']}" for each in findings}


def test_a_new_cluster_is_healthy(cp: Machine, worker: Machine) -> None:
    cp.run("kubeboot", "init")
    worker.run(*join_command(cp))
    await_spread_dns(cp)
    await_health(cp, worker)


def test_a_full_log_file_system_is_reported_and_does_not_block_init(cp: Machine, worker: Machine) -> None:
    def levels(machine: Machine, command: str) -> dict[str, str]:
        findings = json.loads(machine.run("kubeboot", command, "-o", "json", check=False).out)["findings"]
        return {each["name"]: each["level"] for each in findings}

    assert not {"DiskSpace-var-log", "Firewall-rules"} & levels(worker, "preflight").keys()
    cp.run("sh", "-ec", FILL_LOGS)
    try:
        for command in ("doctor", "preflight"):
            assert levels(cp, command)["DiskSpace-var-log"] == "error"
        cp.run("kubeboot", "init")
        cp.run("rm", "/var/log/fill")
        assert "DiskSpace-var-log" not in levels(cp, "doctor")
    finally:
        cp.run("umount", "--lazy", "/var/log", "/run/logs")
    await_health(cp)


@pytest.mark.parametrize("unit", ["kubelet", "containerd"])
def test_a_stopped_service_is_the_only_error(cp: Machine, unit: str) -> None:
    cp.run("systemctl", "stop", unit)
    cp.run("sh", "-c", only_error(cp, f"Unit-{unit}")["hint"])
    await_health(cp)


@pytest.mark.parametrize(
    ("name", "fault"),
    [
        ("Hung-kube-proxy", "kill -STOP $(pidof kube-proxy)"),
        ("Forwarding-flannel.1", "sysctl -w net/ipv4/conf/flannel.1/forwarding=0"),
        ("Dropped-forward", "iptables -A FORWARD -i cni0 -o cni0 -j DROP"),
    ],
)
def test_a_fault_that_leaves_pods_ready_is_the_only_error(cp: Machine, name: str, fault: str) -> None:
    cp.run("sh", "-c", fault)
    cp.run("sh", "-c", only_error(cp, name)["hint"].rpartition("sudo ")[2])
    await_health(cp)


def test_init_fails_while_the_packets_of_pods_are_not_forwarded(cp: Machine) -> None:
    cp.run("iptables", "-P", "FORWARD", "DROP")
    done = cp.run("kubeboot", "init", check=False)
    cp.run("iptables", "-P", "FORWARD", "ACCEPT")
    assert done.code == 1 and "KB_POD_TRAFFIC" in done.err and "[Dropped-forward]" in done.err, done.err
    assert "kubeboot" not in cp.run("ls", "/var/lib/cni/flannel").out
    await_health(cp)


def register_again(cp: Machine, machine: Machine, *, keeps_range: bool) -> None:
    """A controller manager that has restarted gives out the lowest range that no Node has."""
    former = kubectl(cp, "get", "node", machine.name, "-o", "jsonpath={.spec.podCIDR}")
    kubectl(cp, "delete", "node", machine.name)
    if keeps_range:
        cp.run("sh", "-c", "kill $(pidof kube-controller-manager)")
    else:
        holder = {
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": "holder"},
            "spec": {"podCIDR": former},
        }
        cp.put("/run/holder.json", json.dumps(holder).encode())
        kubectl(cp, "create", "-f", "/run/holder.json")
    machine.run("systemctl", "restart", "kubelet")
    ready = "jsonpath={range .items[*]}{.metadata.name}={.spec.podCIDR} {end}"
    eventually("a new range", 120, lambda: f"{machine.name}=10." in kubectl(cp, "get", "nodes", "-o", ready))
    kubectl(cp, "delete", "node", "holder", "--ignore-not-found")
    kubectl(cp, "wait", "--for=condition=Ready", f"node/{machine.name}", "--timeout=60s")


def test_a_node_that_has_registered_again_is_not_blamed_on_a_firewall(cp: Machine, worker: Machine) -> None:
    register_again(cp, cp, keeps_range=True)
    fix = only_error(cp, "FlannelNode-cp-1")["hint"]
    assert "8472" not in worker.run("kubeboot", "doctor", check=False).out
    report = cp.run("kubeboot", "verify", check=False).out
    assert "cause: [FlannelNode-cp-1]" in report and "8472" not in report, report
    cp.run("sh", "-c", fix.removeprefix("sudo "))
    await_health(cp, worker)


def test_join_repairs_a_worker_that_has_got_another_range(cp: Machine, worker: Machine) -> None:
    await_spread_dns(cp)
    register_again(cp, worker, keeps_range=False)
    assert "`kubeboot join` on worker-1" in only_error(cp, "PodRange-worker-1")["hint"]
    worker.run(*join_command(cp))
    await_health(cp, worker)


def test_join_restores_the_file_that_flannel_writes_only_at_its_start(cp: Machine, worker: Machine) -> None:
    eventually(
        "flannel to be past its start", 60, lambda: int(worker.run("ps", "-oetimes=", "-Cflanneld").out) > 20
    )
    worker.run("rm", "/run/flannel/subnet.env")
    assert "subnet.env is missing" in only_error(worker, "Drift-node/flannel-address")["message"]
    worker.run(*join_command(cp))
    await_health(cp, worker)


def test_the_fix_for_a_running_ufw_survives_its_reload(cp: Machine, worker: Machine) -> None:
    debian_packages.install(cp, "ufw")
    cp.run("sh", "-c", "ufw allow 22/tcp; ufw --force enable")
    try:
        report = cp.run("kubeboot", "doctor", check=False).out
        assert "ufw is active, and" in report and "next boot" not in report, report
        for command in re.findall(r"sudo (ufw [^;\n]+)", report):
            cp.run(*command.split())
        cp.run("ufw", "reload")
        assert "Dropped-" not in cp.run("kubeboot", "doctor", check=False).out
    finally:
        cp.run("ufw", "disable")
    assert "ufw" not in cp.run("kubeboot", "doctor", check=False).out
    await_health(cp, worker)


def test_up_ends_the_dns_loop_of_a_local_name_server(lab: Lab, cp: Machine, worker: Machine) -> None:
    options = cp.run("sed", "/^nameserver/d", "/etc/resolv.conf").out  # Docker restores them at each boot.
    for machine in (cp, worker):
        machine.run("tee", "/etc/resolv.conf", stdin=f"nameserver {machine.address}\n{options}".encode())
    kubeboot(lab, "up")
    for machine in (cp, worker):
        machine.run("tee", "/etc/resolv.conf", stdin=f"nameserver 127.0.0.1\n{options}".encode())
    kubectl(cp, "-n", "kube-system", "delete", "pod", "-l", "k8s-app=kube-dns")
    eventually(
        "CoreDNS to crash", 120, lambda: "CrashLoopBackOff" in kubectl(cp, "get", "pods", "-A"), every=2
    )
    assert "[ERROR DNSLoop]" in kubeboot(lab, "doctor", code=1).out
    kubeboot(lab, "up")
    await_health(cp, worker)


def test_the_pods_of_a_silent_node_are_consequences(lab: Lab, cp: Machine, worker: Machine) -> None:
    worker.run("systemctl", "stop", "kubelet")
    eventually("the Node to time out", 120, lambda: "NotReady" in kubectl(cp, "get", "nodes"), every=3)
    only_error(cp, "NodeReady-worker-1")
    report = kubeboot(lab, "doctor", code=1).out
    assert re.findall(r"\[ERROR (?!Disk)(\S+)\] (\S+):", report) == [("Unit-kubelet", "worker-1")], report
    worker.run("sh", "-c", only_error(worker, "Unit-kubelet")["hint"])
    await_health(cp, worker)


def test_an_outage_of_etcd_does_not_make_its_renamed_marker_an_error(cp: Machine, worker: Machine) -> None:
    cp.run("sh", data.SCRIPT)  # as at the next boot
    cp.run("test", "!", "-e", f"/var/lib/etcd/member/wal/{data.MARKER}")
    cp.run("rm", "/etc/kubernetes/manifests/etcd.yaml")
    eventually("etcd to stop", 120, lambda: not cp.run("pidof", "etcd", check=False).out)
    cp.run("sh", "-c", only_error(cp, "File-etc-kubernetes-manifests-etcd.yaml")["hint"])
    await_health(cp, worker, seconds=240)


def test_etcd_without_its_log_does_not_start_empty(cp: Machine) -> None:
    log, aside = "/var/lib/etcd/member/wal", "/var/lib/etcd/aside"
    kubectl(cp, "create", "configmap", "logged")
    cp.run("sh", "-c", f"mv {log} {aside}; pkill -9 -x etcd")
    time.sleep(15)  # The kubelet restarts a container at once, or after ten seconds.
    cp.run("test", "!", "-e", log)
    assert f"{log} has no write-ahead log" in "\n".join(ill(cp))
    cp.run("mv", "-T", aside, log)
    await_health(cp, seconds=240)
    kubectl(cp, "delete", "configmap", "logged")


def test_expired_certificates_are_the_only_errors(cp: Machine, worker: Machine) -> None:
    with cp.host.lock("/run/kubeboot.lock", "test"):  # keeps the timer from renewing them
        credentials.age_control_plane(cp, days=400)
        found = ill(cp)
    assert found and all("[ERROR Certificate-" in line for line in found), found
    cp.run("kubeboot", "certs", "renew")
    await_health(cp, worker, seconds=240)


def test_what_waits_for_the_cluster_is_named_once_it_is_no_longer_young(cp: Machine) -> None:
    expected = {"Webhook-left", "StorageClass-default", "ServicePending-shop/web"}
    apply(cp, WAITING)
    kubectl(cp, "-n", "shop", "create", "deployment", "web", "--image=httpd:2.4-alpine")
    assert not expected & advice(cp).keys()
    eventually("the findings", 120, lambda: expected <= advice(cp).keys(), every=10)
    eventually("the workload", 60, lambda: "shop/web" in advice(cp)["Webhook-left"], every=5)
    kubectl(cp, *only_error(cp, "Webhook-left")["hint"].rpartition(": kubectl ")[2].split())
    kubectl(cp, "-n", "shop", "rollout", "status", "deployment/web", "--timeout=240s")
    kubectl(cp, "delete", "namespace", "shop")
    await_health(cp)


def test_a_damaged_etcd_database_is_named_and_its_snapshot_restored(
    lab: Lab, cp: Machine, worker: Machine
) -> None:
    kubectl(cp, "create", "configmap", "saved")
    cp.run("kubeboot", "etcd", "snapshot", "save")
    cp.run("sh", "-c", "kill -STOP $(pidof etcd)")
    cp.run("python3", "-c", ZERO_ROOT_PAGE, "/var/lib/etcd/member/snap/db")
    power(lab, cp, "kill")
    boot(lab, cp.name)
    eventually("the cause", 180, lambda: "data is damaged" in advice(cp).get("Etcd", ""), every=3)
    (fix,) = re.findall(r"`sudo (kubeboot etcd snapshot restore \S+)`", advice(cp)["Etcd"])
    cp.run(*fix.split(), "--yes")
    kubectl(cp, "get", "configmap", "saved")
    await_health(cp, worker, seconds=300)


def test_a_damaged_database_of_containerd_is_named_and_replaced(
    lab: Lab, cp: Machine, worker: Machine
) -> None:
    worker.run("systemctl", "kill", "--kill-whom=main", "--signal=STOP", "containerd")
    worker.run("python3", "-c", ZERO_ROOT_PAGE, "/var/lib/containerd/io.containerd.metadata.v1.bolt/meta.db")
    power(lab, worker, "kill")
    boot(lab, worker.name)
    cause = "containerd's database is damaged"
    eventually("the cause", 120, lambda: cause in advice(worker).get("Unit-containerd", ""), every=3)
    worker.run("systemctl", "stop", "kubelet", "containerd")
    # The directory is a mount point, which cannot be renamed.
    worker.run("sh", "-c", "cd /var/lib/containerd && mkdir .damaged && mv * .damaged")
    power(lab, worker, "kill")
    boot(lab, worker.name)
    worker.run(*join_command(cp))
    await_health(cp, worker, seconds=300)


def test_an_unresolvable_endpoint_is_not_blamed_on_the_api_server(cp: Machine) -> None:
    name, hosts = "api.site.test", cp.run("cat", "/etc/hosts").out
    cp.put("/etc/hosts", f"{hosts}{cp.address} {name}\n".encode())
    cp.run("kubeboot", "init", "--control-plane-endpoint", f"{name}:8443")
    await_health(cp)
    cp.put("/etc/hosts", hosts.encode())
    hint = only_error(cp, "APIEndpointName")["hint"]
    assert f"getent hosts {name}" in hint
    assert f"getent hosts {name}" in cp.run("kubeboot", "token", "create", check=False).err
    cp.run("sh", "-c", hint.rpartition("sudo ")[2].replace("HOST:PORT", f"{cp.address}:8443"))
    await_health(cp)


def test_init_reports_a_dead_endpoint_and_prints_the_repair(cp: Machine) -> None:
    printed = cp.run("kubeboot", "init", "--control-plane-endpoint", f"{cp.address}:9443").err
    assert "does not work yet" in printed and "the cluster is ready" not in printed
    only_error(cp, "APIEndpoint")
    (fix,) = re.findall(r"`sudo (kubeboot init --control-plane-endpoint \S+)`", printed)
    assert "the cluster is ready" in cp.run(*fix.split()).err


def test_containerd_lacks_the_proxy_of_the_shell_and_curl_works_after_the_fix(cp: Machine) -> None:
    proxy = ("env", "https_proxy=http://127.0.0.1:3128", "no_proxy=localhost")
    report = json.loads(cp.run(*proxy, "kubeboot", "preflight", "-o", "json", check=False).out)
    hints = {each["name"]: each["hint"] for each in report["findings"]}
    assert "containerd.httpsProxy" in hints["ProxyRuntime"]
    request = f"{hints['ProxyBypass']}; curl -fsSk https://{cp.address}:8443/readyz"
    assert cp.run(*proxy, "sh", "-c", request).out == "ok"


def test_doctor_reports_a_node_ip_flag_and_join_follows_it(cp: Machine, worker: Machine) -> None:
    second = str(ipaddress.ip_address(worker.address) + 100)
    link = worker.run("ip", "-o", "address", "show", "to", worker.address).out.split()[1]
    worker.run("ip", "address", "add", f"{second}/24", "dev", link)
    worker.run("tee", "/etc/default/kubelet", stdin=f"KUBELET_EXTRA_ARGS=--node-ip={second}\n".encode())
    worker.run("systemctl", "restart", "kubelet")
    assert "node.advertiseAddress" in only_error(worker, "KubeletOverride-node-ip")["hint"]

    def join_and_approve(address: str) -> None:
        (fix,) = re.findall(r"kubectl label .* --overwrite", worker.run(*join_command(cp)).err)
        assert f"={address} " in fix
        cp.run(*fix.split(), "--kubeconfig", "/etc/kubernetes/admin.conf")
        await_health(cp, worker)

    join_and_approve(second)
    worker.run("rm", "/etc/default/kubelet")
    worker.run("ip", "address", "delete", f"{second}/24", "dev", link)
    join_and_approve(worker.address)
