"""Third-party charts as addons on real machines: imported with Helm, enabled, upgraded and disabled."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from kubeboot import render
from tests.e2e.support import component_programs
from tests.e2e.support.harness import Lab, Machine, eventually, ill
from tests.e2e.support.kube import kubectl
from tests.e2e.test_addons import free_addresses, gives_addresses
from tests.e2e.test_own_addon import same_objects

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=1, workers=1, addons=True),
]

CA = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
METRICS = {"image": {"tag": "v0.8.1"}, "args": [f"--kubelet-certificate-authority={CA}"]}
"""The lab has only this version of the image."""


@pytest.fixture(scope="module")
def cluster(lab: Lab) -> Machine:
    """Create a cluster of a hardened control plane and a worker that have the charts' images."""
    cp = lab["cp-1"]
    cp.run("kubeboot", "init", "--profile", "hardened")
    lab["worker-1"].run(*cp.run("kubeboot", "token", "create", "--print-join-command").out.split())
    return cp


def give(cp: Machine, name: str, chart: Path, values: Mapping[str, Any], home: Path, *options: str) -> None:
    """Import a chart on the test host, and copy the addon to the machine."""
    helm = component_programs.build("helm", helm="helm.sh/helm/v4/cmd/helm")
    (home / "values.yaml").write_text(render.dump(values))
    command = (
        sys.executable,
        "-m",
        "kubeboot",
        "addon",
        "import",
        chart,
        "--name",
        name,
        "--replace",
        *options,
    )
    environment = {**os.environ, "PATH": f"{helm}:{os.environ['PATH']}"}
    subprocess.run((*command, "--values", "values.yaml"), cwd=home, env=environment, check=True)
    for path in (home / "addons" / name).iterdir():
        cp.run("install", "-D", "/dev/stdin", f"/root/addons/{name}/{path.name}", stdin=path.read_bytes())


def enable(cp: Machine, name: str, *options: str) -> int:
    """Enable an addon and return the number of changed objects."""
    command = ("kubeboot", "addon", "enable", name, "--templates", "/root/addons", "-o", "json")
    return int(json.loads(cp.run(*command, *options).out.splitlines()[-1])["changed"])


def test_a_chart_is_enabled_upgraded_and_disabled(cluster: Machine, tmp_path: Path) -> None:
    earlier, later = (
        component_programs.module_files("metrics-server", f"sigs.k8s.io/metrics-server@{version}")
        / "charts/metrics-server"
        for version in ("v0.7.2", "v0.8.1")
    )
    with same_objects(cluster):
        give(cluster, "metrics", earlier, METRICS, tmp_path)
        assert enable(cluster, "metrics") > 0
        eventually("metrics of both", 60, lambda: "worker-1" in kubectl(cluster, "top", "nodes"))
        give(cluster, "metrics", later, METRICS, tmp_path, "--option", "replicas")
        assert enable(cluster, "metrics", "--set", "replicas=2") > 0
        path = "jsonpath={.metadata.labels.helm\\.sh/chart} {.status.availableReplicas}"
        found = kubectl(cluster, "get", "deployment", "-n", "metrics", "metrics-metrics-server", "-o", path)
        assert found == "metrics-server-3.13.0 2"
        assert "worker-1" in kubectl(cluster, "top", "nodes")
        assert enable(cluster, "metrics") == 0
        assert ill(cluster) == []
        cluster.run("kubeboot", "addon", "disable", "metrics")


def test_a_chart_with_custom_resources_and_webhooks_works(cluster: Machine, tmp_path: Path) -> None:
    chart = component_programs.module_files("metallb", "go.universe.tf/metallb") / "charts/metallb"
    values = {"frrk8s": {"enabled": False}, "speaker": {"frr": {"enabled": False}}}
    pool = f"""
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {{name: pool, namespace: balancer}}
spec: {{addresses: [{free_addresses(cluster)}]}}
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {{name: pool, namespace: balancer}}
"""
    with same_objects(cluster):
        give(cluster, "balancer", chart, values, tmp_path)
        assert enable(cluster, "balancer") > 0
        assert enable(cluster, "balancer") == 0
        kubectl(cluster, "apply", "-f", "-", stdin=pool.encode())
        gives_addresses(cluster)
        kubectl(cluster, "delete", "-f", "-", stdin=pool.encode())
        cluster.run("kubeboot", "addon", "disable", "balancer")
