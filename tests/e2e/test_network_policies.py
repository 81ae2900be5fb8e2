"""NetworkPolicies on real machines: reachability, enforcement delay, overhead, and enforcer failures."""

from __future__ import annotations

import dataclasses
import re
import statistics
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from kubeboot.components.network import network_policies
from tests.e2e.support.harness import Lab, Machine, eventually, repeatedly
from tests.e2e.support.kube import ADMIN, get, kubectl
from tests.e2e.support.on_machine import join_command

pytestmark = [pytest.mark.cluster, pytest.mark.machines(workers=1)]

PAGE = Path(__file__).parents[2] / "docs" / "security.md"
AT_ONCE = 2.0
"""Maximum seconds until a policy that the API server has accepted is enforced everywhere."""
HTTPD = """
  containers:
  - name: httpd
    image: httpd:2.4-alpine
    imagePullPolicy: IfNotPresent
    command: [httpd-foreground, -c, Listen 8080]
    readinessProbe: {httpGet: {port: 80}, periodSeconds: 1}
"""


@dataclasses.dataclass(frozen=True)
class Pod:
    """A web server pod that also acts as a client."""

    cp: Machine
    namespace: str
    name: str

    def status(self) -> dict[str, Any]:
        found: Any = get(self.cp, "pod", "-n", self.namespace, self.name)
        return dict(found["status"])

    def reaches(self, other: Pod, port: int = 80) -> bool:
        """Return whether a new connection to the other pod gets a response."""
        return self.runs("timeout", "1", "wget", "-qO-", f"http://{other.status()['podIP']}:{port}")

    def runs(self, *argv: str) -> bool:
        command = ("exec", "-n", self.namespace, self.name, "--", *argv)
        return self.cp.run("kubectl", "--kubeconfig", ADMIN, *command, check=False).code == 0


def apply(cp: Machine, text: str) -> None:
    cp.run("kubectl", "--kubeconfig", ADMIN, "apply", "-f", "-", stdin=text.encode())


@contextmanager
def policy(cp: Machine, spec: str, namespace: str = "shop") -> Iterator[None]:
    """Apply a NetworkPolicy with this spec, written in YAML flow style, during the block."""
    kind = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\n"
    apply(cp, f"{kind}metadata: {{name: tried, namespace: {namespace}}}\nspec: {spec}\n")
    try:
        yield
    finally:
        kubectl(cp, "delete", "networkpolicy", "-n", namespace, "tried")


@pytest.fixture(scope="module")
def pods(lab: Lab, cp: Machine) -> dict[str, Pod]:
    """Create a server, a friend and a stranger in one namespace, and a guest in another, on two machines."""
    cp.run("kubeboot", "init", "--single")
    lab["worker-1"].run(*join_command(cp))
    places = {
        "server": ("shop", "worker-1"),
        "friend": ("shop", "cp-1"),
        "stranger": ("shop", "worker-1"),
        "guest": ("street", "cp-1"),
    }
    for namespace in ("shop", "street"):
        kubectl(cp, "create", "namespace", namespace)
    made = {}
    for name, (namespace, node) in places.items():
        meta = f"{{name: {name}, namespace: {namespace}, labels: {{is: {name}}}}}"
        apply(cp, f"apiVersion: v1\nkind: Pod\nmetadata: {meta}\nspec:\n  nodeName: {node}{HTTPD}")
        made[name] = Pod(cp, namespace, name)
    for pod in made.values():
        kubectl(cp, "wait", "-n", pod.namespace, f"pod/{pod.name}", "--for=condition=Ready", "--timeout=120s")
    running = ("-n", "kube-system", "rollout", "status", f"ds/{network_policies.NAME}", "--timeout=60s")
    kubectl(cp, *running)
    return made


def reachable(pods: dict[str, Pod], port: int = 80) -> set[str]:
    """Return the names of the pods that can reach the server."""
    return {name for name, pod in pods.items() if name != "server" and pod.reaches(pods["server"], port)}


def test_without_a_policy_all_pods_reach_the_server(pods: dict[str, Pod]) -> None:
    assert reachable(pods) == reachable(pods, 8080) == {"friend", "stranger", "guest"}


FROM = "podSelector: {matchLabels: {is: server}}, ingress: [{from: "


@pytest.mark.parametrize(
    ("spec", "web", "other"),
    [
        ("{podSelector: {}, policyTypes: [Ingress]}", set(), set()),
        (f"{{{FROM}[{{podSelector: {{matchLabels: {{is: friend}}}}}}]}}]}}", {"friend"}, {"friend"}),
        (
            f"{{{FROM}[{{namespaceSelector: {{matchLabels: {{kubernetes.io/metadata.name: street}}}}}}]}}]}}",
            {"guest"},
            {"guest"},
        ),
        (
            "{podSelector: {}, ingress: [{ports: [{port: 80}]}]}",
            {"friend", "stranger", "guest"},
            set(),
        ),
    ],
    ids=["deny-all", "label", "namespace", "port"],
)
def test_a_policy_controls_which_pods_reach_the_server(
    cp: Machine, pods: dict[str, Pod], spec: str, web: set[str], other: set[str]
) -> None:
    with policy(cp, spec):
        eventually("the policy counts", AT_ONCE * 5, lambda: reachable(pods) == web)
        assert reachable(pods, 8080) == other
        ready = {c["type"]: c["status"] for c in pods["server"].status()["conditions"]}
        assert ready["Ready"] == "True", "the kubelet's own probes pass"
    eventually("everybody is back", AT_ONCE * 5, lambda: len(reachable(pods)) == 3)


def test_the_documented_policy_lets_an_api_server_reach_pods_on_other_machines(
    cp: Machine, pods: dict[str, Pod]
) -> None:
    found = re.search(r"^kubectl apply -f - <<END\n.*?^END$", PAGE.read_text(), re.DOTALL | re.MULTILINE)
    assert found is not None

    def answers(port: int) -> bool:
        path = f"/api/v1/namespaces/shop/pods/server:{port}/proxy/"
        argv = ("timeout", "3", "kubectl", "--kubeconfig", ADMIN, "get", "--raw", path)
        return cp.run(*argv, check=False).code == 0

    assert answers(80)
    with policy(cp, "{podSelector: {}, policyTypes: [Ingress]}"):
        eventually("the policy counts", AT_ONCE * 5, lambda: not reachable(pods))
        assert not answers(8080), "to this port the API server has no connection that could go on"
        cp.run("env", f"KUBECONFIG={ADMIN}", "bash", "-c", found[0])
        eventually("the API server is let in", AT_ONCE * 5, lambda: answers(8080))
        assert not reachable(pods)
        kubectl(cp, "delete", "networkpolicy", "-n", "shop", "machines")


def test_an_ip_block_with_an_exception_blocks_only_that_pod(cp: Machine, pods: dict[str, Pod]) -> None:
    address = pods["guest"].status()["podIP"]
    block = f"{{{FROM}[{{ipBlock: {{cidr: 10.244.0.0/16, except: [{address}/32]}}}}]}}]}}"
    with policy(cp, block):
        eventually("the guest is out", AT_ONCE * 5, lambda: reachable(pods) == {"friend", "stranger"})


def test_an_egress_policy_can_allow_only_dns(cp: Machine, pods: dict[str, Pod]) -> None:
    dns = "{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}"
    spec = f"""
  podSelector: {{matchLabels: {{is: stranger}}}}
  policyTypes: [Egress]
  egress: [{{to: [{dns}], ports: [{{port: 53, protocol: UDP}}, {{port: 53}}]}}]"""
    stranger, name = pods["stranger"], "kubernetes.default.svc.cluster.local"
    with policy(cp, spec):
        eventually("it reaches nobody", AT_ONCE * 5, lambda: not stranger.reaches(pods["server"]))
        assert all(stranger.runs("timeout", "5", "nslookup", name) for _ in range(5))
        assert pods["friend"].reaches(stranger), "who connects to it gets its answers"


# Enforcement delay: from the API server's response until new connections are refused.

ATTEMPTS = """
while :; do
  timeout 1 wget -qO /dev/null "http://$0" && cut -d' ' -f1 /proc/uptime
done
"""


@pytest.mark.parametrize("count", [20, pytest.param(100, marks=pytest.mark.long)])
def test_new_connections_are_refused_promptly(cp: Machine, pods: dict[str, Pod], count: int) -> None:
    """The policy selects many pods. The machines share a kernel, and therefore a clock."""
    crowd = f"""
apiVersion: apps/v1
kind: Deployment
metadata: {{name: crowd, namespace: shop}}
spec:
  replicas: {count}
  selector: {{matchLabels: {{is: crowd}}}}
  template:
    metadata: {{labels: {{is: crowd}}}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - {{name: idle, image: httpd:2.4-alpine, imagePullPolicy: IfNotPresent, command: [sleep, "100000"]}}
"""
    apply(cp, crowd)
    kubectl(cp, "-n", "shop", "rollout", "status", "deployment/crowd", "--timeout=600s")
    address = pods["server"].status()["podIP"]
    client = ("kubectl", "--kubeconfig", ADMIN, "-n", "shop", "exec", "friend", "--")
    cp.run(
        "sh", "-c", '"$@" >/run/accepted 2>/dev/null & sleep 2', "-", *client, "sh", "-c", ATTEMPTS, address
    )
    with policy(cp, "{podSelector: {}, policyTypes: [Ingress]}"):
        answered = _uptime(cp)
        cp.run("sleep", "6")
        accepted = [float(line) for line in cp.run("cat", "/run/accepted").out.split()]
    cp.run("pkill", "-f", "[e]xec friend")  # the brackets keep the pattern from matching itself
    kubectl(cp, "-n", "shop", "delete", "deployment", "crowd")
    assert len(accepted) > 10 and accepted[0] < answered, "they were accepted before"
    print(
        f"\n{count} more pods: the last new connection came {accepted[-1] - answered:+.2f} s after the answer"
    )
    assert accepted[-1] - answered < AT_ONCE


def _uptime(machine: Machine) -> float:
    return float(machine.run("cat", "/proc/uptime").out.split()[0])


# Failures of the enforcer, and restarts of kube-proxy and flannel.

ONLY_FRIENDS = f"{{{FROM}[{{podSelector: {{matchLabels: {{is: friend}}}}}}]}}]}}"


def _pids(machine: Machine) -> list[str]:
    return machine.run("pgrep", "-x", "netpol", check=False).out.split()


@pytest.mark.long
def test_pods_with_a_policy_get_no_new_connections_while_the_enforcer_is_down(
    lab: Lab, cp: Machine, pods: dict[str, Pod]
) -> None:
    worker = lab["worker-1"]
    with policy(cp, ONLY_FRIENDS):
        eventually("only the friend", AT_ONCE * 5, lambda: reachable(pods) == {"friend"})
        worker.run("systemctl", "stop", "kubelet")  # the kubelet would restart the enforcer
        worker.run("pkill", "-KILL", "-x", "netpol")
        try:
            eventually("nobody gets in", AT_ONCE * 5, lambda: not reachable(pods))
            assert pods["friend"].reaches(pods["stranger"]), "a pod without a policy is as it was"
            found = worker.run("kubeboot", "doctor", check=False).out
            assert "NetworkPolicies" in found and "cannot accept or open new connections" in found
        finally:
            worker.run("systemctl", "start", "kubelet")
        eventually("it is back", 60, lambda: reachable(pods) == {"friend"})


@pytest.mark.long
def test_a_killed_enforcer_restarts_automatically(lab: Lab, cp: Machine, pods: dict[str, Pod]) -> None:
    """Denied pods are never let in, and allowed pods are blocked only briefly."""
    worker, let_in = lab["worker-1"], []
    with policy(cp, ONLY_FRIENDS):
        eventually("only the friend", AT_ONCE * 5, lambda: reachable(pods) == {"friend"})
        before = _pids(worker)

        def knock() -> None:
            let_in.append(pods["stranger"].reaches(pods["server"]))

        with repeatedly(knock, 0.05):
            worker.run("pkill", "-KILL", "-x", "netpol")
            began = _uptime(worker)
            eventually("friends get in", 60, lambda: pods["friend"].reaches(pods["server"]))
            print(f"\nkilled: friends get in again after {_uptime(worker) - began:.1f} s")
        assert _pids(worker) != before and let_in and not any(let_in)


@pytest.mark.long
@pytest.mark.parametrize(
    ("namespace", "labels"), [("kube-system", "k8s-app=kube-proxy"), ("kube-flannel", "app=flannel")]
)
def test_a_policy_survives_a_restart_of_kube_proxy_or_flannel(
    cp: Machine, pods: dict[str, Pod], namespace: str, labels: str
) -> None:
    with policy(cp, ONLY_FRIENDS):
        eventually("only the friend", AT_ONCE * 5, lambda: reachable(pods) == {"friend"})
        kubectl(cp, "-n", namespace, "delete", "pods", "-l", labels)
        kubectl(cp, "-n", namespace, "wait", "pods", "-l", labels, "--for=condition=Ready", "--timeout=60s")
        assert reachable(pods) == {"friend"}


# Overhead.

CONNECT = """
import socket, statistics, sys, time
def once():
    began = time.perf_counter()
    socket.create_connection((sys.argv[1], 80), 5).close()
    return time.perf_counter() - began
print(statistics.median(once() for _ in range(2000)) * 1e6)
"""


@pytest.mark.long
def test_a_policy_adds_little_latency_to_a_new_connection(
    lab: Lab, cp: Machine, pods: dict[str, Pod]
) -> None:
    """Compare medians of 2000 pod-to-pod connections on one machine, alternating the policy off and on."""
    worker, address = lab["worker-1"], pods["server"].status()["podIP"]
    client = next(c for c in worker.host.containers() if c.pod == "stranger" and c.pid and not c.sandbox)

    def microseconds() -> float:
        return float(
            worker.run(
                "nsenter", "-t", str(client.pid), "-n", "python3", "-", address, stdin=CONNECT.encode()
            ).out
        )

    without, under = [], []
    for _ in range(5):
        without.append(microseconds())
        with policy(cp, "{podSelector: {matchLabels: {is: server}}, ingress: [{}]}"):
            cp.run("sleep", "1")
            under.append(microseconds())
    plain, judged = statistics.median(without), statistics.median(under)
    print(f"\na new connection: {plain:.0f} µs, {judged:.0f} µs where a policy selects the pod")
    assert judged - plain < 2000


@pytest.mark.long
def test_the_enforcer_uses_less_than_100_mib(lab: Lab, pods: dict[str, Pod]) -> None:
    for machine in lab.machines:
        [pid] = _pids(machine)
        status = dict(
            line.split(":", 1) for line in machine.run("cat", f"/proc/{pid}/status").out.splitlines()
        )
        resident = int(status["VmRSS"].split()[0]) / 1024
        print(f"\n{machine.name}: {resident:.0f} MiB")
        assert resident < 100


# Disabling and enabling enforcement.


@pytest.mark.long
def test_enforcement_can_be_disabled_and_enabled_again(lab: Lab, cp: Machine, pods: dict[str, Pod]) -> None:
    """Disabling also works where the enforcer has crashed. The plan lists policies that will take effect."""
    worker = lab["worker-1"]
    with policy(cp, ONLY_FRIENDS):
        worker.run("systemctl", "stop", "kubelet")
        worker.run("pkill", "-KILL", "-x", "netpol")
        worker.run("systemctl", "start", "kubelet")
        cp.run("kubeboot", "init", "--network-policies=false")
        eventually("everybody gets in", 60, lambda: len(reachable(pods)) == 3)
        cp.run("kubeboot", "init")
        assert len(reachable(pods)) == 3, "what nobody said again stays"
        plan = cp.run("kubeboot", "init", "--network-policies=true", "--dry-run")
        assert "shop/tried" in plan.out + plan.err
        cp.run("kubeboot", "init", "--network-policies=true")
        eventually("only the friend", 60, lambda: reachable(pods) == {"friend"})
