"""Upgrade and roll back a cluster with dedicated etcd and load balancer machines."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.e2e.support.harness import Lab, await_health
from tests.e2e.support.kube import KUBECTL, versions
from tests.e2e.support.upgrading import NEW, OLD, make_old_cluster
from tests.e2e.support.workstation import kubeboot

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=1, workers=1, balancers=1, etcd=1),
]


def etcd_version(lab: Lab) -> str:
    status = json.loads(lab["etcd-1"].run("kubeboot", "etcd", "status", "-o", "json").out)
    return str(status["members"][0]["version"])


@pytest.mark.parametrize(
    ("command", "version", "etcd"), [(("apply", "1.37"), NEW, "3.7."), (("abort",), OLD, "3.6.")]
)
def test_every_machine_runs_the_expected_version(
    lab: Lab, tmp_path: Path, command: tuple[str, ...], version: str, etcd: str
) -> None:
    cp = lab["cp-1"]
    if version == NEW:
        make_old_cluster(lab, tmp_path)
        assert etcd_version(lab).startswith("3.6.")
        cp.run(*KUBECTL, "create", "configmap", "kept", "--from-literal=a=b")
    kubeboot(lab, "upgrade", *command)
    assert set(versions(lab).values()) == {version} and etcd_version(lab).startswith(etcd)
    assert cp.run(*KUBECTL, "get", "configmap", "kept", "-o", "jsonpath={.data.a}").out == "b"
    for machine in lab.machines:
        await_health(machine)
