"""A restore keeps access withdrawn. What it cannot know, it names with the commands that withdraw it."""

from __future__ import annotations

import datetime

import pytest

from kubeboot.base import clocks
from kubeboot.base.paths import PKI_DIR
from tests.cluster.protections.scene import WAYS, Scene
from tests.fakes.datacentre.centre import PASSPHRASE
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
LEAKED, KEPT = "leaked.0123456789abcdef", "wanted.0123456789abcdef"
DEDICATED = "e-1 cp-1 w-1 w-2"
RBAC = "rbac.authorization.k8s.io/v1"


def is_blocked(scene: Scene, node: str) -> bool:
    policy = scene.store.get("validatingadmissionpolicybindings", f"kubeboot-removed-{node}")
    return bool(policy) and not scene.store.get("nodes", node)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("machines", ["cp-1 w-1 w-2", long(DEDICATED)])
def test_a_token_a_person_and_a_stolen_worker_are_locked_out_again(way: str, machines: str) -> None:
    scene = Scene(machines)
    scene.local(f"token create {LEAKED} --ttl 0")
    scene.local("access issue eve --role view")
    scene.save(way)
    scene.centre["w-2"].power_off()
    scene.machines = machines.removesuffix(" w-2")
    for line in ("token delete leaked", "access revoke eve", "node remove w-2 --force"):
        scene.local(line)
    assert LEAKED not in scene.restore().text
    if (way, machines) == ("backup", DEDICATED):  # etcd has survived with its data
        assert not scene.warnings
    else:
        for protection in () if way in ("snapshot", "stopped etcd") else ("personal-access", "removed-nodes"):
            assert not scene.warnings[protection][0]["certain"]
            if (way, machines, protection) != ("lost data", DEDICATED, "removed-nodes"):
                scene.follow(protection)
            else:  # the list has every Node, and the operator chooses
                scene.local(scene.warnings[protection][0]["commands"][-1].removeprefix("sudo kubeboot"))
    assert not scene.store.get("secrets", "kube-system/bootstrap-token-leaked") and is_blocked(scene, "w-2")
    assert not any(":eve:" in name for name in scene.store.tables["clusterrolebindings"])
    assert way == "lost data" or scene.store.get("nodes", "w-1")


@pytest.mark.parametrize("is_running", [False, long(True)])
def test_up_removes_a_removed_worker_again_after_a_restore(is_running: bool) -> None:
    scene = Scene()
    scene.save("backup")
    scene.centre["w-2"].power_off()
    scene.machines = "cp-1 w-1"
    scene.fleet("up --yes")
    if is_running:
        scene.centre["w-2"].power_on()
    scene.restore()
    scene.fleet("up --yes")
    assert is_blocked(scene, "w-2")


@pytest.mark.long
def test_a_copy_of_a_cluster_that_was_off_never_changes_its_workers() -> None:
    scene = Scene()
    scene.save("backup")
    scene.centre["cp-1"].power_off()
    config = scene.centre.config("cp-2")
    scene.local(f"restore saved {PASSPHRASE} --config {config}", "workstation")
    scene.centre["cp-1"].power_on()
    scene.centre.wait()
    for line in (f"up --yes --config {config}", "up --yes --from cp-2", "down --yes --from cp-2"):
        centre = scene.centre.fork()
        assert not any(each.where is centre["w-1"] for each in centre.run(line).changes), line


def test_the_list_precedes_the_question() -> None:
    scene = Scene()
    scene.local(f"token create {LEAKED}")
    scene.save("snapshot")
    scene.local("token delete leaked")
    result = scene.centre.run("etcd snapshot restore saved", on="cp-1", answers="no\n")
    assert result.err.index("bootstrap tokens leaked") < result.err.index("continue?") and not result.changes


def test_only_what_was_withdrawn_is_listed(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = Scene()
    for line in (f"token create {KEPT} --ttl 0", f"token create {LEAKED} --ttl 1h", "node remove w-2"):
        scene.local(line)
    scene.save("snapshot")
    scene.local("token delete leaked")
    later = clocks.utc_now() + datetime.timedelta(hours=2)
    monkeypatch.setattr(clocks, "utc_now", lambda: later)
    assert "protections" not in scene.restore().text and not scene.warnings


@pytest.mark.long
def test_a_replaced_token_and_a_machine_that_came_and_went_stay_out() -> None:
    scene = Scene("cp-1 w-1")
    scene.local(f"token create {LEAKED}")
    scene.save("snapshot")
    scene.machines += " w-2"
    scene.fleet("up")
    for line in ("node remove w-2", "token delete leaked", "token create leaked.fedcba9876543210"):
        scene.local(line)
    scene.restore()
    assert is_blocked(scene, "w-2") and not scene.store.get("secrets", "kube-system/bootstrap-token-leaked")


@pytest.mark.parametrize("way", ["snapshot", long("backup")])
def test_uploaded_certificates_do_not_return(way: str) -> None:
    scene = Scene()
    scene.local("certs upload")
    scene.save(way)
    scene.local("certs upload")
    scene.restore()
    assert not scene.store.get("secrets", "kube-system/kubeadm-certs")


KEY_FILES = {
    "sa": "sa.key",
    "encryption": "encryption.yaml",
    "front-proxy-ca": "front-proxy-ca.key",
    "etcd-ca": "etcd/ca.key",
    "ca": "ca.key",
}


@pytest.mark.long
@pytest.mark.parametrize("subject", KEY_FILES)
def test_a_retired_key_of_a_backup_is_retired_again(subject: str) -> None:
    scene, path = Scene("cp-1 w-1"), f"{PKI_DIR}/{KEY_FILES[subject]}"
    retired = scene.centre["cp-1"].content(path)
    scene.save("no survivors" if subject == "ca" else "backup")
    scene.fleet(f"certs rotate-ca {subject}")
    scene.restore()
    assert scene.centre["cp-1"].content(path) == retired
    scene.follow("keys")
    assert scene.centre["cp-1"].content(path) != retired


def test_the_secrets_of_a_snapshot_leave_the_retired_key_again() -> None:
    scene = Scene()
    scene.local(f"token create {LEAKED} --ttl 0")
    retired = scene.store.tables["secrets"]["kube-system/bootstrap-token-leaked"].key
    scene.save("snapshot")
    scene.fleet("certs rotate-ca encryption")
    scene.restore()
    assert list(scene.warnings) == ["keys"]
    scene.follow("keys")
    assert all(each.key != retired for each in scene.store.tables["secrets"].values())
    assert retired[2].encode() not in scene.centre["cp-1"].content(f"{PKI_DIR}/encryption.yaml")


@pytest.mark.long
@pytest.mark.parametrize("subject", ["ca", "front-proxy-ca"])
def test_only_a_snapshot_from_before_a_rotation_publishes_the_retired_ca(subject: str) -> None:
    before, after = Scene("cp-1 w-1"), Scene("cp-1 w-1")
    before.save("snapshot")
    for scene in (before, after):
        scene.fleet(f"certs rotate-ca {subject}")
    after.save("snapshot")
    for scene in (before, after):
        scene.restore()
    before.follow("published-authorities")
    assert not after.warnings


def test_the_operators_own_objects_are_listed() -> None:
    scene, enforce = Scene(), "pod-security.kubernetes.io/enforce"
    bob, eve = ({"kind": "User", "name": name} for name in ("bob", "eve"))
    for name in ("deleted", "narrowed", "widened"):
        subjects = [bob] if name == "widened" else [bob, eve]
        scene.store.ensure(RBAC, "RoleBinding", {"name": name, "namespace": "default"}, subjects=subjects)
    scene.save("snapshot")
    store = scene.store
    store.delete("rolebindings", "default/deleted")
    for name, subjects in (("narrowed", [bob]), ("widened", [bob, eve])):
        store.ensure(RBAC, "RoleBinding", {"name": name, "namespace": "default"}, subjects=subjects)
    store.ensure("networking.k8s.io/v1", "NetworkPolicy", {"name": "deny", "namespace": "default"})
    store.ensure("v1", "Namespace", {"name": "default", "labels": {enforce: "restricted"}})
    text = scene.restore().text
    assert "default/narrowed" in text and "default/deny" in text and "widened" not in text
    assert f"`kubectl label --overwrite namespace default {enforce}=restricted`" in text
    scene.follow("rolebindings")
    assert not scene.store.get("rolebindings", "default/deleted")
