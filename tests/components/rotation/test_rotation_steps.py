"""The files that each stage of a CA or key rotation writes on a control plane, and what it renews."""

from __future__ import annotations

import base64
import json
import ssl
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.credentials import certificates, shared_certs
from kubeboot.components.load_balancer import haproxy_machine
from kubeboot.components.rotation import rotation_steps, system_pods
from kubeboot.components.rotation import service_account_tokens as tokens
from kubeboot.components.rotation.rotation_steps import Pairs
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Drift, Ok, Target
from kubeboot.engine.undo import RestoreFile
from kubeboot.engine.values import Secret, Values
from kubeboot.kube.bootstrap import uploaded_certs
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.operations.certs.rotate.plans import rotation as plans
from kubeboot.operations.certs.rotate.plans import rotation_ca
from kubeboot.pki import inspect, pem
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges
from tests.plans.test_upgrade import whole

pytestmark = pytest.mark.sim

SPEC = ClusterSpec()
NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
MANIFEST = b'metadata:\n  annotations:\n    kubeboot.io/inputs: "0123"\n'
ON: dict[str, Any] = {"id": "rotation/x", "title": "", "on": "cp-1"}


def pairs(subject: str) -> Pairs:
    return Pairs(rotation_steps.new_pair(subject, SPEC), rotation_steps.new_pair(subject, SPEC))


def install(subject: str, use: rotation_steps.Use) -> rotation_steps.InstallShared:
    return rotation_steps.InstallShared(**ON, subject=subject, use=Secret(use))


@pytest.mark.parametrize("subject", rotation_steps.SUBJECTS)
def test_each_stage_writes_its_files_and_a_rollback_restores_the_originals(subject: str) -> None:
    both, host = pairs(subject), FakeHost()
    before = rotation_steps.shared_content(subject, both.use(new=False, both=False))
    for path, data in before.items():
        host.write(path, data, 0o600)
    target, seen = Target(host, NoApi()), []
    for new, accepts in (
        (False, True),
        (True, True),
        (True, False),
        (True, True),
        (False, True),
        (False, False),
    ):
        step = install(subject, both.use(new=new, both=accepts))
        assert isinstance(step.check(target.view, Values()), Drift)
        assert not any(isinstance(undo, RestoreFile) for undo in step.undo(target.view))
        step.apply(target, Values())
        assert step.check(target.view, Values()) == Ok()
        seen.append({path: host.read(path) for path in before})
    assert seen[-1] == before and seen[0] == seen[4] and seen[1] == seen[3]
    assert all(stat.mode == 0o600 for stat in map(host.stat, before) if stat)


def test_the_new_key_signs_and_both_public_keys_are_accepted() -> None:
    both = pairs("sa")
    content = rotation_steps.shared_content("sa", both.use(new=True, both=True))
    public, private = content[f"{PKI_DIR}/sa.pub"], content[f"{PKI_DIR}/sa.key"]
    assert private == both.new.key and len(pem.public_keys(public)) == 2
    assert rotation_steps.key_id(public) == rotation_steps.key_id(both.new.certificate)


def test_secrets_are_read_with_both_keys_and_written_with_the_first() -> None:
    both = pairs("encryption")
    [data] = rotation_steps.shared_content("encryption", both.use(new=True, both=True)).values()
    [resources] = yaml_text.load(data)["resources"]
    names = [key["name"] for key in resources["providers"][0]["secretbox"]["keys"]]
    assert names == [
        rotation_steps.encryption_key_name(both.new),
        rotation_steps.encryption_key_name(both.old),
    ]
    assert resources["providers"][1:] == [{"identity": {}}]


@pytest.mark.parametrize("changed", [{"resources": ["secrets", "*.*"]}, {"providers": [{"identity": {}}]}])
def test_another_kind_of_encryption_is_left_alone(changed: dict[str, Any]) -> None:
    document = yaml_text.load(shared_certs.new_encryption_config())
    document["resources"][0] |= changed
    with pytest.raises(errors.ConfigInvalid, match="edited manually"):
        rotation_steps.current_pair("encryption", {"encryption.yaml": yaml_text.dump(document).encode()})


def test_resources_that_were_added_by_hand_are_encrypted_by_the_new_key_too() -> None:
    document = yaml_text.load(shared_certs.new_encryption_config())
    document["resources"][0]["resources"].append("widgets.example.org")
    old = rotation_steps.current_pair("encryption", {"encryption.yaml": yaml_text.dump(document).encode()})
    new = rotation_steps.new_pair("encryption", SPEC, old)
    assert rotation_steps.encrypted_resources(new) == ("secrets", "widgets.example.org")
    assert rotation_steps.encryption_key_name(new) != rotation_steps.encryption_key_name(old)


def test_a_certificate_of_the_old_ca_gets_a_new_key_and_a_new_signature() -> None:
    both, host = pairs("front-proxy-ca"), FakeHost()
    target, path = Target(host, NoApi()), f"{PKI_DIR}/front-proxy-client"
    found = []
    for new, accepts in ((False, False), (False, True), (True, True), (True, False)):
        plan = plans.plan_use(
            plans.plan_pairs(NODE, both), NODE, SPEC, "front-proxy-ca", both.use(new=new, both=accepts)
        )
        step, leaf = plan.steps
        values = Values()
        step.apply(target, values)
        [key] = step.produces
        values.put(key, step.read(target.view, key))
        if leaf.check(target.view, values) != Ok():
            leaf.apply(target, values)
        assert leaf.check(target.view, values) == Ok()
        found.append((host.read(f"{path}.crt"), host.read(f"{path}.key")))
    assert found[0] == found[1] and found[2] == found[3]
    assert found[1][1] != found[2][1]
    assert inspect.is_issued_by(found[2][0] or b"", both.new.certificate)


def test_both_pairs_are_kept_until_the_rotation_finishes() -> None:
    both, host = pairs("encryption"), FakeHost()
    record = Rotation(
        "encryption", rotation_steps.fingerprint(both.old), rotation_steps.fingerprint(both.new)
    )
    converges(rotation_steps.KeepPairs(**ON, pairs=Secret(both)), host)
    rotation_steps.KeepPairs(**ON, pairs=Secret(both)).apply(Target(host, NoApi()), Values())
    assert rotation_steps.read_pairs(host, record) == both
    assert rotation_steps.read_pairs(host, Rotation("encryption", "x", "y")) is None
    kept = f"{PKI_DIR}/encryption-until.yaml"
    end = rotation_steps.ForgetPairs(**ON, kept_key=kept)
    end.apply(Target(host, NoApi()), Values())
    assert end.check(Target(host, NoApi()).view, Values()) == Ok()
    assert host.read(kept) == both.old.key and rotation_steps.read_pairs(host, record) is None


def test_the_rotation_is_recorded_in_the_cluster_and_old_uploads_are_deleted() -> None:
    meta = {"name": "kubeboot-config", "namespace": "kube-system", "annotations": {"a": "b"}}
    upload = {"name": uploaded_certs.NAME, "namespace": "kube-system"}
    api = FakeApi(
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta},
        {"apiVersion": "v1", "kind": "Secret", "metadata": upload},
    )
    record, target = Rotation("sa", "a", "b", stage="sign"), Target(FakeHost(), api)
    for step in plans.plan_record("cp-1", record).steps:
        assert isinstance(step.check(target.view, Values()), Drift)
        step.apply(target, Values())
        assert step.check(target.view, Values()) == Ok()
    assert Rotation.read(api) == record
    assert api.get("v1", "Secret", uploaded_certs.NAME, "kube-system") is None


@pytest.mark.parametrize(
    "text", ["", "x", "[]", '{"subject": "sa"}', '{"subject":"a","old":"","new":"","stage":"z"}']
)
def test_a_malformed_rotation_record_is_ignored(text: str) -> None:
    assert Rotation.decode({"metadata": {"annotations": {Rotation.ANNOTATION: text}}}) is None


# Data that the old key has signed or encrypted.


def token(key_id: str) -> bytes:
    header = base64.urlsafe_b64encode(json.dumps({"alg": "ES256", "kid": key_id}).encode()).rstrip(b"=")
    return header + b".e30.c2ln"


def test_only_pods_with_old_tokens_are_a_reason_to_restart_the_kubelet() -> None:
    def pod(name: str, phase: str = "Running") -> dict[str, Any]:
        sources = [{"serviceAccountToken": {"path": "token", "expirationSeconds": 3607}}, {"configMap": {}}]
        volumes = [{"name": "api", "projected": {"sources": sources}}, {"name": "data", "emptyDir": {}}]
        return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "a"},
                "spec": {"nodeName": "cp-1", "volumes": volumes}, "status": {"phase": phase}}  # fmt: skip

    api, host = FakeApi(pod("new"), pod("old"), pod("over", "Succeeded"), pod("starting")), FakeHost()
    for name, signer in (("new", "k2"), ("old", "k1"), ("over", "k1")):
        uid = api.objects["v1", "Pod", "a", name]["metadata"]["uid"]
        host.write(f"/var/lib/kubelet/pods/{uid}/volumes/kubernetes.io~projected/api/token", token(signer))
    view = Target(host, api).view
    assert tokens.old_tokens(view, "cp-1", "k2") == ("a/old",)
    assert isinstance(tokens.RenewPodTokens(**ON, node="cp-1", key_id="k2").check(view, Values()), Drift)
    assert "a/old" in str(tokens.PodTokensSigned("cp-1", "k2").unmet_reason(view, Values()))
    assert tokens.longest_seconds(api, "cp-1") == 3607 and tokens.longest_seconds(api, "w-1") == 0


def test_tokens_in_secrets_are_signed_again_by_the_controller_manager() -> None:
    def secret(name: str, kind: str, signer: str) -> dict[str, Any]:
        data = {"token": base64.b64encode(token(signer)).decode(), "ca.crt": "eA=="}
        meta = {"name": name, "namespace": "ci"}
        return {"apiVersion": "v1", "kind": "Secret", "type": kind, "metadata": meta, "data": data}

    def sign(api: FakeApi, op: str, obj: dict[str, Any]) -> None:
        if op == "patch" and "token" not in obj["data"]:
            obj["data"]["token"] = base64.b64encode(token("k2")).decode()

    api = FakeApi(secret("a", tokens.SECRET_TYPE, "k1"), secret("b", tokens.SECRET_TYPE, "k2"),
                  secret("c", "Opaque", "k1"))  # fmt: skip
    api.reactions.append(sign)
    target, step = Target(FakeHost(), api), tokens.RenewSecretTokens(**ON, key_id="k2")
    step.apply(target, Values())
    assert [change.subject for change in api.changes] == ["Secret ci/a"]
    assert step.check(target.view, Values()) == Ok()
    assert tokens.SecretTokensSigned("k2").unmet_reason(target.view, Values()) is None


def test_a_load_balancer_needs_a_token_signed_by_the_new_key() -> None:
    host = FakeHost()
    host.write(haproxy_machine.TOKEN, token("k1"), 0o600)
    step = tokens.RenewBalancerToken(**ON, days=1, key_id="k2")
    assert isinstance(step.check(Target(host, NoApi()).view, Values()), Drift)


def test_key_ids_are_derived_from_key_files_and_read_from_tokens() -> None:
    pair = rotation_steps.new_pair("sa", SPEC)
    assert len(rotation_steps.key_id(pair.certificate)) == 43
    assert tokens.key_of(token("x")) == "x" and tokens.key_of(b"no token") == ""
    assert certificates.load_key(pair.key) is not None


def trusts(authority: bytes, certificate: str, key: str) -> bool:
    """Return whether a client that trusts only this CA accepts a server with these files."""
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(certificate, key)
    asking = ssl.create_default_context(cadata=authority.decode())
    (to_client, to_server), sent = (ssl.MemoryBIO(), ssl.MemoryBIO()), b""
    server = serving.wrap_bio(to_server, to_client, server_side=True)
    client = asking.wrap_bio(to_client, to_server, server_hostname="kubernetes")
    for side in (client, server, client) * 2:
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            continue
        except ssl.SSLCertVerificationError:
            return False
        sent = sent or b"done"
    return bool(sent)


def test_a_client_with_either_ca_trusts_the_api_server_even_after_the_rotation(tmp_path: Path) -> None:
    both, host = pairs("ca"), FakeHost()
    target, whole_plan = Target(host, NoApi()), whole("control_plane")
    certificate, key = (f"{PKI_DIR}/apiserver.{end}" for end in ("crt", "key"))
    found, restarts = [], []
    host.write(api_server_pause.MANIFEST, MANIFEST)
    host.write(f"{PKI_DIR}/ca.crt", both.old.certificate)
    for new, accepts in (
        (False, True),
        (True, True),
        (False, True),
        (False, False),
        (True, True),
        (True, False),
    ):
        known = (both.old if new else both.new) if new or accepts else None
        plan = rotation_ca.plan_accept(whole_plan, NODE, SPEC, both.use(new=new, both=accepts), known)
        install, values = plan.steps[0], Values()
        install.apply(target, values)
        restarts.append((host.read(api_server_pause.MANIFEST) or b"").count(b"mended"))
        host.write(api_server_pause.MANIFEST, MANIFEST)
        [produced] = install.produces
        values.put(produced, install.read(target.view, produced))
        leaf = next(step for step in plan.steps if step.id == "pki/apiserver")
        leaf.apply(target, values)
        assert leaf.check(target.view, values) == Ok()
        usual = next(step for step in certificates.certificate_steps(SPEC, NODE, (leaf.row,)))
        assert usual.check(target.view, values) == Ok()
        files = []
        for path in (certificate, key):
            files.append(tmp_path / path.rpartition("/")[2])
            files[-1].write_bytes(host.read(path) or b"")
        found.append(tuple(trusts(pair.certificate, *map(str, files)) for pair in (both.old, both.new)))
    assert found == [(True, True)] * 3 + [(True, False), (True, True), (True, True)]
    assert restarts == [1, 0, 0, 1, 1, 1], "an API server reads only at its start whose kubelets it trusts"


def test_the_clusters_own_pods_are_restarted_once() -> None:
    def workload(kind: str, namespace: str, name: str, **labels: str) -> dict[str, Any]:
        meta = {"name": name, "namespace": namespace, "labels": labels}
        return {"apiVersion": "apps/v1", "kind": kind, "metadata": meta, "spec": {"template": {}}}

    api = FakeApi(
        workload("Deployment", "kube-system", "coredns"),
        workload("DaemonSet", "kube-flannel", "kube-flannel-ds"),
        workload("Deployment", "default", "web"),
        workload("Deployment", "monitoring", "victoria-metrics", **{addon_records.LABEL: "victoria-metrics"}),
        workload("Deployment", "monitoring", "grafana"),
    )
    key = addon_records.ObjectKey("apps/v1", "Deployment", "victoria-metrics", "monitoring")
    api.put(addon_records.Record("victoria-metrics", {}, (key,)).to_object())
    target, step = Target(FakeHost(), api), system_pods.RestartSystemPods(**ON, authority="new")
    found = step.check(target.view, Values())
    assert isinstance(found, Drift) and found.summary == (
        "restart the pods of kube-flannel-ds, coredns, victoria-metrics"
    )
    step.apply(target, Values())
    assert step.check(target.view, Values()) == Ok()
    for name, namespace in (("web", "default"), ("grafana", "monitoring")):
        assert "metadata" not in (api.get("apps/v1", "Deployment", name, namespace) or {})["spec"]["template"]
