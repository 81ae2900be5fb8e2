"""Personal kubeconfigs in a data centre. The journey `secure_cluster` tests their rights with real RBAC."""

from __future__ import annotations

import dataclasses
import datetime
from typing import Any

import pytest

from kubeboot.base import clocks, yaml_text
from kubeboot.base.paths import PKI_DIR
from kubeboot.pki import build, kubeconfig, pem, profiles
from tests.cli.test_dry_run import UP, prepared
from tests.fakes.datacentre import trust
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE, DataCentre
from tests.fakes.datacentre.controllers import ControllerManager

pytestmark = [pytest.mark.sim, pytest.mark.slow]

PKI, RBAC = PKI_DIR, "rbac.authorization.k8s.io/v1"
ALICE = "access issue alice --role view"
RETURNS = "the restore may bring revoked access back"


@pytest.fixture
def centre() -> DataCentre:
    return prepared(UP)


def run(centre: DataCentre, line: str, on: str = "cp-1") -> Any:
    return centre.run(f"{line} -o json", on=on).require_success().events[-1]


def states(centre: DataCentre, on: str = "cp-1") -> dict[str, str]:
    return {each["id"]: each["state"] for each in run(centre, "access list", on)["access"]}


def ca_file(centre: DataCentre, name: str) -> bytes:
    return centre["cp-1"].files[f"{PKI}/{name}"].data


def test_the_kubeconfig_has_a_unique_user_without_groups(centre: DataCentre) -> None:
    printed = centre.run(f"{ALICE} -n default --ttl 2h", on="cp-1").require_success()
    [listed], store = run(centre, "access list")["access"], centre.cluster_of("cp-1")
    [certificate] = pem.certificates(kubeconfig.decode(printed.out).certificate)
    assert certificate.subject.rfc4514_string() == f"CN={listed['user']}"
    assert 7100 < (certificate.not_valid_after_utc - clocks.utc_now()).total_seconds() <= 7200
    assert yaml_text.load(printed.out)["contexts"][0]["context"]["namespace"] == "default"
    assert printed.err.startswith(f"{listed['id']} has the role view in the namespace default until ")
    assert store.get("rolebindings", f"default/{listed['user']}")["roleRef"]["kind"] == "ClusterRole"
    assert store.get("certificatesigningrequests", listed["user"]) is None


def test_a_name_can_have_several_kubeconfigs_and_a_revoked_one_never_returns(centre: DataCentre) -> None:
    first, second, bob = (run(centre, f"access issue {name} --role view") for name in ("al", "al", "bob"))
    assert f"`kubeboot access revoke {first['id']}`" in second["warnings"][0]
    run(centre, f"access revoke {first['id']}")
    third = run(centre, "access issue al --role view")
    assert states(centre).keys() == {second["id"], third["id"], bob["id"]} and third["user"] != first["user"]
    partly = centre.run("access revoke nobody al", on="cp-1")
    assert partly.code == 1 and "to revoke for nobody" in partly.err
    assert states(centre) == {bob["id"]: "valid"}


@pytest.mark.parametrize("kill_after", [None, 1, 2])
def test_another_binding_loses_only_the_revoked_users(centre: DataCentre, kill_after: int | None) -> None:
    users = [{"kind": "User", "name": run(centre, ALICE)["user"]} for _ in range(2)]
    store, other = centre.cluster_of("cp-1"), {"kind": "User", "name": "alice"}
    metadata = {"name": "team", "namespace": "default"}
    store.ensure(RBAC, "RoleBinding", metadata, roleRef={"name": "admin"}, subjects=[*users, other])
    if kill_after:
        assert centre.run("access revoke alice", on="cp-1", kill_after=kill_after).code == KILLED
    assert "(from RoleBinding default/team)" in centre.run("access revoke alice", on="cp-1").out
    assert store.get("rolebindings", "default/team")["subjects"] == [other] and not states(centre)


def test_a_role_of_the_namespace_does_not_hide_a_cluster_role(centre: DataCentre) -> None:
    store = centre.cluster_of("cp-1")
    for role, kind in (("deployer", "Role"), ("view", "ClusterRole")):
        store.ensure(RBAC, "Role", {"name": role, "namespace": "default"})
        issued = run(centre, f"access issue alice --role {role} -n default")
        assert store.get("rolebindings", f"default/{issued['binding']}")["roleRef"]["kind"] == kind


@pytest.mark.parametrize(
    ("arguments", "code", "text"),
    [
        ("system:kube-proxy --role view", 2, "reserved for Kubernetes"),
        (f"{'a' * 47} --role view", 2, "is not a valid name"),
        ("alice --role view -n ''", 2, "is empty"),
        ("alice --role view --ttl 9m", 2, "at least 10m"),
        ("alice --role viewer", 4, "there is no ClusterRole viewer"),
        ("alice --role view -n shop", 4, "there is no namespace shop"),
        ("alice --role view --ca-keys keys", 4, "keys/ca.key cannot be read"),
    ],
)
def test_a_refusal_changes_nothing(centre: DataCentre, arguments: str, code: int, text: str) -> None:
    for flag in ("", "--dry-run"):
        refused = centre.run(f"access issue {arguments} {flag}", on="cp-1")
        assert (refused.code, refused.out, refused.changes) == (code, "", []) and text in refused.err


@pytest.mark.parametrize("changes", [1, 2, 3, 4])
def test_a_killed_run_grants_the_role_last_and_prints_no_key(centre: DataCentre, changes: int) -> None:
    killed = centre.run(ALICE, on="cp-1", kill_after=changes)
    assert (killed.code, killed.out, len(states(centre))) == (KILLED, "", changes // 4)
    assert run(centre, ALICE)["id"] in states(centre)


def test_a_workstation_hands_out_the_address_that_it_reaches(centre: DataCentre) -> None:
    admin = kubeconfig.decode(centre.run("kubeconfig --config small").out)
    centre.names["public.example.org"], public = centre["cp-1"].address, "https://public.example.org:8443"
    own = dataclasses.replace(admin, server=public, tls_server_name=profiles.SERVER_NAME)
    centre.write("own", kubeconfig.encode(own).decode())
    for flags, expected in {
        "--config small": admin,
        "--kubeconfig own": own,
        f"--config small --server {public}": own,
    }.items():
        issued = run(centre.fork(), f"{ALICE} {flags}", "workstation")
        assert not kubeconfig.differences(kubeconfig.decode(issued["kubeconfig"]), expected)
        assert not issued["warnings"]


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        ("--server https://192.0.2.250", "does not work from this computer"),
        ("--server https://127.0.0.1:6443", "other computers cannot use"),
        ("--ttl 400d", "the signer limits it"),
        (f"--ttl 4000d --ca-keys {PKI}", "the cluster's CA expires then"),
    ],
)
def test_a_limit_of_the_kubeconfig_is_reported(centre: DataCentre, flags: str, text: str) -> None:
    [warning] = run(centre, f"{ALICE} {flags}")["warnings"]
    assert text in warning


def test_an_offline_ca_key_signs_when_the_cluster_cannot(centre: DataCentre) -> None:
    centre.running(ControllerManager)[0].signer = build.KeyPair(b"", b"")
    failed = centre.run(ALICE, on="cp-1")
    assert failed.code == 6 and "--ca-keys" in failed.err and not states(centre)
    centre.write("ca.key", ca_file(centre, "front-proxy-ca.key").decode())
    assert "is not the unencrypted key" in centre.run(f"{ALICE} --ca-keys .", on="cp-1").err
    centre.write("ca.key", ca_file(centre, "ca.key").decode())
    assert {run(centre, f"{ALICE} --ca-keys .")["id"]: "valid"} == states(centre)


def test_a_certificate_that_the_server_rejects_gets_no_role(centre: DataCentre) -> None:
    other = build.KeyPair(ca_file(centre, "etcd/ca.crt"), ca_file(centre, "etcd/ca.key"))
    centre.running(ControllerManager)[0].signer = other
    failed = centre.run(ALICE, on="cp-1")
    assert "does not accept the new certificate" in failed.err and not failed.out and not states(centre)


def test_only_a_kubeconfig_from_after_the_stage_sign_survives_a_ca_rotation(centre: DataCentre) -> None:
    centre.write("old", centre.run("kubeconfig --config small").out)
    issued = []
    for stage in ("trust", "sign"):
        centre.run(f"certs rotate-ca ca --config small --until {stage}").require_success()
        issued.append(run(centre, f"access issue {stage} --role view --kubeconfig old", "workstation"))
    centre.run("certs rotate-ca ca --config small").require_success()
    early, late = issued
    assert "unfinished CA rotation" in early["warnings"][0] and not late["warnings"]
    assert states(centre) == {early["id"]: "untrusted", late["id"]: "valid"}
    leaf = pem.blocks(ca_file(centre, "apiserver.crt"), "CERTIFICATE")[0]
    assert trust.is_trusted(leaf, kubeconfig.decode(late["kubeconfig"]).authority)


def test_a_kubeconfig_has_the_current_ca_after_a_snapshot_from_before_a_rotation(centre: DataCentre) -> None:
    run(centre, "etcd snapshot save etcd.db")
    run(centre, "certs rotate-ca ca --config small", "workstation")
    run(centre, "etcd snapshot restore etcd.db --yes")
    assert kubeconfig.decode(run(centre, ALICE)["kubeconfig"]).authority == ca_file(centre, "ca.crt")


def test_a_snapshot_restore_revokes_the_same_access(centre: DataCentre) -> None:
    for flags in ("", " -n default"):
        run(centre, ALICE + flags)
    kept, store = run(centre, "access issue bob --role view")["id"], centre.cluster_of("cp-1")
    [shared] = (each for each in store.list("rolebindings") if "alice" in each["metadata"]["name"])
    store.put("rolebindings", shared | {"subjects": [*shared["subjects"], {"kind": "Group", "name": "team"}]})
    for line in ("etcd snapshot save etcd.db", "access revoke alice", "access issue carol --role view"):
        run(centre, line)
    for flag in ("--dry-run", "--yes"):
        text = centre.run(f"etcd snapshot restore etcd.db {flag}", on="cp-1").require_success().text
        assert RETURNS not in text and "of alice have lost" in text and "of carol that are newer" in text
    assert states(centre) == {kept: "valid"}


def test_a_restore_of_a_backup_names_those_whose_access_has_not_expired(centre: DataCentre) -> None:
    yesterday = clocks.utc_now() - datetime.timedelta(days=1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(build, "_expiry", lambda at, days: yesterday)
        patch.setattr(build, "CLOCK_TOLERANCE", datetime.timedelta(days=2))
        expired = run(centre, "access issue bob --role view --server https://192.0.2.250")["id"]
    alice = run(centre, f"{ALICE} -n default")["id"]
    for line in (f"backup create backup {PASSPHRASE}", "access revoke alice"):
        run(centre, line)
    centre["cp-1"].power_off()
    for flag in ("--dry-run", "--yes"):
        restored = centre.run(f"restore backup {PASSPHRASE} {flag}", on="cp-2").require_success()
        assert f"{RETURNS}: the personal kubeconfigs of alice get" in restored.text
    assert states(centre, "cp-2") == {alice: "valid", expired: "expired"}
