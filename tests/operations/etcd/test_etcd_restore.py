"""The checks before a snapshot is restored: its cluster, its settings and its encryption key."""

from __future__ import annotations

from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.components.credentials import shared_certs
from kubeboot.components.rotation import rotation_steps
from kubeboot.config.spec import ClusterSpec, Networking
from kubeboot.kube.etcd.stored_objects import StoredCluster
from kubeboot.operations.etcd import restore
from kubeboot.pki import stored_secret
from tests.fakes import tls
from tests.fakes.host import FakeHost
from tests.pki.test_stored_secret import encrypted

pytestmark = pytest.mark.sim

PKI = "/etc/kubernetes/pki"
OLD, NEW, THEIRS = (tls.authority(name).certificate for name in ("kubernetes", "new", "theirs"))
FRONT_PROXY = tls.authority("front-proxy-ca").certificate


def machine(**files: bytes) -> FakeHost:
    host = FakeHost("cp-1")
    for name, data in files.items():
        host.write(f"{PKI}/{name.replace('__', '.').replace('_', '-')}", data)
    return host


@pytest.mark.parametrize(
    ("authorities", "uid", "is_ours"),
    [
        (OLD + FRONT_PROXY, "", True),
        (THEIRS + FRONT_PROXY, "", True),
        (THEIRS, "7f3a", True),
        (THEIRS, "", False),
        (THEIRS, "another", False),
        (b"", "", True),
    ],
    ids=["ours", "before-another-ca", "before-both-changed", "theirs", "their-cluster", "no-kubernetes"],
)
def test_only_a_snapshot_of_this_cluster_is_restored(authorities: bytes, uid: str, is_ours: bool) -> None:
    host = machine(ca__crt=OLD, front_proxy_ca__crt=FRONT_PROXY)
    stored, current = StoredCluster(uid=uid, authorities=authorities), StoredCluster(uid="7f3a")
    if is_ours:
        restore.require_same_cluster(host, stored, current)
        return
    with pytest.raises(errors.KubebootError) as raised:
        restore.require_same_cluster(host, stored, current)
    assert raised.value.reason == "KB_OTHER_CLUSTER"


def test_a_machine_without_cas_accepts_a_snapshot_of_any_cluster() -> None:
    restore.require_same_cluster(machine(), StoredCluster(authorities=THEIRS), StoredCluster())


def test_a_new_machine_must_have_the_immutable_settings_of_the_snapshot() -> None:
    own = ClusterSpec(kubernetes_version="v1.37.3")
    restore.require_same_settings(own, own.model_copy(update={"kubernetes_version": "v1.37.4"}))
    networking = Networking(pod_subnet="10.50.0.0/16")
    stored = ClusterSpec(kubernetes_version="v1.36.8", networking=networking)
    with pytest.raises(errors.ConfigInvalid) as raised:
        restore.require_same_settings(own, stored)
    assert (
        "networking.podSubnet is 10.50.0.0/16 in the snapshot and 10.244.0.0/16 here" in raised.value.message
    )
    assert "kubernetesVersion is v1.36.8 in the snapshot and v1.37.3 here" in raised.value.message


CURRENT, BEFORE, LOST = (shared_certs.new_encryption_config(name) for name in ("key-7", "key1", "key1"))


def test_a_rotated_encryption_key_is_found_next_to_the_current_one() -> None:
    host = machine(encryption__yaml=CURRENT, encryption_until_2026__yaml=BEFORE)
    assert restore.find_encryption_keys(host, [encrypted(CURRENT, "key-7")]) is None
    use = restore.find_encryption_keys(host, [encrypted(BEFORE), encrypted(CURRENT, "key-7")])
    assert use is not None and rotation_steps.encryption_key_name(use.signer) == "key-7"
    (merged,) = rotation_steps.shared_content(rotation_steps.ENCRYPTION, use).values()
    assert stored_secret.can_decrypt(merged, encrypted(BEFORE))
    assert stored_secret.can_decrypt(merged, encrypted(CURRENT, "key-7"))


def test_a_lost_encryption_config_is_replaced_by_the_saved_one() -> None:
    use = restore.find_encryption_keys(machine(encryption_until_2026__yaml=BEFORE), [encrypted(BEFORE)])
    assert use is not None and (use.signer.key, use.accepted) == (BEFORE, ())


@pytest.mark.parametrize("files", [{}, {"encryption__yaml": CURRENT, "encryption_until_2026__yaml": LOST}])
def test_a_missing_encryption_key_is_an_error_with_a_hint(files: dict[str, bytes]) -> None:
    with pytest.raises(errors.KubebootError) as raised:
        restore.find_encryption_keys(machine(**files), [encrypted(BEFORE)])
    assert raised.value.reason == "KB_ENCRYPTION_KEY" and f"{PKI}/encryption-until-" in (
        raised.value.hint or ""
    )


def test_a_restore_is_refused_while_other_members_are_running() -> None:
    host, others = machine(), {"192.0.2.12": "cp-2"}
    restore.require_silent_members(host, others)
    host.dialers["192.0.2.12", 2380] = mock.Mock()
    with pytest.raises(errors.Occupied) as raised:
        restore.require_silent_members(host, others)
    assert raised.value.reason == "KB_ETCD_ANSWERS" and "cp-2" in raised.value.message
