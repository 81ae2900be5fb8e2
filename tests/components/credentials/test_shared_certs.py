"""Keys shared by control planes: transfer through the cluster, and installation next to existing keys."""

from __future__ import annotations

import datetime
from collections.abc import Mapping

import pytest

from kubeboot.base import errors
from kubeboot.base.paths import PKI_DIR
from kubeboot.cluster.machine import cluster_access
from kubeboot.components.credentials import shared_certs
from kubeboot.engine.step import Blocked, Ok, Target
from kubeboot.engine.values import Secret, Values
from kubeboot.kube.bootstrap import uploaded_certs
from kubeboot.kube.clients.api import ApiAccessDenied, NoApi
from kubeboot.pki import build, pem, profiles, sealed
from tests.fakes.api import FakeApi
from tests.fakes.entries import File
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim

AT = datetime.datetime(2026, 11, 21, tzinfo=datetime.UTC)
KEY = sealed.new_key()


def shared() -> dict[str, bytes]:
    made: dict[str, bytes] = {}
    for row in profiles.AUTHORITIES:
        key = build.new_key()
        made[f"{row.file}.crt"] = build.authority(row.common_name, key, days=10, at=AT)
        made[f"{row.file}.key"] = pem.encode_key(key)
    key = build.new_key()
    return made | {"sa.pub": pem.encode_public_key(key.public_key()), "sa.key": pem.encode_key(key)}


GIVEN = shared()


def test_an_upload_can_be_downloaded_and_is_owned_by_a_token_secret() -> None:
    api = FakeApi()
    uploaded_certs.upload(api, GIVEN, KEY, lambda: AT)
    assert uploaded_certs.download(api, KEY) == GIVEN
    secret = api.get("v1", "Secret", uploaded_certs.NAME, "kube-system")
    assert secret is not None
    [owner] = secret["metadata"]["ownerReferences"]
    token = api.get("v1", "Secret", owner["name"], "kube-system")
    assert token is not None and token["metadata"]["uid"] == owner["uid"]
    assert b"PRIVATE" not in str(secret).encode()


def test_a_fresh_upload_makes_the_old_key_useless() -> None:
    api = FakeApi()
    uploaded_certs.upload(api, GIVEN, KEY, lambda: AT)
    uploaded_certs.upload(api, GIVEN, sealed.new_key(), lambda: AT)
    with pytest.raises(errors.KubebootError) as raised:
        uploaded_certs.download(api, KEY)
    assert raised.value.reason == "KB_CERTIFICATE_KEY"


def test_a_missing_upload_and_a_forbidden_one_have_the_same_hint() -> None:
    class Refusing(FakeApi):
        def get(self, *_: object) -> None:  # type: ignore[override]
            raise ApiAccessDenied("no", status=403)

    for api in (FakeApi(), Refusing()):
        with pytest.raises(errors.Unreachable) as raised:
            uploaded_certs.download(api, KEY)
        assert "kubeboot certs upload" in str(raised.value.hint)


@pytest.mark.parametrize("step", shared_certs.steps("cp-2", GIVEN), ids=lambda step: step.id)
def test_each_pair_is_installed_and_undone(step: shared_certs.EnsureSharedPair) -> None:
    converges(step, FakeHost("cp-2"))
    assert "PRIVATE" not in repr(step)


@pytest.mark.parametrize("step", shared_certs.steps("cp-2", GIVEN), ids=lambda step: step.id)
def test_another_clusters_keys_are_never_replaced(step: shared_certs.EnsureSharedPair) -> None:
    host, other = FakeHost("cp-2"), shared()
    name = step.files.certificate.removeprefix(f"{PKI_DIR}/")
    host.files[step.files.certificate] = File(other[name])
    found = step.check(Target(host, NoApi()).view, Values())
    assert isinstance(found, Blocked) and found.reason == "KB_KEYS_DIFFER"
    assert "reset" not in str(found.hint)


def test_a_half_written_pair_is_completed() -> None:
    host, step = FakeHost("cp-2"), shared_certs.steps("cp-2", GIVEN)[0]
    assert isinstance(step, shared_certs.EnsureSharedPair)
    host.files[step.files.key] = File(GIVEN["ca.key"], 0o600)
    step.apply(Target(host, NoApi()), Values())
    assert step.check(Target(host, NoApi()).view, Values()) == Ok()


@pytest.mark.parametrize("file", ["ca.key", "etcd/ca.key", "sa.key"])
def test_mismatched_key_pairs_are_detected(file: str) -> None:
    assert shared_certs.mismatched_pairs(GIVEN) == ()
    assert len(shared_certs.mismatched_pairs(GIVEN | {file: shared()[file]})) == 1


def joining(given: dict[str, bytes], authority: bytes) -> Mapping[str, bytes]:
    """Return the files that a machine without shared certificates downloads from the cluster."""
    api = FakeApi()
    uploaded_certs.upload(api, given, KEY, lambda: AT)
    return cluster_access.obtain_shared_files(api, FakeHost("cp-2"), Secret(KEY), authority, None)


def test_a_joining_machine_receives_the_shared_files() -> None:
    assert joining(GIVEN, GIVEN["ca.crt"]) == GIVEN


@pytest.mark.parametrize("file", ["ca.key", "front-proxy-ca.key", "etcd/ca.crt", "sa.key", "sa.pub"])
def test_an_upload_of_another_clusters_keys_is_refused_before_anything_is_done(file: str) -> None:
    with pytest.raises(errors.KubebootError, match="do not belong to this cluster") as raised:
        joining(GIVEN | {file: shared()[file]}, GIVEN["ca.crt"])
    assert raised.value.reason == "KB_OTHER_CLUSTER"


def test_an_upload_entirely_from_another_cluster_is_refused() -> None:
    with pytest.raises(errors.KubebootError, match=r"ca\.crt is a different CA") as raised:
        joining(shared(), GIVEN["ca.crt"])
    assert raised.value.reason == "KB_OTHER_CLUSTER"


def test_without_a_certificate_key_the_shared_files_must_already_be_on_the_machine() -> None:
    api, host = FakeApi(), FakeHost("cp-2")
    with pytest.raises(errors.UsageProblem) as raised:
        cluster_access.obtain_shared_files(api, host, None, GIVEN["ca.crt"], None)
    assert raised.value.reason == "KB_CERTIFICATE_KEY"
    host.files |= {f"{PKI_DIR}/{name}": File(data) for name, data in GIVEN.items()}
    assert cluster_access.obtain_shared_files(api, host, None, GIVEN["ca.crt"], None) == GIVEN
