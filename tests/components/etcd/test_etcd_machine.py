"""Dedicated etcd machines: what is installed on them, and the credentials that they export."""

from __future__ import annotations

import pathlib
import stat
from unittest import mock

import pytest

from kubeboot.base import clocks, errors, yaml_text
from kubeboot.cluster.etcd import dedicated
from kubeboot.cluster.options import EtcdMachineResult
from kubeboot.components.etcd import etcd_machine
from kubeboot.components.kubelet import standalone
from kubeboot.components.node.leave import LeaveEtcd
from kubeboot.config import etcd_access
from kubeboot.config.etcd_access import EtcdAccess, EtcdInvitation
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import Argument, ClusterSpec, Etcd
from kubeboot.engine import plan as engine_plan
from kubeboot.engine.plan import Plan
from kubeboot.operations.doctor.etcd_machine import is_etcd_machine
from kubeboot.operations.etcd import member as etcd_member
from kubeboot.operations.remove import leave_cluster
from kubeboot.pki import inspect, pem, profiles
from kubeboot.plans import etcd_plans
from tests.cli.actions import replaced
from tests.cli.support import run
from tests.fakes import tls
from tests.fakes.entries import File
from tests.fakes.etcd import FakeEtcd, member
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource

NODE = NodeSettings("etcd-2", "192.0.2.12", "etcd")
SPEC = ClusterSpec(
    etcd=Etcd(data_dir="/data/etcd", extra_args=(Argument(name="quota-backend-bytes", value="1"),))
)
CA = tls.authority("etcd-ca")
INVITED = EtcdInvitation(("https://192.0.2.11:2379",), CA.certificate, CA.key, SPEC)


def ids(plan: Plan) -> set[str]:
    engine_plan.predecessors(plan)
    return {step.id for step in plan.steps}


def before(plan: Plan, step: str) -> set[str]:
    edges = engine_plan.predecessors(plan)
    found: set[engine_plan.StepKey] = set()
    ahead = [n for n in edges if n[1] == step]
    while ahead:
        new = edges[ahead.pop()] - found
        found |= new
        ahead += new
    return {name for _, name in found}


FIRST = etcd_plans.plan(SPEC, NODE, FakeSource())
JOINING = etcd_plans.plan(SPEC, NODE, FakeSource(), INVITED)


@pytest.mark.parametrize("plan", [FIRST, JOINING], ids=["first", "joining"])
def test_the_plan_installs_etcd_and_no_node_components(plan: Plan) -> None:
    found = ids(plan)
    assert {"pki/etcd-ca", "pki/etcd-server", "pki/etcd-peer", "etcd/manifest", "etcd/ready"} <= found
    rooms = {step.split("/")[0] for step in found}
    assert not rooms & {"kubeconfig", "control-plane", "load-balancer", "network", "cluster", "node"}
    assert not found & {"pki/ca", "pki/apiserver-etcd-client", "kubelet/kubectl"}
    assert {step for step in found if step.startswith("images/")} == {
        "images/look",
        "images/pause",
        "images/etcd",
    }


def test_the_learner_is_added_only_after_the_machine_is_prepared() -> None:
    told = before(JOINING, "etcd/learner")
    assert {"images/etcd", "runtime/service", "pki/etcd-peer", "kubelet/binary", "etcd/description"} <= told
    assert "kubelet/service" not in told
    assert {"kubelet/service", "etcd/learner"} <= before(JOINING, "etcd/promoted")


def test_the_kubelet_runs_in_standalone_mode() -> None:
    found = standalone.config(NODE)
    assert found["authentication"] == {"anonymous": {"enabled": False}, "webhook": {"enabled": False}}
    assert not found["enableServer"] and found["staticPodPath"] == "/etc/kubernetes/manifests"
    assert "kubeconfig" not in standalone.drop_in(NODE, FakeSource().catalog())


def a_machine(**command: str) -> FakeHost:
    host = FakeHost("etcd-2")
    host.files[etcd_machine.DESCRIPTION] = File(yaml_text.dump(etcd_access.shared_settings(SPEC)).encode())
    host.files["/etc/kubernetes/pki/etcd/ca.crt"] = File(CA.certificate)
    host.files["/etc/kubernetes/pki/etcd/ca.key"] = File(CA.key)
    words = ["etcd", *(f"--{name.replace('_', '-')}={value}" for name, value in command.items())]
    manifest = {"spec": {"containers": [{"command": words}]}}
    host.files["/etc/kubernetes/manifests/etcd.yaml"] = File(yaml_text.dump(manifest).encode())
    return host


def test_the_shared_etcd_settings_are_stored_and_read_back() -> None:
    found = etcd_machine.read_description(a_machine())
    assert found is not None and found.etcd == SPEC.etcd
    assert etcd_machine.read_description(FakeHost()) is None and not is_etcd_machine(FakeHost())


def test_the_initial_peers_are_read_from_the_manifest_without_etcd() -> None:
    cluster = "etcd-1=https://192.0.2.11:2380,etcd-2=https://192.0.2.12:2380"
    assert etcd_machine.initial_peers(a_machine(initial_cluster=cluster)) == ("192.0.2.11", "192.0.2.12")
    assert etcd_machine.initial_peers(FakeHost()) == ()


@pytest.fixture
def etcd() -> FakeEtcd:
    found = FakeEtcd(member(1), member(2), member(3, learner=True))
    with mock.patch.object(dedicated, "connect", lambda *_: found):
        yield found


def test_control_planes_get_a_client_certificate_and_not_the_ca_key(etcd: FakeEtcd) -> None:
    found = etcd_member.export(a_machine(), for_members=False)
    assert isinstance(found, EtcdAccess)
    assert found.endpoints == ("https://192.0.2.11:2379", "https://192.0.2.12:2379")
    assert inspect.client_problems(found.certificate, found.key, at=clocks.utc_now()) == ()
    assert inspect.is_issued_by(found.certificate, CA.certificate)
    [made] = pem.certificates(found.certificate)
    assert "kube-apiserver-etcd-client" in made.subject.rfc4514_string()
    assert CA.key not in etcd_access.encode(found)


def test_members_get_the_ca_and_the_shared_settings(etcd: FakeEtcd) -> None:
    found = etcd_member.export(a_machine(), for_members=True)
    assert isinstance(found, EtcdInvitation)
    assert (found.authority, found.key, found.spec.etcd) == (CA.certificate, CA.key, SPEC.etcd)


def test_export_is_refused_on_a_machine_that_is_not_a_dedicated_etcd_machine() -> None:
    with pytest.raises(errors.PreflightFailed) as raised:
        etcd_member.export(FakeHost(), for_members=True)
    assert raised.value.reason == "KB_NO_ETCD_MACHINE"


def test_the_machine_leaves_etcd_before_it_is_reset() -> None:
    host = a_machine(initial_cluster="etcd-1=https://192.0.2.11:2380")
    host.write("/data/etcd/member/wal", b"")
    found = leave_cluster.plan_leaving(host, host.dial)
    assert [step.id for step in found.steps] == ["leave/etcd"]
    assert isinstance(found.steps[0], LeaveEtcd) and not found.steps[0].machine.name


def test_there_is_nothing_to_leave_before_etcd_has_started() -> None:
    assert leave_cluster.plan_leaving(a_machine()).steps == ()


def test_the_server_certificate_of_a_joining_machine_has_its_names_and_usages() -> None:
    step = next(step for step in JOINING.steps if step.id == "pki/etcd-server")
    assert set(step.profile.names) >= {"etcd-2", "192.0.2.12", "localhost"}  # type: ignore[attr-defined]
    assert step.profile.usages == profiles.SERVER_AND_CLIENT  # type: ignore[attr-defined]


def test_the_exported_file_is_readable_only_by_its_owner(tmp_path: pathlib.Path, etcd: FakeEtcd) -> None:
    path = tmp_path / "etcd.join"
    path.write_bytes(b"old")
    path.chmod(0o644)
    with mock.patch("kubeboot.host.local.LocalView", a_machine):
        ran = run("etcd", "export", "--for", "members", str(path))
    assert ran.code == 0 and "PRIVATE" not in ran.out + ran.err
    assert stat.S_IMODE(path.stat().st_mode) == 0o600 and list(tmp_path.iterdir()) == [path]
    assert etcd_access.load_invitation(path.read_text(), "f").key == CA.key


def test_etcd_join_requires_a_file_exported_for_members(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "f"
    path.write_bytes(etcd_access.encode(EtcdAccess(("https://a:2379",), b"a", b"b", b"c")))
    ran = run("etcd", "join", str(path))
    assert (ran.code, "--for members" in ran.err) == (4, True), ran.err
    assert run("etcd", "join", str(tmp_path / "none")).code == 2


def test_etcd_join_and_init_report_the_member_count_and_join_prints_the_next_step(
    tmp_path: pathlib.Path,
) -> None:
    path = tmp_path / "f"
    path.write_bytes(etcd_access.encode(INVITED))
    done = EtcdMachineResult(3, 40, 1.0, "etcd-2", 3)
    with replaced("etcd member", return_value=done) as asked:
        ran = run("etcd", "join", str(path), "--node-name", "etcd-2")
        data = run("etcd", "init", "-o", "json").out
    assert "3 members" in ran.err and "--external-etcd etcd.access" in ran.err
    assert asked.call_args_list[0].args[0].invitation == INVITED
    assert asked.call_args_list[1].args[0].invitation is None and '"etcdMembers": 3' in data


def test_a_dedicated_etcd_machine_rejects_an_external_etcd_configuration(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "c.yaml"
    path.write_text(
        "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\netcd: {external: {endpoints: ['https://a:2379']}}\n"
    )
    assert "will run etcd itself" in run("etcd", "init", "--config", str(path)).err
