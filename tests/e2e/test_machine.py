"""A machine with a non-default umask, either iptables backend, and a pod that uses a host port."""

from __future__ import annotations

import re

import pytest

from tests.e2e.support.harness import Machine, difference, eventually, snapshot
from tests.e2e.support.kube import kubectl

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines()]

PORT = 8088
POD = f"""
apiVersion: v1
kind: Pod
metadata: {{name: web}}
spec:
  containers:
    - name: httpd
      image: httpd:2.4-alpine
      imagePullPolicy: IfNotPresent
      ports: [{{containerPort: 80, hostPort: {PORT}}}]
"""
MADE = (
    "/etc/kubernetes/haproxy",
    "/etc/kubernetes/manifests",
    "/etc/kubernetes/pki",
    "/usr/local/lib/kubeboot",
)
RULES = "nft -s list ruleset; for t in ip ip6; do ${t}tables-legacy-save; done 2>/dev/null | grep -- -A"
EMPTY_CHAIN = re.compile(r"^\tchain \S+ \{\n(\t\ttype .*policy accept;\n)?\t\}\n", re.MULTILINE)
"""iptables creates its built-in chains on first use and never removes them."""


def picture(machine: Machine) -> dict[str, str]:
    """Return a snapshot of the machine, plus its nftables and legacy iptables rules."""
    rules = machine.run("sh", "-c", RULES, check=False).out
    return {**snapshot(machine), "rules": EMPTY_CHAIN.sub("", rules)}


def modes(machine: Machine) -> list[str]:
    return machine.run("stat", "-c", "%a", *MADE).out.split()


@pytest.mark.parametrize(("umask", "iptables"), [("077", "nft"), ("027", "legacy")])
def test_init_succeeds_and_reset_restores_the_original_machine(
    cp: Machine, umask: str, iptables: str
) -> None:
    for tool in ("iptables", "ip6tables"):
        cp.run("update-alternatives", "--set", tool, f"/usr/sbin/{tool}-{iptables}")
        cp.run(tool, "--list", "--numeric")  # the first use by any program creates the lock file
    before = picture(cp)
    cp.run("sh", "-c", f"umask {umask}; exec kubeboot init --single")
    assert modes(cp) == ["755"] * len(MADE)

    cp.run("chmod", "700", MADE[0])
    cp.run("chmod", "777", MADE[-1])
    cp.run("kubeboot", "init", "--single")
    assert modes(cp) == ["755"] * len(MADE)

    kubectl_apply(cp, POD)
    fetch = ("curl", "-sf", "--max-time", "5", f"http://{cp.address}:{PORT}/")
    eventually("the pod to answer on its host port", 120, lambda: cp.run(*fetch, check=False).code == 0)
    cp.run("kubeboot", "reset", "--yes", "--force")
    assert difference(before, picture(cp)) == []


def kubectl_apply(cp: Machine, text: str) -> None:
    cp.run("kubectl", "--kubeconfig", "/etc/kubernetes/admin.conf", "apply", "-f", "-", stdin=text.encode())
    assert "web" in kubectl(cp, "get", "pods")
