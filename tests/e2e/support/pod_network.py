"""Observe, disturb and replace the pod network of a lab cluster."""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Iterator
from typing import Any

from tests.e2e.support.harness import SUPPORT, Lab, Machine, restarts
from tests.e2e.support.ip_families import WEB
from tests.e2e.support.kube import ADMIN, apply, get, items, kubectl
from tests.e2e.support.traffic import using

DROP_LARGE_PACKETS = b"""
table inet narrow {
  chain in { type filter hook input priority 0; udp dport 8472 meta length gt 1400 drop; }
}
"""
NAME, ADDRESS = "outside.example", "192.0.2.80"
RANGES = {"cp-1": "10.50.1.0/24", "worker-1": "10.50.2.0/24"}
BRIDGE = "own0"
PLUGINS = """
{"cniVersion": "1.0.0", "name": "own", "plugins": [
  {"type": "bridge", "bridge": "%s", "isGateway": true, "hairpinMode": true,
   "ipam": {"type": "host-local", "ranges": [[{"subnet": "%s"}]], "routes": [{"dst": "0.0.0.0/0"}]}},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}
"""


def findings(machine: Machine) -> dict[str, Any]:
    found = json.loads(machine.run("kubeboot", "doctor", "-o", "json", check=False).out)["findings"]
    return {each["name"]: each for each in found}


def follow(machine: Machine, finding: dict[str, str]) -> None:
    machine.run("env", f"KUBECONFIG={ADMIN}", "sh", "-ec", finding["hint"])


def use_name_server(lab: Lab, server: Machine) -> None:
    server.put("/root/name_server.py", (SUPPORT / "name_server.py").read_bytes())
    server.run(
        "systemd-run", "--unit=names", "python3", "/root/name_server.py", server.address, NAME, ADDRESS
    )
    for machine in lab.machines:
        machine.put("/etc/resolv.conf", f"nameserver {server.address}\n".encode())


def in_pods(cp: Machine, *argv: str) -> set[str]:
    names = kubectl(cp, "get", "pods", "-l", "app=web", "-o", "name").split()
    return {kubectl(cp, "exec", name, "--", *argv).strip() for name in names}


def install_network(lab: Lab) -> None:
    """Install the bridge plugin, and a static route to the pods of each other machine."""
    for machine in lab.machines:
        config = PLUGINS % (BRIDGE, RANGES[machine.name])
        machine.run("tee", "/etc/cni/net.d/10-own.conflist", stdin=config.encode())
        for other in lab.machines:
            if other != machine:
                machine.run("ip", "route", "add", RANGES[other.name], "via", other.address)


def deploy_web(cp: Machine) -> None:
    """Run a web server on each Node, with a single-stack Service, and wait for it and for CoreDNS."""
    apply(cp, WEB.replace(", ipFamilyPolicy: PreferDualStack", ""))
    kubectl(cp, "rollout", "status", "daemonset/web", "--timeout=180s")
    kubectl(cp, "-n", "kube-system", "rollout", "status", "deployment/coredns", "--timeout=180s")


@contextlib.contextmanager
def undisturbed(cp: Machine, *others: Machine) -> Iterator[None]:
    """Assert that pods keep running in the block, and that the web Service always answers these machines."""
    before, url = _pods(cp), f"http://{get(cp, 'service', 'web')['spec']['clusterIP']}/"
    with contextlib.ExitStack() as stack:
        clients = {each.name: stack.enter_context(using(each, "web", url, "5")) for each in (cp, *others)}
        yield
    for name, seen in clients.items():
        assert len(seen.good) > 100 and not seen.failed, f"{name}: {seen.failed}"
    assert _pods(cp) == before


def _pods(cp: Machine) -> dict[str, tuple[Any, ...]]:
    """Return the UID, address and restart count of each pod, except those that new IP ranges reconfigure.

    The scheduler is also left out, because it may exit when its API server stops.
    """
    reconfigured = "kube-(flannel|proxy|apiserver|controller-manager|scheduler)-|haproxy-cp-"
    return {
        pod["metadata"]["name"]: (
            pod["metadata"]["uid"],
            pod["status"].get("podIP"),
            sum(map(restarts, pod["status"].get("containerStatuses", ()))),
        )
        for pod in items(cp, "pods", "-A")
        if not re.match(reconfigured, pod["metadata"]["name"]) and "deletionTimestamp" not in pod["metadata"]
    }
