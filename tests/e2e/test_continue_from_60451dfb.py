"""An operator updates kubeboot from commit 60451dfb, and uses its records of snapshots and addons.

Afterwards the machine is set up again from a bundle with the images of that time.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from lablib import lock

from tests.e2e.support import addons, earlier, own_addon
from tests.e2e.support.earlier import NEWEST, PATIENT
from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.kube import kubectl

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines()]


def test_the_earlier_kubeboot_enables_an_addon_and_saves_snapshots(
    lab: Lab, cp: Machine, place: Path
) -> None:
    earlier.share_bundle(lab, lock.load())
    earlier.install(cp, earlier.WITH_ADDONS, f"{NEWEST}single: true")
    earlier.make_cluster(cp)
    own_addon.give_image(lab, place)
    own_addon.give_files(cp, place)
    cp.run(*earlier.KUBEBOOT, *own_addon.ENABLE[1:], "--set", "greeting=welcome")
    cp.run("rm", "-r", "/root/addons")
    earlier.save_snapshot(cp)
    cp.run(*earlier.KUBEBOOT, "etcd", "snapshot", "save")


@pytest.mark.parametrize("name", ["latest", earlier.SNAPSHOT], ids=["before-init", "after-init"])
def test_a_snapshot_is_restored(cp: Machine, name: str) -> None:
    earlier.restore_snapshot(cp, name)
    cp.run("kubeboot", "init", *PATIENT)
    await_health(cp)


def test_the_addon_is_listed_reconfigured_and_removed(cp: Machine) -> None:
    assert addons.enabled(cp) == ["hello"]
    eventually("the recorded option", 120, lambda: own_addon.greeting(cp) == "welcome")
    addons.enable(cp, "hello", "--set", "greeting=again")
    eventually("the new option", 120, lambda: own_addon.greeting(cp) == "again")
    addons.disable(cp, "hello")
    assert "namespace/hello" not in kubectl(cp, "get", "namespaces", "-o", "name").split()


def test_the_earlier_keepalived_image_acquires_a_virtual_ip(lab: Lab, cp: Machine) -> None:
    """Before 2.3, keepalived resolves Alpine's link /usr/bin/wget, and starts it under the name busybox."""
    cp.run("kubeboot", "reset", "--yes", *PATIENT)
    virtual = cp.address.rpartition(".")[0] + ".100"
    earlier.share_bundle(lab, lock.load(previous=True))
    cp.put(earlier.CONFIG, earlier.HEAD.encode())
    cp.run("kubeboot", "init", "--config", earlier.CONFIG, "--virtual-ip", virtual)
    assert "keepalived:2.2." in cp.run("cat", "/etc/kubernetes/manifests/keepalived.yaml").out
    assert f"{virtual}/32" in cp.run("ip", "-brief", "address").out
