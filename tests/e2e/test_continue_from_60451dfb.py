"""An operator updates kubeboot from commit 60451dfb, and uses its records of snapshots and addons.

The operator then writes the same addon, that of docs/writing-addons.md, for the current kubeboot. Finally,
the machine is set up again from a bundle with the earlier images.
"""

from __future__ import annotations

import json
import urllib.request
from pathlib import Path

import pytest
from lablib import lock

from kubeboot.components.network import cni_config
from tests.e2e.support import addons, earlier
from tests.e2e.support.addons import same_objects
from tests.e2e.support.earlier import NEWEST, PATIENT
from tests.e2e.support.harness import Lab, Machine, await_health, eventually, ill
from tests.e2e.support.kube import kubectl
from tests.e2e.support.own_addon import ENABLE, PAGE, give_files, give_image, greeting

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines()]


def test_the_earlier_kubeboot_enables_an_addon_and_saves_snapshots(
    lab: Lab, cp: Machine, place: Path
) -> None:
    earlier.share_bundle(lab, lock.load())
    earlier.install(cp, earlier.WITH_ADDONS, f"{NEWEST}single: true")
    earlier.make_cluster(cp)
    give_image(lab, place)
    give_files(cp, place)
    cp.run(*earlier.KUBEBOOT, *ENABLE[1:], "--set", "greeting=welcome")
    cp.run("rm", "-r", "/root/addons")
    earlier.save_snapshot(cp)
    cp.run(*earlier.KUBEBOOT, "etcd", "snapshot", "save")


@pytest.mark.parametrize("name", ["latest", earlier.SNAPSHOT], ids=["before-init", "after-init"])
def test_a_snapshot_is_restored(cp: Machine, name: str) -> None:
    earlier.restore_snapshot(cp, name)
    cp.run("kubeboot", "init", *PATIENT)
    if cp.run("test", "-L", cni_config.PATH, check=False).code == 0:
        # The kubelet's watch had not reconnected, so flannel's new pod ran the earlier version's hook.
        assert "Drift-node/cni-config" in "".join(ill(cp))
        cp.run("kubeboot", "init", *PATIENT)
    await_health(cp)


def test_the_addon_is_listed_reconfigured_and_removed(cp: Machine) -> None:
    assert addons.enabled(cp) == ["hello"]
    eventually("the recorded option", 120, lambda: greeting(cp) == "welcome")
    addons.enable(cp, "hello", "--set", "greeting=again")
    eventually("the new option", 120, lambda: greeting(cp) == "again")
    addons.disable(cp, "hello")
    assert "namespace/hello" not in kubectl(cp, "get", "namespaces", "-o", "name").split()


def test_a_missing_image_is_reported_before_anything_changes(cp: Machine, place: Path) -> None:
    give_files(cp, place, "docker.io/library/busybox:0.0.1")
    with same_objects(cp):
        done = cp.run(*ENABLE, check=False)
    assert (done.code, "KB_ADDON_IMAGES" in done.err) == (3, True), done.err
    assert "cp-1 lacks docker.io/library/busybox:0.0.1" in done.err


def test_the_example_addon_from_the_documentation_works(cp: Machine, place: Path) -> None:
    give_files(cp, place)
    with same_objects(cp):
        assert "create Deployment hello/hello" in cp.run(*ENABLE, "--dry-run").out
        cp.run(*ENABLE, "--set", "greeting=welcome")
        assert greeting(cp) == "welcome"
        cp.run("rm", "-r", "/root/addons")
        assert addons.enable(cp, "hello")["changed"] == 0
        cp.run("kubeboot", "init")
        assert addons.enabled(cp) == ["hello"]
        assert ill(cp) == []
        addons.disable(cp, "hello")


def test_open_prints_a_token_for_a_page_with_its_own_login(cp: Machine, place: Path) -> None:
    give_files(cp, place, more=f"page: {PAGE}\nlogin: hello/default\n")
    cp.run(*ENABLE)
    with addons.opening("hello", cp) as output:
        address, token = (output.readline().strip() for _ in range(2))
        page = addons.Page(address, urllib.request.build_opener(urllib.request.ProxyHandler({})))
        assert [json.loads(page.get("")) for _ in range(3)] == [{"greeting": "hello"}] * 3
    who = cp.run("kubectl", "--kubeconfig", "/dev/null", "--server", f"https://{cp.address}:6443",
                      "--insecure-skip-tls-verify", "--token", token, "auth", "whoami").out  # fmt: skip
    assert "system:serviceaccount:hello:default" in who
    addons.disable(cp, "hello")


def test_the_earlier_keepalived_image_acquires_a_virtual_ip(lab: Lab, cp: Machine) -> None:
    """Before 2.3, keepalived resolves Alpine's link /usr/bin/wget, and starts it under the name busybox."""
    cp.run("kubeboot", "reset", "--yes", *PATIENT)
    virtual = cp.address.rpartition(".")[0] + ".100"
    earlier.share_bundle(lab, lock.load(previous=True))
    cp.put(earlier.CONFIG, earlier.HEAD.encode())
    cp.run("kubeboot", "init", "--config", earlier.CONFIG, "--virtual-ip", virtual)
    assert "keepalived:2.2." in cp.run("cat", "/etc/kubernetes/manifests/keepalived.yaml").out
    assert f"{virtual}/32" in cp.run("ip", "-brief", "address").out
