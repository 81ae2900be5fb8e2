"""External etcd: its configuration, the API server's flags, and the steps that plans leave out."""

from __future__ import annotations

import datetime
from typing import Any

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.control_plane.static_pod import EnsureStaticPod
from kubeboot.components.etcd import external_etcd
from kubeboot.components.other_software import scope as reset_scope
from kubeboot.config import etcd_access
from kubeboot.config.etcd_access import EtcdAccess, EtcdInvitation
from kubeboot.config.node import NodeSettings
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import Argument, ClusterSpec, Etcd, ExternalEtcd
from kubeboot.engine import plan as engine_plan
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Drift, Ok, Target
from kubeboot.engine.undo import RemovePath
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.objects import configmaps
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.pki import sealed
from kubeboot.plans import init, join
from kubeboot.plans import leave as leave_plan
from tests.fakes.entries import File
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource

ENDPOINTS = ("https://192.0.2.31:2379", "https://192.0.2.32:2379")
NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
GIVEN = dict.fromkeys(sealed.shared_files(True), b"x")
NO_ETCD = ("etcd/", "pki/etcd-", "pki/apiserver-etcd-client")


def external(**fields: Any) -> ClusterSpec:
    return ClusterSpec(etcd=Etcd(external=ExternalEtcd(endpoints=ENDPOINTS, **fields)))


APART = external(ca_file="/srv/etcd/ca.crt", cert_file="/srv/etcd/c/a.crt", key_file="/root/a.key")


def command(spec: ClusterSpec) -> dict[str, str]:
    pod = control_plane_pods.api_server_pod(spec, NODE, "i")
    return dict(word.removeprefix("--").partition("=")[::2] for word in pod.command)


def test_the_api_server_gets_the_flags_for_the_external_etcd() -> None:
    said = command(APART)
    assert said["etcd-servers"] == ",".join(ENDPOINTS)
    assert (said["etcd-cafile"], said["etcd-keyfile"]) == ("/srv/etcd/ca.crt", "/root/a.key")
    assert command(ClusterSpec())["etcd-servers"] == "https://127.0.0.1:2379"


def test_etcd_certificates_are_mounted_once_and_a_change_restarts_the_api_server() -> None:
    pod = control_plane_pods.api_server_pod(APART, NODE, "i")
    own = [v for v in pod.volumes if v.name.startswith("etcd-certs")]
    assert [(v.name, v.path, v.read_only) for v in own] == [
        ("etcd-certs-0", "/root", True),
        ("etcd-certs-1", "/srv/etcd", True),
    ]
    assert "/srv/etcd/ca.crt" in pod.inputs
    assert external_etcd.volumes(external()) == ()


@pytest.mark.parametrize("spec", [external(), APART], ids=["usual", "apart"])
def test_external_etcd_settings_are_read_back_from_the_api_server_manifest(spec: ClusterSpec) -> None:
    host = FakeHost()
    host.files[f"{MANIFEST_DIR}/kube-apiserver.yaml"] = File(
        control_plane_pods.api_server_pod(spec, NODE, "i").render("x").encode()
    )
    assert external_etcd.read_manifest(host) == spec.etcd.external


def test_stacked_etcd_is_not_read_as_external_etcd() -> None:
    host = FakeHost()
    assert external_etcd.read_manifest(host) is None
    text = control_plane_pods.api_server_pod(ClusterSpec(), NODE, "i").render("x")
    host.files[f"{MANIFEST_DIR}/kube-apiserver.yaml"] = File(text.encode())
    assert external_etcd.read_manifest(host) is None


def test_updating_the_etcd_servers_writes_the_manifest_that_a_later_run_expects() -> None:
    """Otherwise the later run would restart the API server a second time."""
    host, moved = FakeHost("cp-1"), ("https://192.0.2.41:2379", ENDPOINTS[1])
    for path in control_plane_pods.api_server_pod(external(), NODE, "i").inputs:
        host.write(path, path.encode())
    before, after = (
        EnsureStaticPod(id="a/b", title="", on="cp-1", pod=control_plane_pods.api_server_pod(spec, NODE, "i"))
        for spec in (external(), ClusterSpec(etcd=Etcd(external=ExternalEtcd(endpoints=moved))))
    )
    target, step = (
        Target(host, NoApi()),
        external_etcd.EnsureEtcdServers(id="a/c", title="", on="cp-1", urls=moved),
    )
    before.apply(target, Values())
    assert isinstance(step.check(target.view, Values()), Drift)
    step.apply(target, Values())
    assert step.check(target.view, Values()) == after.check(target.view, Values()) == Ok()


def test_kubeadm_config_stores_external_etcd_in_kubeadms_format() -> None:
    found = configmaps.cluster_configuration(external(), "192.0.2.11:8443")["etcd"]
    assert found == {
        "external": {
            "endpoints": list(ENDPOINTS),
            "caFile": "/etc/kubernetes/pki/etcd/ca.crt",
            "certFile": "/etc/kubernetes/pki/apiserver-etcd-client.crt",
            "keyFile": "/etc/kubernetes/pki/apiserver-etcd-client.key",
        }
    }


def ids(plan: Plan) -> set[str]:
    engine_plan.predecessors(plan)
    return {step.id for step in plan.steps}


def test_init_creates_neither_etcd_nor_its_certificates() -> None:
    found = ids(init.plan(external(), NODE, FakeSource(), ()))
    assert not [step for step in found if step.startswith(NO_ETCD)]
    assert {"pki/ca", "pki/front-proxy-ca", "control-plane/ready", "cluster/kubeadm-config"} <= found


def test_init_installs_the_supplied_etcd_credentials() -> None:
    given = {name: name.encode() for name in sealed.EXTERNAL_ETCD_FILES}
    plan = init.plan(APART, NODE, FakeSource(), (), given)
    assert "pki/external-etcd-key" in plans_before(plan, "control-plane/kube-apiserver")
    key = next(step for step in plan.steps if step.id == "pki/external-etcd-key")
    assert "external-etcd.key" not in repr(key) and key.mode == 0o600  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    ("owner", "is_link", "expected"),
    [("root:root", False, Drift), ("990:990", False, Ok), ("root:root", True, Ok)],
)
def test_a_client_key_in_the_pki_is_left_alone_if_it_is_the_users(
    owner: str, is_link: bool, expected: type
) -> None:
    path, host = "/etc/kubernetes/pki/own-etcd/client.key", FakeHost()
    host.write("/srv/client.key" if is_link else path, b"key", 0o644, owner)
    if is_link:
        host.symlink(path, "/srv/client.key")
    for content, result in ((b"key", expected), (b"another key", Drift)):
        [step] = external_etcd.steps(external(key_file=path), NODE, {"external-etcd.key": content})
        assert isinstance(step.check(Target(host, NoApi()).view, Values()), result)


def plans_before(plan: Plan, step: str) -> set[str]:
    edges = engine_plan.predecessors(plan)
    return {name for _, name in edges[next(n for n in edges if n[1] == step)]}


def test_an_additional_control_plane_does_not_join_etcd() -> None:
    cluster = ClusterFacts(b"", external(), yaml_text.dump({"kind": "K"}), (("192.0.2.12", 6443),), "v1.37.3")
    found = ids(join.plan_control_plane(external(), NODE, FakeSource(), cluster, GIVEN, has_api_server=False))
    assert not [step for step in found if step.startswith(NO_ETCD)]
    assert {"pki/external-etcd-ca-crt", "pki/external-etcd-crt", "pki/external-etcd-key"} <= found


def test_a_control_plane_leaves_without_an_etcd_step_and_its_reset_does_not_need_the_api() -> None:
    leave = leave_plan.leave_steps(
        "leave", leave_plan.LeavingMachine("cp-1", MachineIdentity("cp-1"), "192.0.2.12", b"", stacked=False)
    )
    assert [step.id for step in leave] == ["leave/endpoint", "leave/servers", "leave/node"]
    plan = leave_plan.plan_reset(
        "cp-1", reset_scope.ResetScope((("a/b", RemovePath("/etc/a")),)), leave=leave
    )
    hard = engine_plan.required_steps(plan)
    assert not any(n[0] == "@cluster" for name, before in hard.items() if name[0] == "cp-1" for n in before)


def test_removing_a_machine_removes_no_etcd_member() -> None:
    plan = leave_plan.plan_removal(
        "cp-1",
        leave_plan.LeavingMachine("cp-2", MachineIdentity("cp-2"), "192.0.2.11", b"", stacked=False),
        leave_plan.Draining(60.0),
    )
    assert "remove/etcd" not in ids(plan)
    assert {"remove/drain"} <= plans_before(plan, "remove/node")


PROBLEMS: list[tuple[ClusterSpec, str, str]] = [
    (ClusterSpec(etcd=Etcd(external=ExternalEtcd(endpoints=()))), "endpoints", "is empty"),
    *(
        (ClusterSpec(etcd=Etcd(external=ExternalEtcd(endpoints=(url,)))), "endpoints[0]", why)
        for url, why in (
            ("http://192.0.2.31:2379", "not an https URL"),
            ("192.0.2.31:2379", "is not"),
            ("https://192.0.2.31", "has no port"),
            ("https://192.0.2.31:2379/v3", "only a host and a port"),
            ("https://0.0.0.0:2379", "cannot be reached"),
            ("https://u:p@192.0.2.31:2379", "is not a URL"),
        )
    ),
    (ClusterSpec(etcd=Etcd(external=ExternalEtcd(endpoints=(ENDPOINTS[0],) * 2))), "endpoints[1]", "twice"),
    (external(key_file="a.key"), "keyFile", "absolute"),
    (external(ca_file="/etc/kubernetes/pki/ca.crt"), "caFile", "the cluster's PKI"),
    (
        ClusterSpec(etcd=Etcd(external=ExternalEtcd(endpoints=ENDPOINTS), data_dir="/data/etcd")),
        "dataDir",
        "no effect with etcd.external",
    ),
    (
        ClusterSpec(
            etcd=Etcd(external=ExternalEtcd(endpoints=ENDPOINTS), extra_args=(Argument(name="a", value="b"),))
        ),
        "extraArgs",
        "no effect with etcd.external",
    ),
]


@pytest.mark.parametrize(("spec", "field", "why"), PROBLEMS, ids=[f"{f}-{w}" for _, f, w in PROBLEMS])
def test_invalid_external_etcd_settings_are_refused(spec: ClusterSpec, field: str, why: str) -> None:
    [found] = [str(problem) for problem in all_rules.check(spec)]
    assert f"{field}: " in found and why in found


def test_valid_external_etcd_settings_are_accepted() -> None:
    assert all_rules.check(APART) == all_rules.check(external()) == []


ACCESS = EtcdAccess(ENDPOINTS, b"CA\n", b"CRT\n", b"KEY\n")
INVITATION = EtcdInvitation(ENDPOINTS, b"CA\n", b"KEY\n", ClusterSpec(etcd=Etcd(data_dir="/data/etcd")))


def test_exported_files_can_be_loaded_again_and_their_keys_are_not_in_a_repr() -> None:
    assert etcd_access.load_access(etcd_access.encode(ACCESS).decode(), "f") == ACCESS
    assert etcd_access.load_invitation(etcd_access.encode(INVITATION).decode(), "f") == INVITATION
    assert "KEY" not in repr(ACCESS) + repr(INVITATION)


@pytest.mark.parametrize(
    "data",
    [b"", b"\x00", b"a: [", b"[]", b"kind: EtcdAccess\n", etcd_access.encode(INVITATION),
     etcd_access.encode(ACCESS).replace(b"key:", b"kay:"),
     etcd_access.encode(ACCESS).replace(b"endpoints:", b"x:")],
)  # fmt: skip
def test_an_invalid_access_file_is_refused_with_a_hint(data: bytes) -> None:
    with pytest.raises(errors.ConfigInvalid) as raised:
        etcd_access.load_access(data.decode(), "f")
    assert raised.value.reason == "KB_ETCD_FILE" and "--for control-planes" in str(raised.value.hint)


def test_the_hint_for_an_invalid_invitation_is_to_export_it_again_for_members() -> None:
    with pytest.raises(errors.ConfigInvalid, match="its CA is not a readable certificate") as raised:
        etcd_access.require_valid(INVITATION, "f", datetime.datetime.now(datetime.UTC))
    assert "--for members" in str(raised.value.hint)


def test_an_invited_machine_gets_the_etcd_data_directory_from_the_invitation() -> None:
    here = ClusterSpec(cluster_name="x", single=True)
    assert etcd_access.with_machine_settings(here, INVITATION.spec).etcd.data_dir == "/data/etcd"
