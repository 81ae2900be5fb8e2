"""An operator creates a cluster by hand, uses and audits it, repairs some damage, and resets the machines.

The control plane has only the released kubeboot.pyz. One worker has a newer Debian release.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.support import benchmark, canaries, containerd_snapshots
from tests.e2e.support.benchmark import PKI
from tests.e2e.support.harness import (
    Lab,
    Machine,
    difference,
    eventually,
    restarts,
    snapshot,
)
from tests.e2e.support.kube import ADMIN, FETCH, KUBECTL, apply, items, kubectl, ready
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.workloads import WEB, await_pods, policy, reviewed_user, run_pod
from tests.pyz_support import build_release

pytestmark = [pytest.mark.cluster, pytest.mark.machines(workers=2, debian=("bookworm", "trixie"))]

Snapshots = dict[str, dict[str, str]]
FROM_CLIENT = (*KUBECTL, "exec", "client", "--", *FETCH)
PANIC = ("/proc/sys/kernel/panic", "/proc/sys/kernel/panic_on_oops")
FAIL_RENEWAL = r"""
unit=kubeboot-certificates.service
systemctl stop $unit
printf '[Service]\nExecStartPre=/bin/false\nEnvironment=PATH=/nonexistent\n' |
  install -D -m 644 /dev/stdin /run/systemd/system/$unit.d/fail.conf
systemctl daemon-reload
systemctl start $unit || rm -r /run/systemd/system/$unit.d
systemctl is-failed $unit
test -e /run/kubeboot-certificates.prom.new
"""
"""Leaves a failed unit and a script's partial output."""


@pytest.fixture(scope="module")
def workers(lab: Lab) -> tuple[Machine, ...]:
    return lab["worker-1"], lab["worker-2"]


@pytest.fixture(scope="module", autouse=True)
def panic() -> list[str]:
    """Return the test host's settings before the first stage."""
    return [Path(path).read_text() for path in PANIC]


@pytest.fixture(scope="module")
def before(lab: Lab, cp: Machine, place: Path) -> Snapshots:
    """Install kubeboot.pyz on the control plane, and return a snapshot of every machine."""
    cp.run("rm", "/usr/local/bin/kubeboot")
    cp.run("install", "/dev/stdin", "/usr/local/bin/kubeboot", stdin=build_release(place).read_bytes())
    return {machine.name: snapshot(machine) for machine in lab.machines}


def test_preflight_and_a_dry_run_change_nothing(cp: Machine, before: Snapshots) -> None:
    cp.run("kubeboot", "preflight")
    done = cp.run("kubeboot", "init", "--dry-run")
    for path in ("/etc/kubernetes/manifests/etcd.yaml", f"{PKI}/ca.crt", "/etc/containerd/config.toml"):
        assert path in done.out + done.err
    assert difference(before["cp-1"], snapshot(cp)) == []


def test_the_archive_unpacks_where_only_root_can_write(cp: Machine) -> None:
    assert cp.run("stat", "-c", "%a %U", "/var/cache/kubeboot/pyz").out == "700 root\n"


def test_init_creates_a_control_plane_on_the_cluster_network_and_prints_a_short_summary(cp: Machine) -> None:
    done = cp.run("kubeboot", "init")
    assert "the cluster is ready" in done.err and f"kubeboot join {cp.address}" in done.out
    lines = [line for line in (done.err + done.out).splitlines() if not line.startswith("warning:")]
    assert len(lines) <= 25, done.err
    [node] = items(cp, "nodes")
    addresses = {each["type"]: each["address"] for each in node["status"]["addresses"]}
    assert (node["metadata"]["name"], addresses["InternalIP"]) == ("cp-1", cp.address)


def test_the_kubelet_does_not_make_the_test_host_reboot_after_an_oops(cp: Machine, panic: list[str]) -> None:
    assert cp.run("cat", *PANIC).out.split() == ["10", "1"]
    assert [Path(path).read_text() for path in PANIC] == panic


def test_an_invalid_join_reports_the_reason_and_leaves_nothing_behind(
    cp: Machine, workers: tuple[Machine, ...], before: Snapshots
) -> None:
    valid = [*join_command(cp), "--node-name", "worker-1"]
    for word, wrong, code, reason in (
        ("--token", "abcdef.0123456789abcdef", 5, "KB_TOKEN"),
        ("--discovery-token-ca-cert-hash", "sha256:" + "0" * 64, 5, "KB_CA_PIN"),
        ("join", f"{workers[1].address}:8443", 5, "KB_DISCOVERY"),
        ("--node-name", "cp-1", 7, "KB_NODE_NAME"),
    ):
        is_awaited = word in ("--token", "join")  # a cluster that is still starting looks the same
        command = [*valid, *(("--wait", "3s") if is_awaited else ())]
        command[command.index(word) + 1] = wrong
        done = workers[0].run("timeout", "60", *command, check=False)
        assert ("waiting up to 3s" in done.err) == is_awaited, done.err
        assert done.code == code and reason in done.err and "Traceback" not in done.err, done.err
        assert difference(before["worker-1"], snapshot(workers[0])) == []


def test_workers_join_through_either_port_and_become_ready(cp: Machine, workers: tuple[Machine, ...]) -> None:
    command = join_command(cp)
    run_pod(cp, "pending", "--command", "--", "sleep", "3600")
    for worker, port in zip(workers, ("8443", "6443"), strict=True):
        done = worker.run(*command[:2], f"{cp.address}:{port}", *command[3:])
        assert "and it is Ready" in done.err, done.err
    assert ready(cp) == {"cp-1": "True", "worker-1": "True", "worker-2": "True"}


def test_the_first_pods_got_their_network_without_a_retry(cp: Machine) -> None:
    await_pods(cp, "pending")
    failed = kubectl(cp, "get", "events", "-A", "--field-selector=reason=FailedCreatePodSandBox")
    assert "failed to setup network" not in failed
    kubectl(cp, "delete", "pod", "pending", "--now")


def test_crictl_lists_the_containers_of_every_node_without_options(lab: Lab) -> None:
    for machine in lab.machines:
        listed = machine.run("crictl", "ps")
        assert "kube-proxy" in listed.out and listed.err == "", listed.err


def test_a_new_kubelet_is_never_refused_a_connection_and_one_haproxy_remains(
    workers: tuple[Machine, ...],
) -> None:
    for worker in workers:
        journal = worker.run("journalctl", "--unit", "kubelet", "--output", "cat").out
        assert "Successfully registered node" in journal
        assert "8443: connect: connection refused" not in journal
        assert "kubeboot-haproxy" not in worker.run("ctr", "-n", "k8s.io", "containers", "ls", "-q").out
        assert len(worker.run("ss", "-Hltn", "sport", "=", ":8443").out.splitlines()) == 1


def test_every_pod_becomes_ready_without_a_restart_or_privileges(cp: Machine) -> None:
    def is_healthy(pod: Any) -> bool:
        containers = pod["status"].get("containerStatuses")
        return bool(containers) and all(each["ready"] and not restarts(each) for each in containers)

    eventually("every pod to be ready", 180, lambda: all(map(is_healthy, items(cp, "pods", "-A"))))
    specs = [pod["spec"] for pod in items(cp, "pods", "-A")]
    containers = [each for spec in specs for each in (*spec["containers"], *spec.get("initContainers", ()))]
    assert containers and not [
        c["name"] for c in containers if c.get("securityContext", {}).get("privileged")
    ]


def test_a_service_is_reached_by_name_across_machines(cp: Machine) -> None:
    apply(cp, WEB)
    assert "Warning" not in run_pod(cp, "client", "--command", "--", "sleep", "3600")
    kubectl(cp, "rollout", "status", "deployment/web", "--timeout=180s")
    await_pods(cp, "client")
    pods = items(cp, "pods", "-l", "app=web")
    assert len({pod["spec"]["nodeName"] for pod in pods}) == 2
    eventually("the Service", 180, lambda: cp.run(*FROM_CLIENT, "http://web", check=False).code == 0)
    for host in ["web"] * 8 + [pod["status"]["podIP"] for pod in pods]:
        assert "It works" in cp.run(*FROM_CLIENT, f"http://{host}").out


def test_a_network_policy_admits_only_pods_with_its_label(cp: Machine) -> None:
    by_node = {pod["spec"]["nodeName"]: pod["status"]["podIP"] for pod in items(cp, "pods", "-l", "app=web")}

    def answers() -> Iterator[bool]:
        return (cp.run(*FROM_CLIENT, f"http://{ip}", check=False).code == 0 for ip in by_node.values())

    with policy(
        cp, "podSelector: {}, ingress: [{from: [{podSelector: {matchLabels: {is: friend}}}]}]", "default"
    ):
        eventually("both machines to block the client", 60, lambda: not any(answers()))
        kubectl(cp, "label", "pod/client", "is=friend")
        eventually("both machines to admit the client", 60, lambda: all(answers()))


def test_no_service_of_kubeboot_has_crashed(lab: Lab) -> None:
    for machine in lab.machines:
        shown = machine.run("systemctl", "show", "--property=Id,NRestarts", "kubeboot-*.service").out
        assert set(re.findall(r"NRestarts=(\d+)", shown)) == {"0"}, f"{machine.name}: {shown}"


def test_the_token_of_a_pod_passes_review(cp: Machine) -> None:
    token = kubectl(cp, "exec", "client", "--", "cat", "/var/run/secrets/kubernetes.io/serviceaccount/token")
    assert reviewed_user(cp, token) == "system:serviceaccount:default:default"
    header, claims = (json.loads(base64.urlsafe_b64decode(f"{part}==")) for part in token.split(".")[:2])
    assert header["alg"] == "RS256" and claims["exp"] - claims["iat"] > 300 * 86400


def test_a_pod_may_open_many_files(cp: Machine) -> None:
    soft, hard = map(int, kubectl(cp, "exec", "client", "--", "sh", "-c", "ulimit -Sn; ulimit -Hn").split())
    assert soft == min(65536, hard)


def test_certificates_have_the_required_names_and_keys_are_private(cp: Machine) -> None:
    text = cp.run("openssl", "x509", "-in", f"{PKI}/apiserver.crt", "-noout", "-text").out
    assert all(address in text for address in ("127.0.0.1", cp.address, "10.96.0.1")), text
    assert "DNS:localhost" in text and "DNS:kubernetes.default.svc.cluster.local" in text
    for leaf in ("apiserver", "apiserver-kubelet-client"):
        cp.run("openssl", "verify", "-CAfile", f"{PKI}/ca.crt", f"{PKI}/{leaf}.crt")
    cp.run("openssl", "verify", "-CAfile", f"{PKI}/ca.crt", "/var/lib/kubelet/pki/kubelet-client-current.pem")
    keys = cp.run("find", PKI, "/var/lib/kubelet/pki", "-name", "*.key", "-o", "-name", "*.pem", "-type", "f")
    modes = cp.run("stat", "-c", "%a %n", *keys.out.split()).out.splitlines()
    assert modes and all(line.startswith("600 ") for line in modes), modes


def test_the_cluster_passes_the_cis_benchmark(cp: Machine, workers: tuple[Machine, ...]) -> None:
    assert benchmark.failed(cp, *workers) == benchmark.OPEN_BY_DEFAULT


def test_anonymous_requests_reach_only_health_and_discovery(cp: Machine) -> None:
    def status(path: str) -> str:
        return cp.run("curl", "-sko", "/dev/null", "-w", "%{http_code}", f"https://127.0.0.1:6443{path}").out

    for path in ("/livez", "/readyz", "/healthz", "/api/v1/namespaces/kube-public/configmaps/cluster-info"):
        assert status(path) == "200", path
    assert {status(path) for path in ("/version", "/api", "/metrics", "/openapi/v2")} == {"401"}
    assert status("/openid/v1/jwks") == "403"


def test_the_controllers_serve_with_their_own_certificates(cp: Machine) -> None:
    for name, port in (("kube-controller-manager", 10257), ("kube-scheduler", 10259)):
        trust = ("--cacert", "/etc/kubernetes/pki/ca.crt", "--resolve", f"{name}:{port}:127.0.0.1")
        assert cp.run("curl", "-sS", "--noproxy", "*", *trust, f"https://{name}:{port}/healthz").out == "ok"


def test_the_audit_log_records_access_to_a_secret_but_not_its_content(cp: Machine) -> None:
    path = "/var/log/kubernetes/audit/audit.log"
    kubectl(cp, "create", "secret", "generic", "canary", "--from-literal=word=c4n4ry")
    kubectl(cp, "get", "secret", "canary")
    log = cp.run("cat", path).out
    entries = [json.loads(line) for line in log.splitlines() if '"name":"canary"' in line]
    assert {entry["verb"] for entry in entries} == {"create", "get"}
    assert "c4n4ry" not in log and "YzRuNHJ5" not in log
    assert cp.run("stat", "-c", "%a", path).out.strip() == "600"


def test_the_support_file_contains_no_secrets(cp: Machine) -> None:
    cp.run("kubeboot", "support", "-o", "/tmp/support.tar.gz")
    credentials = cp.run("sh", "-c", canaries.CREDENTIALS).out.split()
    text = cp.run("tar", "-xOzf", "/tmp/support.tar.gz").out
    assert len(credentials) > 30 and "kube-apiserver" in text
    assert [each for each in credentials if each in text] == []


def test_status_and_kubeconfig(cp: Machine) -> None:
    status = json.loads(cp.run("kubeboot", "status", "-o", "json").out)
    assert {n["name"] for n in status["nodes"]} == {"cp-1", "worker-1", "worker-2"}
    assert all(c["daysLeft"] > 300 for c in status["certificates"])
    assert "certificate-authority-data" in cp.run("kubeboot", "kubeconfig").out


def test_tokens_are_listed_and_deleted(cp: Machine) -> None:
    made = cp.run("kubeboot", "token", "create").out.strip()
    listed = json.loads(cp.run("kubeboot", "token", "list", "-o", "json").out)
    assert made.partition(".")[0] in json.dumps(listed)
    cp.run("kubeboot", "token", "delete", made.partition(".")[0])
    assert made.partition(".")[0] not in cp.run("kubeboot", "token", "list", "-o", "json").out


def test_a_second_run_changes_nothing(cp: Machine, workers: tuple[Machine, ...]) -> None:
    # One CoreDNS pod moves after the first join. The kubelet then removes its sandbox, and finally its logs.
    eventually("CoreDNS to move", 180, lambda: cp.run("ls", "/var/log/pods").out.count("_coredns-") == 1)
    # The renewal writes files five minutes after its timer starts. Postpone it, and finish a run in progress.
    cp.run("systemctl", "restart", "kubeboot-certificates.timer")
    cp.run("systemctl", "start", "kubeboot-certificates.service")
    for machine, argv in ((cp, ["kubeboot", "init"]), (workers[0], join_command(cp))):
        containerd_snapshots.await_collection(machine)
        state = snapshot(machine)
        pids = machine.run("pgrep", "-x", "kubelet|containerd|haproxy").out
        assert "nothing changed" in machine.run(*argv).err
        assert machine.run("pgrep", "-x", "kubelet|containerd|haproxy").out == pids
        assert difference(state, snapshot(machine)) == []


def test_drift_is_shown_and_repaired(cp: Machine) -> None:
    cp.run("chmod", "0644", "/etc/kubernetes/manifests/kube-scheduler.yaml")
    cp.run("rm", "/etc/sysctl.d/99-kubeboot.conf")
    shown = cp.run("kubeboot", "init", "--dry-run")
    assert "/etc/sysctl.d/99-kubeboot.conf" in shown.out + shown.err
    assert "kube-scheduler.yaml" in shown.out + shown.err
    cp.run("kubeboot", "init")
    assert cp.run("stat", "-c", "%a", "/etc/kubernetes/manifests/kube-scheduler.yaml").out.strip() == "600"
    again = cp.run("kubeboot", "init", "--dry-run")
    assert "nothing would change" in (again.out + again.err).lower()


def test_an_image_that_a_power_loss_has_damaged_is_unpacked_again(
    cp: Machine, workers: tuple[Machine, ...]
) -> None:
    workers[1].run("sh", "-c", containerd_snapshots.EMPTY_IMAGE)
    found = workers[1].run("kubeboot", "doctor", check=False).out
    assert "[ERROR Image-kube-proxy]" in found and "/usr/local/bin/kube-proxy" in found
    workers[1].run(*join_command(cp))
    eventually("kube-proxy runs", 60, lambda: workers[1].run("pgrep", "-x", "kube-proxy", check=False).out)


def test_clients_of_the_only_api_server_stay_connected_while_it_is_paused(cp: Machine) -> None:
    pause = "sleep 2; pkill -STOP -x kube-apiserver; sleep 4; pkill -CONT -x kube-apiserver"
    watch = f"kubectl --kubeconfig {ADMIN} get --raw '/api/v1/namespaces?watch=1&timeoutSeconds=9' >/dev/null"
    assert int(cp.run("bash", "-c", f"({pause}) & {watch} && echo $SECONDS").out) >= 9


def test_reset_leaves_nothing_behind_and_is_idempotent(lab: Lab, cp: Machine, before: Snapshots) -> None:
    cp.run("sh", "-euc", FAIL_RENEWAL)
    for machine in lab.machines[::-1] * 2:
        machine.run("kubeboot", "reset", "--yes")
        assert difference(before[machine.name], snapshot(machine)) == []
        failed = machine.run("systemctl", "list-units", "--failed", "--no-legend", "kube*", "containerd*")
        assert failed.out == ""
