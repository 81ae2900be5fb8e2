"""A cluster with an external cloud provider, whose cloud controller manager is a custom addon."""

from __future__ import annotations

import json

import pytest

from tests.e2e.support.harness import SUPPORT, Lab, ill
from tests.e2e.support.kube import kubectl

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=1, workers=1, addons=True),
]

FILES = SUPPORT / "lab-cloud"
NODE = """\
apiVersion: kubeboot.io/v1alpha1
kind: Cluster
node:
  kubeletExtraArgs: [{name: cloud-provider, value: external}]
"""
CLUSTER = f"""\
{NODE}
addons:
  lab-cloud: {{}}
addonTemplates: {{directory: /root/addons}}
"""


def test_the_cloud_controller_initializes_the_nodes_and_coredns_starts(lab: Lab) -> None:
    cp = lab["cp-1"]
    for path in FILES.iterdir():
        cp.run("install", "-D", "/dev/stdin", f"/root/addons/lab-cloud/{path.name}", stdin=path.read_bytes())
    cp.run("tee", "/root/cluster.yaml", stdin=CLUSTER.encode())
    lab["worker-1"].run("tee", "/root/node.yaml", stdin=NODE.encode())
    cp.run("kubeboot", "init", "--config", "/root/cluster.yaml")
    pods = kubectl(cp, "get", "pods", "-n", "kube-system", "-l", "k8s-app=kube-dns", "-o", "json")
    assert {pod["status"]["phase"] for pod in json.loads(pods)["items"]} == {"Running"}
    join = cp.run("kubeboot", "token", "create", "--print-join-command").out.split()
    lab["worker-1"].run(*join, "--config", "/root/node.yaml")
    nodes = json.loads(kubectl(cp, "get", "nodes", "-o", "json"))["items"]
    assert {node["spec"]["providerID"] for node in nodes} == {"lab://cp-1", "lab://worker-1"}
    assert not any(
        "uninitialized" in taint["key"] for node in nodes for taint in node["spec"].get("taints", ())
    )
    assert ill(cp) == []
