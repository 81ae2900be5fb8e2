"""Withdrawn access does not return with a restore, not even for a moment. Other deleted objects do."""

from __future__ import annotations

import functools
import itertools
import signal

import pytest

from kubeboot.base.paths import ADMIN_CONF
from kubeboot.cluster.protections import revocations
from kubeboot.cluster.protections.state import Comparison, State
from kubeboot.kube.etcd import stored_objects
from tests.cluster.protections.test_administrators import is_admin, revoke
from tests.fakes import stored
from tests.fakes.datacentre import earlier
from tests.fakes.datacentre.centre import PASSPHRASE
from tests.fakes.datacentre.clusters import Cluster, created
from tests.fakes.datacentre.store import Store
from tests.variants import long

RBAC = "rbac.authorization.k8s.io/v1"
EVE, BOB, TEAM = "kubeboot:eve:0000000e", "kubeboot:bob:0000000b", "team"
RESTORE = "etcd snapshot restore saved --yes"


def binding(*names: str) -> bytes:
    subjects = ((2, stored.message((1, b"User"), (3, name.encode()))) for name in names)
    return stored.stored((1, stored.message((1, b"name"))), *subjects, (3, stored.message((3, b"view"))))


def state(values: dict[str, bytes | None]) -> State:
    values = {"namespaces/kube-system": stored.namespace("uid"), **values}
    return State(stored_objects.read_cluster((f"/r/{key}", value) for key, value in values.items() if value))


@pytest.mark.parametrize("resource", ["clusterrolebindings/", "rolebindings/shop/"])
@pytest.mark.parametrize("newer", [None, (BOB,), (BOB, TEAM), (BOB, "carol")])
def test_a_shared_binding_loses_only_the_revoked_holder(resource: str, newer: tuple[str, ...] | None) -> None:
    kept = {f"{resource}{BOB}": binding(BOB)}
    for subjects in itertools.permutations((EVE, BOB, TEAM)):
        saved = state({**kept, f"{resource}{EVE}": binding(EVE), f"{resource}shared": binding(*subjects)})
        current = state({**kept, f"{resource}shared": newer and binding(*newer)})
        changes = revocations.find(Comparison(saved, current, is_complete=True)).values
        assert {key: wanted for key, (_, wanted) in changes.items()} == {
            f"/r/{resource}{EVE}": None,
            f"/r/{resource}shared": binding(*(each for each in subjects if each != EVE)),
        }


def test_values_that_cannot_be_decrypted_come_from_the_newer_data() -> None:
    keys = (
        *("clusterrolebindings/kubeadm:cluster-admins", "clusterrolebindings/shared"),
        "secrets/kube-system/bootstrap-token-wanted",
    )
    gone = (f"clusterrolebindings/{EVE}", "secrets/kube-system/bootstrap-token-leaked")
    old, new = b"k8s:enc:kms:v2:key:old", b"k8s:enc:kms:v2:key:new"
    saved = state(dict.fromkeys((*keys, *gone, "clusterrolebindings/deleted"), old))
    changes = revocations.find(Comparison(saved, state(dict.fromkeys(keys, new)), is_complete=True)).values
    assert changes == {f"/r/{key}": (old, new if key in keys else None) for key in (*keys, *gone)}


def withdrawn(store: Store, node: str) -> set[str]:
    """Return what does not have access."""
    subjects = (
        s["name"]
        for r in ("clusterrolebindings", "rolebindings")
        for b in store.list(r)
        for s in b.get("subjects", ())
    )
    has_pods = any(pod["spec"].get("nodeName") == node for pod in store.list("pods"))
    is_blocked = store.get("validatingadmissionpolicybindings", f"kubeboot-removed-{node}")
    found = {
        "eve": not any(":eve:" in name for name in subjects),
        "leaked": not store.get("secrets", "kube-system/bootstrap-token-leaked"),
        "wanted": not store.get("secrets", "kube-system/bootstrap-token-wanted"),
        "node": is_blocked and not (has_pods or store.get("nodes", node)),
    }
    return {name for name, is_withdrawn in found.items() if is_withdrawn}


@functools.cache
def _after_revocations(origin: str, is_replaced: bool) -> tuple[Cluster, bytes]:
    machines = {"stacked": "cp-1 w-1", "dedicated": "e-1 cp-1 w-1"}.get(origin)
    cluster = created(machines) if machines else earlier.revived(earlier.V1_4)

    def local(*lines: str, on: str = "cp-1") -> None:
        for line in lines:
            cluster.run_on(on, line).require_success()

    local(*(f"token create {name}.0123456789abcdef --ttl 0" for name in ("leaked", "wanted")))
    local("access issue eve --role cluster-admin", "access issue bob --role view")
    store, team = cluster.centre.cluster_of("cp-1"), {"kind": "Group", "name": TEAM}
    (eve,) = (name for name in store.tables["clusterrolebindings"] if ":eve:" in name)
    for name in ("shared", "deleted"):
        meta = {"name": name, "namespace": "default"}
        store.ensure(
            RBAC,
            "RoleBinding",
            meta,
            roleRef={"name": "view"},
            subjects=[{"kind": "User", "name": eve}, team],
        )
    local("etcd snapshot save saved", on="e-1" if origin == "dedicated" else "cp-1")
    cluster.run(f"backup create backup {PASSPHRASE}").require_success()
    cluster["w-1"].power_off()
    local("token delete leaked", "access revoke eve", "node remove w-1 --force")
    store.delete("rolebindings", "default/deleted")
    leaked = revoke(cluster)
    if is_replaced:
        local("init")
    return cluster.only(cluster.machines.removesuffix(" w-1")), leaked


def after_revocations(origin: str, *, is_replaced: bool = True) -> tuple[Cluster, bytes]:
    """Return a cluster that has a snapshot and a backup from before its revocations, and its leaked file."""
    cluster, leaked = _after_revocations(origin, is_replaced)
    return cluster.fork(), leaked


def require_at_each_start(cluster: Cluster, expected: set[str], leaked: bytes | None) -> None:
    """Make the commands fail if the API server of cp-1 ever serves data that gives the access."""

    def watch() -> None:
        server = cluster["cp-1"].programs.get("kube-apiserver")
        if server and server.store:
            assert withdrawn(server.store, "w-1") >= expected and not (leaked and is_admin(cluster, leaked))

    cluster.centre.watch = watch


def lose_data(cluster: Cluster) -> None:
    machine = cluster["cp-1"]
    machine.kill(machine.programs["etcd"].pid, signal.SIGKILL)
    machine._backoff["etcd"] = cluster.centre.now + 60  # longer than the restore waits for it
    machine.files.pop("/var/lib/etcd/member/snap/db")


@pytest.mark.sim
@pytest.mark.slow
class TestCommands:
    @pytest.mark.parametrize(
        ("origin", "is_replaced"),
        [
            ("stacked", True),
            ("1.4", False),
            ("dedicated", True),
            long("stacked", False),
            long("dedicated", False),
        ],
    )
    def test_a_snapshot_returns_without_the_withdrawn_access(self, origin: str, is_replaced: bool) -> None:
        cluster, leaked = after_revocations(origin, is_replaced=is_replaced)
        copy, expected = cluster["cp-1"].content(ADMIN_CONF), {"eve", "leaked", "node"}
        on = "e-1" if origin == "dedicated" else "cp-1"
        assert not cluster.run_on(on, f"{RESTORE} --dry-run").require_success().changed
        if origin != "dedicated":
            require_at_each_start(cluster, expected, leaked)
        report = cluster.run_on(on, RESTORE).require_success()
        store = cluster.centre.cluster_of("cp-1")
        assert withdrawn(store, "w-1") == expected and not is_admin(cluster, leaked)
        assert not any(each.get("certain") for each in report.events)
        assert any(":bob:" in name for name in store.tables["clusterrolebindings"])
        for name in ("default/shared", "default/deleted"):
            assert store.get("rolebindings", name)["subjects"] == [{"kind": "Group", "name": TEAM}]
        if origin == "dedicated":
            cluster.run("up --yes").require_success()
        assert (
            is_admin(cluster, cluster["cp-1"].content(ADMIN_CONF)) and is_admin(cluster, copy) == is_replaced
        )
        assert withdrawn(store, "w-1") == expected

    def test_without_newer_data_all_tokens_go_and_personal_access_is_listed(self) -> None:
        cluster, leaked = after_revocations("stacked")
        copy = cluster["cp-1"].content(ADMIN_CONF)
        lose_data(cluster)
        require_at_each_start(cluster, {"leaked", "wanted"}, leaked)
        warnings = "\n".join(cluster.run_on("cp-1", RESTORE).require_success().warnings)
        assert withdrawn(cluster.centre.cluster_of("cp-1"), "w-1") == {"leaked", "wanted"}
        assert (
            "kubeconfigs of bob, eve" in warnings and "leaked, wanted" in warnings and is_admin(cluster, copy)
        )

    @pytest.mark.parametrize("origin", ["stacked", long("dedicated"), long("1.4")])
    def test_a_backup_returns_without_its_tokens(self, origin: str) -> None:
        cluster, _ = after_revocations(origin, is_replaced=origin != "1.4")
        for name in cluster.names:
            cluster.centre.install(name)
        require_at_each_start(cluster, {"leaked", "wanted"}, None)
        report = cluster.run(f"restore backup {PASSPHRASE}").require_success()
        assert withdrawn(cluster.centre.cluster_of("cp-1"), "w-1") == {"leaked", "wanted"}
        assert {"personal-access", "administrators"} <= {each.get("protection") for each in report.events}

    @pytest.mark.parametrize("is_lost", [long(False), long(True)])
    def test_an_interrupted_restore_still_withdraws_it(self, is_lost: bool) -> None:
        def prepared() -> tuple[Cluster, bytes]:
            cluster, leaked = after_revocations("stacked")
            if is_lost:
                lose_data(cluster)
            return cluster, leaked

        expected = {"leaked", "wanted"} if is_lost else {"eve", "leaked", "node"}
        for count in range(1, len(prepared()[0].run_on("cp-1", RESTORE).changes), 2):
            cluster, leaked = prepared()
            require_at_each_start(cluster, expected, leaked)
            cluster.run_on("cp-1", RESTORE, kill_after=count)
            cluster.run_on("cp-1", RESTORE).require_success()
            assert withdrawn(cluster.centre.cluster_of("cp-1"), "w-1") == expected, count
            assert is_admin(cluster, cluster["cp-1"].content(ADMIN_CONF))
