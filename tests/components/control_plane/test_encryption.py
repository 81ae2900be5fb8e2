"""Encryption of Secrets in etcd: all control planes share one key, created once and never replaced."""

from __future__ import annotations

import base64
import datetime

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.cluster.machine import cluster_access
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.credentials import shared_certs
from kubeboot.components.credentials.shared_certs import ENCRYPTION_CONFIG
from kubeboot.config.node import NodeSettings
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ApiServer, Argument, ClusterSpec
from kubeboot.engine.step import Blocked, Target
from kubeboot.engine.values import Values
from kubeboot.kube.bootstrap import uploaded_certs
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.objects import configmaps
from kubeboot.pki import sealed
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim

NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
SPEC = ClusterSpec(api_server=ApiServer(encrypt_secrets=True))
[MAKE] = shared_certs.encryption_steps(SPEC, NODE)
GIVEN = shared_certs.new_encryption_config()
[INSTALL] = shared_certs.encryption_steps(SPEC, NODE, {sealed.ENCRYPTION_CONFIG: GIVEN})
API_SERVER = "/etc/kubernetes/manifests/kube-apiserver.yaml"


def on(host: FakeHost) -> Target:
    return Target(host, NoApi())


@pytest.mark.parametrize("step", [MAKE, INSTALL], ids=["make", "install"])
def test_the_encryption_config_step_converges_and_is_undone(step: shared_certs.EnsureEncryption) -> None:
    converges(step, FakeHost())


def test_a_new_key_encrypts_secrets_and_unencrypted_data_stays_readable() -> None:
    [entry] = yaml_text.load(shared_certs.new_encryption_config())["resources"]
    first, last = entry["providers"]
    [key] = first["secretbox"]["keys"]
    assert entry["resources"] == ["secrets"] and last == {"identity": {}}
    assert len(base64.b64decode(key["secret"])) == 32
    assert shared_certs.new_encryption_config() != shared_certs.new_encryption_config()


def test_a_key_is_never_replaced() -> None:
    host = FakeHost()
    host.write(ENCRYPTION_CONFIG, GIVEN, 0o600)
    MAKE.apply(on(host), Values())
    assert host.read(ENCRYPTION_CONFIG) == GIVEN
    found = shared_certs.encryption_steps(
        SPEC, NODE, {sealed.ENCRYPTION_CONFIG: shared_certs.new_encryption_config()}
    )[0]
    said = found.check(on(host).view, Values())
    assert isinstance(said, Blocked) and said.reason == "KB_KEYS_DIFFER"


def test_a_lost_key_is_not_replaced_by_a_new_one() -> None:
    host = FakeHost()
    host.write(API_SERVER, b"{}")
    said = MAKE.check(on(host).view, Values())
    assert isinstance(said, Blocked) and "another control plane" in str(said.hint)


def test_the_api_server_reads_the_encryption_config_and_restarts_when_it_changes() -> None:
    pod = control_plane_pods.api_server_pod(SPEC, NODE, "kube-apiserver:1")
    assert (
        f"--encryption-provider-config={ENCRYPTION_CONFIG}" in pod.command and ENCRYPTION_CONFIG in pod.inputs
    )
    plain = control_plane_pods.api_server_pod(ClusterSpec(), NODE, "kube-apiserver:1")
    assert not any("encryption" in word for word in plain.command) and ENCRYPTION_CONFIG not in plain.inputs
    said = configmaps.cluster_configuration(SPEC, "192.0.2.11:8443")["apiServer"]["extraArgs"]
    assert {"name": "encryption-provider-config", "value": ENCRYPTION_CONFIG} in said


def test_the_encryption_config_is_uploaded_with_the_shared_certificates() -> None:
    host, api, key = FakeHost(), FakeApi(), sealed.new_key()
    for name in sealed.shared_files(False):
        host.write(f"/etc/kubernetes/pki/{name}", name.encode())
    plain = cluster_access.read_shared_files(host)
    host.write(ENCRYPTION_CONFIG, GIVEN, 0o600)
    for given in (plain, cluster_access.read_shared_files(host)):
        assert cluster_access.has_all_shared_files(given, None)
        uploaded_certs.upload(api, given, key, lambda: datetime.datetime(2026, 11, 21, tzinfo=datetime.UTC))
        assert uploaded_certs.download(api, key) == given
    cluster_access.upload_shared_files(api, host, key)
    assert uploaded_certs.download(api, key)[sealed.ENCRYPTION_CONFIG] == GIVEN


def test_a_control_plane_cannot_join_without_the_encryption_key() -> None:
    with pytest.raises(errors.KubebootError) as raised:
        shared_certs.encryption_steps(SPEC, NODE, {"ca.crt": b"x"})
    assert raised.value.reason == "KB_NO_CERTIFICATES"
    assert shared_certs.encryption_steps(ClusterSpec(), NODE, {"ca.crt": b"x"}) == ()


def test_encrypt_secrets_conflicts_with_an_explicit_provider_config_flag() -> None:
    argument = Argument(name="encryption-provider-config", value="/x")
    both = ClusterSpec(api_server=ApiServer(encrypt_secrets=True, extra_args=(argument,)))
    assert [p for p in all_rules.check(both) if "encryptSecrets" in p.message]
