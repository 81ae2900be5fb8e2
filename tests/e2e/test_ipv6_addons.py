"""Addons and snapshots in an IPv6-only cluster."""

from __future__ import annotations

import pytest

from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.ip_families import IPV6, WEB, address, answers
from tests.e2e.support.kube import ADMIN, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.test_addon_ports import query

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1, addons=True, ipv6=True)]

SNAPSHOT = "/root/etcd.db"


def test_addons_work_over_ipv6(lab: Lab, cp: Machine) -> None:
    cp.run("kubeboot", "init", *IPV6)
    lab["worker-1"].run(*join_command(cp))
    prefix = address(cp).rpartition(":")[0]
    cp.run("kubeboot", "addon", "enable", "metallb", "--set", f"addresses={prefix}:200-{prefix}:20f")
    for name in ("metrics-server", "local-path", "victoria-metrics", "victoria-logs", "gateway"):
        cp.run("kubeboot", "addon", "enable", name)
    measured = 'up{job=~".*node-exporter.*"} == 1'
    eventually("both machines are measured", 180, lambda: len(query(cp, measured)) == 2)
    eventually("nothing is out of reach", 60, lambda: query(cp, "up == 0") == [])
    cp.run("kubectl", "--kubeconfig", ADMIN, "apply", "-f", "-", stdin=WEB.encode())
    kubectl(cp, "create", "ingress", "web", "--class=contour", "--rule=/*=web:80")
    outside = kubectl(cp, "get", "service", "-n", "projectcontour", "envoy", "-o", OUTSIDE).strip()
    eventually("the site answers through the gateway", 60, lambda: answers(lab["worker-1"], outside))


OUTSIDE = "jsonpath={.status.loadBalancer.ingress[0].ip}"


def test_a_snapshot_is_restored(lab: Lab, cp: Machine) -> None:
    kubectl(cp, "create", "configmap", "kept")
    cp.run("kubeboot", "etcd", "snapshot", "save", SNAPSHOT)
    kubectl(cp, "delete", "configmap", "kept")
    cp.run("kubeboot", "etcd", "snapshot", "restore", SNAPSHOT, "--yes")
    eventually("it is back", 60, lambda: "configmap/kept" in kubectl(cp, "get", "configmaps", "-o", "name"))
    for machine in lab.machines:
        await_health(machine, seconds=180)
