"""MetalLB and monitoring on machines whose firewalls drop traffic by default."""

from __future__ import annotations

import json
import urllib.parse

import pytest

from tests.e2e.support.harness import Lab, Machine, eventually, ill
from tests.e2e.support.kube import kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.test_firewall import RULES

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=2, addons=True)]

METRICS = "/api/v1/namespaces/monitoring/services/victoria-metrics:8428/proxy/api/v1/query?query="


def reaches(machine: Machine, other: Machine, port: int) -> bool:
    """Return whether `machine` can open a TCP connection to this port of `other`."""
    connect = f"exec 3<>/dev/tcp/{other.address}/{port}"
    return machine.run("timeout", "3", "bash", "-c", connect, check=False).code == 0


def query(cp: Machine, expression: str) -> list[object]:
    found = json.loads(kubectl(cp, "get", "--raw", METRICS + urllib.parse.quote(expression)))
    return list(found["data"]["result"])


def test_addon_components_reach_each_other_through_the_firewalls(lab: Lab, cp: Machine) -> None:
    for machine in lab.machines:
        machine.run("nft", "-f", "-", stdin=RULES)
    cp.run("kubeboot", "init", "--open-firewall")
    workers = (lab["worker-1"], lab["worker-2"])
    for worker in workers:
        worker.run(*join_command(cp), "--open-firewall")
    network = cp.address.rpartition(".")[0]
    cp.run("kubeboot", "addon", "enable", "metallb", "--set", f"addresses={network}.200-{network}.210")
    for first, second in (workers, workers[::-1]):
        eventually(f"{first.name} finds the other speaker", 60, lambda a=first, b=second: reaches(a, b, 7946))
    cp.run("kubeboot", "addon", "enable", "local-path")
    cp.run("kubeboot", "addon", "enable", "victoria-metrics")
    eventually(
        "all machines are measured", 180, lambda: len(query(cp, 'up{job=~".*node-exporter.*"} == 1')) == 3
    )
    eventually("nothing is out of reach", 60, lambda: query(cp, "up == 0") == [])
    assert [line for machine in lab.machines for line in ill(machine)] == []
