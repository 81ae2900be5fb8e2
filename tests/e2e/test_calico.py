"""A new cluster with Calico as its pod network. These tests run in order on the same machines."""

from __future__ import annotations

import json

import pytest

from tests.e2e.support import calico
from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.ip_families import WEB
from tests.e2e.support.kube import ADMIN, FETCH, items, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.test_other_pod_network import CONFIG, INIT

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]

DENY_ALL = b"""
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {}, policyTypes: [Ingress]}
"""


def reaches(cp: Machine, host: str = "") -> bool:
    """Return whether one pod reaches this host, by default the pod on the other machine."""
    client, server = items(cp, "pods", "-l", "app=web")
    fetch = ("kubectl", "--kubeconfig", ADMIN, "exec", client["metadata"]["name"], "--", *FETCH)
    return "It works" in cp.run(*fetch, f"http://{host or server['status']['podIP']}", check=False).out


def test_pods_reach_each_other_and_services(lab: Lab, cp: Machine) -> None:
    cp.run(*INIT, "--config", "-", stdin=CONFIG)
    lab["worker-1"].run(*join_command(cp))
    calico.install(lab)
    kubectl(cp, "apply", "-f", "-", stdin=WEB.encode())
    kubectl(cp, "rollout", "status", "daemonset/web", "--timeout=120s")
    eventually("a response from the other machine", 30, lambda: reaches(cp))
    eventually("a response from the Service", 90, lambda: reaches(cp, "web.default.svc.cluster.local"))


def test_calico_enforces_network_policies(cp: Machine) -> None:
    assert reaches(cp)
    kubectl(cp, "apply", "-f", "-", stdin=DENY_ALL)
    eventually("the policy to take effect", 30, lambda: not reaches(cp))


def test_the_machines_are_healthy_and_the_same_commands_change_nothing(lab: Lab, cp: Machine) -> None:
    await_health(*lab.machines)
    for machine, command in ((cp, ["kubeboot", "init"]), (lab["worker-1"], join_command(cp))):
        assert json.loads(machine.run(*command, "-o", "json").out.splitlines()[-1])["changed"] == 0


def test_reset_reports_what_calico_leaves_behind(lab: Lab) -> None:
    done = lab["worker-1"].run("kubeboot", "reset", "--yes")
    assert "vxlan.calico" in done.err and "/var/lib/calico" in done.err
