"""A deleted administrators' binding revokes admin.conf for good."""

from __future__ import annotations

import itertools
from pathlib import Path

import pytest
from cryptography.x509.oid import NameOID

from kubeboot.base.paths import ADMIN_CONF, PKI_DIR, SUPER_ADMIN_CONF
from kubeboot.kube.bootstrap import administrators
from kubeboot.kube.bootstrap.administrators import FIRST, Record
from kubeboot.pki import kubeconfig, pem
from tests.fakes.datacentre import earlier
from tests.fakes.datacentre.centre import PASSPHRASE
from tests.fakes.datacentre.clusters import Cluster, Report, by_kubeadm, created
from tests.fakes.datacentre.copies import built_once
from tests.variants import long

BINDING = "kubeadm:cluster-admins"
SECOND, THIRD = "kubeboot:cluster-admins:999999999:ffffffff", "kubeboot:cluster-admins:1800000000:00000000"
GROUPS = (FIRST, SECOND, THIRD)


def is_admin(cluster: Cluster, config: bytes, on: str = "cp-1") -> bool:
    """Decide as RBAC does, which the simulated API server lacks."""
    subject = pem.certificates(kubeconfig.decode(config).certificate)[0].subject
    groups = {each.value for each in subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)}
    bindings = cluster.centre.cluster_of(on).list("clusterrolebindings")
    return any(each["name"] in groups for binding in bindings for each in binding.get("subjects") or ())


def revoke(cluster: Cluster) -> bytes:
    """Delete the binding, and return the admin.conf that has leaked."""
    cluster.centre.cluster_of("cp-1").delete("clusterrolebindings", BINDING)
    return cluster["cp-1"].content(ADMIN_CONF)


def saved(cluster: Cluster) -> bytes:
    return Path(cluster.centre.directory, "kubeconfig").read_bytes()


def run(cluster: Cluster, line: str) -> Report:
    return cluster.run_on("workstation", f"{line} --config cluster.yaml").require_success()


def with_files(origin: str) -> Cluster:
    """Return a cluster with a saved Cluster file and kubeconfig."""
    return earlier.revived(earlier.V1_4) if origin == "1.4" else _new_with_files()


@built_once
def _new_with_files() -> Cluster:
    cluster = created("cp-1")
    cluster.run_on("workstation", f"up --control-plane {cluster['cp-1'].address}").require_success()
    return cluster


@pytest.mark.parametrize(
    ("stored", "bound", "issued"), list(itertools.product(GROUPS, (None, *GROUPS), GROUPS))
)
def test_the_group_never_goes_back_and_changes_only_if_unbound(stored: str, bound: str, issued: str) -> None:
    chosen = Record(("team", *filter(None, [bound])), stored).choose(issued)
    if bound is None or GROUPS.index(bound) < GROUPS.index(stored):
        assert chosen is None
    else:
        assert chosen == max(bound, issued, key=GROUPS.index)


def test_only_a_new_cluster_binds_the_first_group_anew() -> None:
    assert Record((), None, is_new=True).choose(FIRST) == FIRST
    assert Record((), None, is_new=True).choose(SECOND) is None
    assert Record((), None).choose(FIRST) is None


def test_a_restore_keeps_only_a_group_that_is_newer_than_its_data() -> None:
    assert Record((), SECOND).choose(THIRD, kept=THIRD) == THIRD
    assert Record((), THIRD).choose(THIRD, kept=THIRD) is None


def test_a_successor_is_newer_even_if_the_clock_is_behind() -> None:
    future = "kubeboot:cluster-admins:9999999999:ffffffff"
    first, second = (administrators.successor(future, FIRST) for _ in range(2))
    assert administrators.newest(future, first) == first != second and len(first) <= 64


@pytest.mark.sim
@pytest.mark.slow
class TestCommands:
    @pytest.mark.parametrize("origin", ["new", "1.4"])
    def test_up_replaces_the_group_on_all_control_planes_and_in_the_saved_file(self, origin: str) -> None:
        cluster, leaked = with_files(origin), []
        planes = [name for name in cluster.names if name.startswith("cp-")]
        for _ in range(2 if origin == "new" else 1):
            leaked += [saved(cluster), revoke(cluster)]
            preview = cluster.run_on("workstation", "plan --config cluster.yaml")
            assert (preview.code, preview.changed) == (10, set())
            run(cluster, "up")
            assert not any(is_admin(cluster, each) for each in leaked)
            own = (cluster[name].content(ADMIN_CONF) for name in planes)
            assert all(is_admin(cluster, each) for each in (saved(cluster), *own))
            assert kubeconfig.decode(saved(cluster)).key != kubeconfig.decode(leaked[-1]).key
        assert not run(cluster, "up").changed

    def test_up_renews_the_saved_file_after_init_has_replaced_the_group(self) -> None:
        cluster = with_files("new")
        leaked = revoke(cluster)
        assert not cluster.run_on("cp-1", "init").require_success().disruptions
        run(cluster, "up")
        assert is_admin(cluster, saved(cluster)) and not is_admin(cluster, leaked)

    def test_without_the_ca_key_the_binding_stays_deleted(self) -> None:
        cluster = created("cp-1")
        leaked, key = revoke(cluster), cluster["cp-1"].files.pop(f"{PKI_DIR}/ca.key")
        refused = cluster.run_on("cp-1", "init")
        assert refused.code and "KB_CA_KEY_MISSING" in refused.text
        assert cluster.run("up").code and not cluster.store.get("clusterrolebindings", BINDING)
        cluster["cp-1"].files[f"{PKI_DIR}/ca.key"] = key
        cluster.run_on("cp-1", "init").require_success()
        assert is_admin(cluster, cluster["cp-1"].content(ADMIN_CONF)) and not is_admin(cluster, leaked)

    @pytest.mark.parametrize(
        "event",
        ["join", *map(long, ("up", "rotation", "renewal", "upgrade", "lost file", "lost settings"))],
    )
    def test_the_new_group_is_kept(self, event: str) -> None:
        cluster = created("cp-1")
        leaked, plane = revoke(cluster), "cp-2" if event in ("join", "up") else "cp-1"
        cluster.run("up").require_success()
        copy = cluster["cp-1"].content(ADMIN_CONF)
        if event == "join":
            key = cluster.centre.run("certs upload", on="cp-1").out.split()[-1]
            line = cluster.centre.run(f"token create --print-join-command --certificate-key {key}", on="cp-1")
            cluster.centre.run(line.out.partition("kubeboot ")[2], on="cp-2").require_success()
        elif event == "up":
            cluster.only("cp-1 cp-2").run("up").require_success()
        elif event in ("rotation", "upgrade"):
            cluster.run(
                "certs rotate-ca ca" if event == "rotation" else "upgrade apply 1.37"
            ).require_success()
        else:
            if event == "lost file":
                cluster["cp-1"].remove(ADMIN_CONF)
            elif event == "lost settings":
                cluster.store.delete("configmaps", "kube-system/kubeboot-config")
            cluster.run_on("cp-1", "certs renew" if event == "renewal" else "init").require_success()
        assert is_admin(cluster, cluster[plane].content(ADMIN_CONF)) and is_admin(cluster, copy)
        assert not is_admin(cluster, leaked)

    @pytest.mark.long
    def test_an_interrupted_replacement_is_finished(self) -> None:
        start = created("cp-1")
        leaked = revoke(start)
        start["cp-1"].remove(SUPER_ADMIN_CONF)
        for count in range(1, len(start.fork().run("up").changes)):
            cluster = start.fork()
            cluster.run("up", kill_after=count)
            assert not is_admin(cluster, leaked)
            cluster.run("up").require_success()
            assert is_admin(cluster, cluster["cp-1"].content(ADMIN_CONF)) and not is_admin(cluster, leaked)

    @pytest.mark.parametrize("is_revoked", [long(False), long(True)])
    def test_an_adoption_keeps_the_group_unless_it_was_revoked(self, is_revoked: bool) -> None:
        cluster = by_kubeadm("cp-1")
        old = revoke(cluster) if is_revoked else cluster["cp-1"].content(ADMIN_CONF)
        cluster.run("adopt --yes --ignore-preflight-errors=DeletedObject").require_success()
        assert is_admin(cluster, cluster["cp-1"].content(ADMIN_CONF)) and is_admin(cluster, old) != is_revoked

    def test_the_restore_of_a_backup_keeps_the_group_of_the_saved_kubeconfig(self) -> None:
        cluster = with_files("new")
        run(cluster, f"backup create saved {PASSPHRASE}")
        leaked = revoke(cluster)
        run(cluster, "up")
        copy = saved(cluster)
        cluster.centre.install("cp-1").set_hostname("host-1")

        def watch() -> None:
            if (
                "kube-apiserver" in cluster["cp-1"].programs
                and cluster["cp-1"].programs["kube-apiserver"].store
            ):
                assert not is_admin(cluster, leaked)

        cluster.centre.watch = watch
        run(cluster, f"restore saved {PASSPHRASE}")
        assert all(
            is_admin(cluster, each) for each in (copy, saved(cluster), cluster["cp-1"].content(ADMIN_CONF))
        )
        assert not is_admin(cluster, leaked)
