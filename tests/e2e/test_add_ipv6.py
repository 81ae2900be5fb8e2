"""Add IPv6 to a running IPv4 cluster without disruption, even if `up` is killed partway through."""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.support.harness import Lab, Machine, restarts
from tests.e2e.support.ip_families import DUAL_STACK, WEB, check_network
from tests.e2e.support.kube import ADMIN, get, items, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.workstation import kubeboot

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=3, workers=2, ipv6=True),
]

REPLACED = "ipv6/range-worker-1:after-8:kill"
"""Kills the run after the Node object is replaced, but before the workstation receives the result."""
EXCEPT = (
    "kube-flannel-",
    "kube-proxy-",
    "kube-apiserver-",
    "kube-controller-manager-",
    "kube-scheduler-",
    "haproxy-cp-",
)
"""Pods that get new settings, and the scheduler, which may exit when its API server stops."""
CLIENT = """
while [ ! -e /root/stop ]; do
  curl -s -o /dev/null -m 5 "http://$1" || echo "$? $(date)" >>/root/failed
  echo >>/root/asked
  sleep 0.1
done
"""


def pods(cp: Machine) -> dict[str, tuple[Any, ...]]:
    """Return the UID, IP address and restart count of each pod."""
    return {
        pod["metadata"]["name"]: (
            pod["metadata"]["uid"],
            pod["status"].get("podIP"),
            sum(map(restarts, pod["status"].get("containerStatuses", ()))),
        )
        for pod in items(cp, "pods", "-A")
        if not pod["metadata"]["name"].startswith(EXCEPT) and "deletionTimestamp" not in pod["metadata"]
    }


@contextlib.contextmanager
def clients(lab: Lab, address: str) -> Iterator[None]:
    """Send ten requests per second to a Service from each machine, and assert that none fails."""
    for machine in lab.machines:
        machine.run("sh", "-c", "cat >/root/client", stdin=CLIENT.encode())
        machine.run("systemd-run", "--unit=client", "sh", "/root/client", address)
    yield
    for machine in lab.machines:
        machine.run("touch", "/root/stop")
        asked = int(machine.run("wc", "-l", "/root/asked").out.split()[0])
        failed = machine.run("cat", "/root/failed", check=False).out
        assert asked > 100 and not failed, f"{machine.name}: of {asked} requests failed: {failed}"


def test_a_running_cluster_gets_ipv6(lab: Lab, cp: Machine, tmp_path: Path) -> None:
    kubeboot(lab, "up")
    web = WEB.replace(", ipFamilyPolicy: PreferDualStack", "")
    cp.run("kubectl", "--kubeconfig", ADMIN, "apply", "-f", "-", stdin=web.encode())
    kubectl(cp, "rollout", "status", "daemonset/web", "--timeout=120s")
    kubectl(cp, "-n", "kube-system", "rollout", "status", "deployment/coredns", "--timeout=120s")
    service: Any = get(cp, "service", "web")
    config = tmp_path / "cluster.yaml"
    config.write_text(DUAL_STACK)
    command = ("up", "--config", str(config))
    assert "adding IPv6 is permanent" in kubeboot(lab, "plan", "--config", str(config), code=10).out
    assert "nothing was changed" in kubeboot(lab, *command, code=2).err
    before = pods(cp)
    with clients(lab, service["spec"]["clusterIP"]):
        kubeboot(lab, *command, "--yes", code=-signal.SIGKILL, KUBEBOOT_FAIL=REPLACED)
        node: Any = get(cp, "node", "worker-1")
        assert len(node["spec"]["podCIDRs"]) == 2
        refused = lab["worker-2"].run(*join_command(cp), check=False)
        assert (refused.code, "KB_IPV6" in refused.err) == (7, True), refused.err
        kubeboot(lab, *command)
    assert pods(cp) == before
    assert "5 unchanged" in kubeboot(lab, *command).err
    kubectl(cp, "rollout", "restart", "daemonset/web")
    check_network(lab, [4, 6])
