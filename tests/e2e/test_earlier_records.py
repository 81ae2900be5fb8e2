"""The current kubeboot uses snapshots and an addon from earlier versions. These tests run in order."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from lablib import lock

from tests.e2e.support import earlier
from tests.e2e.support.earlier import PATIENT
from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.kube import configmaps, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.test_own_addon import ENABLE, IMAGE, give_files, give_image

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]

SNAPSHOT = "/root/earlier.db"
GREETING = "/api/v1/namespaces/hello/services/hello:80/proxy/index.json"


@pytest.fixture(scope="module")
def lab(lab: Lab) -> Lab:
    earlier.share_bundle(lab, lock.load())
    return lab


@pytest.fixture(scope="module", params=[earlier.WITH_ADDONS, earlier.OLDEST])
def commit(
    request: pytest.FixtureRequest, lab: Lab, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[str]:
    """Yield an earlier commit after it has created a cluster with data, snapshots and any supported addon."""
    cp = lab["cp-1"]
    for machine in lab.machines:
        earlier.install(machine, request.param, earlier.NEWEST)
    earlier.make_cluster(cp, lab["worker-1"])
    kubectl(cp, "create", "configmap", "kept")
    kubectl(cp, "create", "secret", "generic", "db", "--from-literal=password=1")
    if request.param == earlier.WITH_ADDONS:
        give_image(lab, tmp_path_factory.mktemp("image"))
        give_files(cp, tmp_path_factory.mktemp("addon"), IMAGE)
        cp.run(*earlier.KUBEBOOT, *ENABLE[1:], "--set", "greeting=welcome")
        cp.run("rm", "-r", "/root/addons")
        cp.run(*earlier.KUBEBOOT, "etcd", "snapshot", "save")
    cp.run(*earlier.KUBEBOOT, "etcd", "snapshot", "save", SNAPSHOT)
    yield request.param
    for machine in reversed(lab.machines):
        machine.run("kubeboot", "reset", "--yes", *PATIENT)
    cp.run("rm", SNAPSHOT)


def restore(cp: Machine, snapshot: str) -> None:
    """Restore a snapshot, and assert that deleted objects are back and newer objects are gone."""
    kubectl(cp, "delete", "configmap/kept", "secret/db")
    kubectl(cp, "create", "configmap", "later")
    cp.run("kubeboot", "etcd", "snapshot", "restore", snapshot, "--yes", *PATIENT)
    assert {"configmap/kept", "configmap/later"} & set(configmaps(cp)) == {"configmap/kept"}
    assert kubectl(cp, "get", "secret", "db", "-o", "jsonpath={.data.password}") == "MQ=="


def run_again(lab: Lab) -> None:
    """Run the current `init` and `join`, and wait until doctor finds no problems."""
    cp = lab["cp-1"]
    cp.run("kubeboot", "init", *PATIENT)
    lab["worker-1"].run(*join_command(cp), *PATIENT)
    cp.run("kubeboot", "init", *PATIENT)  # the API server verifies kubelets once all have a certificate
    await_health(*lab.machines)


def greeting(cp: Machine) -> str:
    done = cp.run(
        "kubectl", "--kubeconfig", "/etc/kubernetes/admin.conf", "get", "--raw", GREETING, check=False
    )
    return str(json.loads(done.out)["greeting"]) if done.code == 0 else ""


def test_a_snapshot_is_restored_on_the_machine_as_the_earlier_kubeboot_left_it(
    cp: Machine, commit: str
) -> None:
    restore(cp, "latest" if commit == earlier.WITH_ADDONS else SNAPSHOT)


def test_a_snapshot_is_restored_after_the_current_kubeboot_has_updated_the_cluster(
    lab: Lab, commit: str
) -> None:
    run_again(lab)
    restore(lab["cp-1"], SNAPSHOT)
    run_again(lab)


def test_the_earlier_addon_is_listed_reconfigured_and_removed(cp: Machine, commit: str) -> None:
    listed = [line.split()[:2] for line in cp.run("kubeboot", "addon", "list").out.splitlines()]
    enabled = [name for name, state in listed if state == "enabled"]
    assert enabled == (["hello"] if commit == earlier.WITH_ADDONS else [])
    for name in enabled:
        eventually("the option of its first day", 120, lambda: greeting(cp) == "welcome")
        cp.run("kubeboot", "addon", "enable", name, "--set", "greeting=again")
        eventually("the new option", 120, lambda: greeting(cp) == "again")
        cp.run("kubeboot", "addon", "disable", name)
        assert f"namespace/{name}" not in kubectl(cp, "get", "namespaces", "-o", "name").split()
