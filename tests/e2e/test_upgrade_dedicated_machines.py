"""Upgrade and roll back a cluster with dedicated etcd and load balancer machines.

kubeboot's own connections to the API stall regularly, with the default timeouts.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.e2e.support.harness import Lab, Machine, await_health
from tests.e2e.support.kube import (
    get,
    kubectl,
)
from tests.e2e.support.stalls import stalled_api
from tests.e2e.support.upgrading import (
    NEW,
    OLD,
    make_old_cluster,
    require_version,
)
from tests.e2e.support.workstation import kubeboot

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(balancers=1, etcd=1, since="1.36"),
]


def etcd_version(lab: Lab) -> str:
    status = json.loads(lab["etcd-1"].run("kubeboot", "etcd", "status", "-o", "json").out)
    return str(status["members"][0]["version"])


def test_up_creates_a_cluster_of_the_previous_minor_version(lab: Lab, cp: Machine, place: Path) -> None:
    with stalled_api(lab):
        make_old_cluster(lab, place)
    assert etcd_version(lab).startswith("3.6.")
    kubectl(cp, "create", "configmap", "kept", "--from-literal=a=b")


@pytest.mark.parametrize(
    ("command", "version", "etcd"), [("apply 1.37", NEW, "3.7."), ("abort", OLD, "3.6.")]
)
def test_every_machine_gets_the_version(lab: Lab, cp: Machine, command: str, version: str, etcd: str) -> None:
    with stalled_api(lab):
        kubeboot(lab, "upgrade", *command.split())
    require_version(lab, version)
    assert etcd_version(lab).startswith(etcd)
    assert get(cp, "configmap", "kept")["data"] == {"a": "b"}
    await_health(lab["etcd-1"], lab["lb-1"])


@pytest.mark.parametrize(
    ("command", "delay"),
    [("verify", 0.0), ("verify", 3.0), ("doctor", 0.0), ("doctor", 0.5), ("status", 0.0)],
)
def test_a_stall_is_not_reported_as_a_fault(lab: Lab, command: str, delay: float) -> None:
    with stalled_api(lab, delay):
        kubeboot(lab, command)
