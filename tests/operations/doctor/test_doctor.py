"""The checks of `kubeboot doctor` on an in-memory cluster: healthy, and with one fault at a time."""

from __future__ import annotations

import dataclasses
import datetime
import json
from collections.abc import Callable, Mapping
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.cluster.machine import affiliation
from kubeboot.components.credentials import certificate_timer
from kubeboot.components.etcd.data import MissingData
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.load_balancer import haproxy
from kubeboot.config.spec import ClusterSpec, LoadBalancer, VirtualIp
from kubeboot.host.model import DamagedImage, Link, Process, Unit
from kubeboot.kube.clients.api import ApiAccessDenied, ApiUnavailable
from kubeboot.kube.records.addon_records import Record
from kubeboot.kube.records.upgrade_record import CORDONED as BY_UPGRADE
from kubeboot.operations.doctor import cluster_checks, control_plane, examination, network
from kubeboot.operations.doctor.context import RERUN_COMMANDS, DoctorContext
from kubeboot.operations.doctor.examination import Diagnosis
from kubeboot.operations.etcd.space import RoomAdvice
from kubeboot.operations.status.status import CertificateStatus, NodeStatus, PodStatus
from kubeboot.preflight.model import Finding
from tests.cli.support import run
from tests.fakes.api import FakeApi
from tests.fakes.healthy_cluster import a_node, a_pod, api_of, found, host_of, well
from tests.fakes.host import FakeHost
from tests.operations.doctor.support import ScriptedMember

pytestmark = pytest.mark.sim

OTHER = b"IP\n10.244.1.0 0x1 0x6 02:00:00:00:00:99 * flannel.1\n"
CORDONED = {"podCIDR": "10.244.1.0/24", "unschedulable": True}
OLD = a_pod("b", "cp-2", "192.0.2.12", "component", "kube-apiserver", "a:v1.35.0")


REFUSED = {
    "apiVersion": "v1", "kind": "Event", "metadata": {"name": "kube-proxy.1", "namespace": "kube-system"},
    "involvedObject": {"kind": "DaemonSet", "namespace": "kube-system", "name": "kube-proxy"},
    "reason": "FailedCreate", "lastTimestamp": "2026-11-21T03:00:00Z",
    "message": 'Error creating: failed calling webhook "images.example.org": context deadline exceeded',
}  # fmt: skip


SILENT_API = {
    "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
    "metadata": {"name": "v1beta1.metrics.k8s.io"},
    "spec": {"service": {"namespace": "kube-system", "name": "metrics-server"}},
    "status": {"conditions": [{"type": "Available", "status": "False", "message": "no endpoints"}]},
}  # fmt: skip
ENDING = {
    "apiVersion": "v1", "kind": "Namespace",
    "metadata": {"name": "shop", "deletionTimestamp": "2026-11-21T03:00:00Z"},
    "status": {"phase": "Terminating", "conditions": [
        {"type": "NamespaceFinalizersRemaining", "status": "True", "message": "example.com/x in 1 instances"},
        {"type": "NamespaceContentRemaining", "status": "False", "message": "All content removed"}]},
}  # fmt: skip


BEHIND = NodeStatus("worker-1", "worker", True, "v1.37.0", "192.0.2.12", "", behind="v1.37.3")


def held(name: str) -> Any:
    """Return a Node whose machine was off during an upgrade. Its cordon is not a separate finding."""
    node = a_node(name, 1) | {"spec": CORDONED}
    return {
        **node,
        "metadata": {
            **node["metadata"],
            "annotations": node["metadata"]["annotations"] | {BY_UPGRADE: "v1.37.3"},
        },
    }


def test_a_healthy_cluster_has_no_findings() -> None:
    assert found(well()) == []


def _status(**changes: Any) -> Callable[[DoctorContext], DoctorContext]:
    return lambda p: dataclasses.replace(p, status=dataclasses.replace(p.status, **changes))


def _do(act: Callable[[DoctorContext], object]) -> Callable[[DoctorContext], DoctorContext]:
    return lambda p: (act(p), p)[1]


ILL: tuple[tuple[str, Callable[[DoctorContext], DoctorContext]], ...] = (
    ("error:Unit-kubelet", _do(lambda p: host_of(p).stop("kubelet.service"))),
    ("error:Image-etcd", _do(lambda p: host_of(p).damaged.append(DamagedImage("r/etcd:3", "1", ("etcd",))))),
    ("error:Unit-containerd", _do(lambda p: host_of(p).stop("containerd.service"))),
    (
        "error:Addon-metrics-server",
        _do(lambda p: api_of(p).put(Record("metrics-server", {}, ()).to_object())),
    ),
    ("warning:Addon-later", _do(lambda p: api_of(p).put(Record("later", {}, ()).to_object()))),
    (
        "warning:Certificate-etc-kubernetes-pki-apiserver.crt",
        _status(certificates=(CertificateStatus("/etc/kubernetes/pki/apiserver.crt", 30),)),
    ),
    (
        "error:Certificate-etc-kubernetes-pki-apiserver.crt",
        _status(certificates=(CertificateStatus("/etc/kubernetes/pki/apiserver.crt", -1),)),
    ),
    (
        "error:Certificate-etc-kubernetes-pki-ca.crt",
        _status(certificates=(CertificateStatus("/etc/kubernetes/pki/ca.crt", None, authority=True),)),
    ),
    ("error:NodeReady-worker-1", _do(lambda p: api_of(p).put(a_node("worker-1", 1, Ready="Unknown")))),
    (
        "warning:Cordoned-worker-1",
        _do(lambda p: api_of(p).put(a_node("worker-1", 1) | {"spec": CORDONED})),
    ),
    (
        "warning:NotUpgraded-worker-1",
        lambda p: _status(nodes=(BEHIND,))(_do(lambda p: api_of(p).put(held("worker-1")))(p)),
    ),
    ("error:DiskPressure-worker-1", _do(lambda p: api_of(p).put(a_node("worker-1", 1, DiskPressure="True")))),
    ("error:Pod-dns", _status(pods=(PodStatus("kube-system", "dns", "cp-1", False, 0, "CrashLoopBackOff"),))),
    ("warning:Pod-dns", _status(pods=(PodStatus("kube-system", "dns", "cp-1", False, 0, starting=True),))),
    ("warning:Restarts-dns", _status(pods=(PodStatus("kube-system", "dns", "cp-1", True, 12, "Running"),))),
    ("error:PodRefused-kube-proxy", _do(lambda p: api_of(p).put(REFUSED))),
    (
        "error:Address",
        _do(
            lambda p: host_of(p).write(
                kubelet_service.FLAGS, b'KUBELET_KUBEADM_ARGS="--node-ip=192.0.2.99"\n'
            )
        ),
    ),
    ("error:APIService-v1beta1.metrics.k8s.io", _do(lambda p: api_of(p).put(SILENT_API))),
    ("warning:Namespace-shop", _do(lambda p: api_of(p).put(ENDING))),
    ("error:Flannel", _do(lambda p: host_of(p).delete_link("flannel.1"))),
    ("error:Route-worker-1", _do(lambda p: host_of(p).write("/proc/net/route", b"Iface\n"))),
    ("error:Neighbour-worker-1", _do(lambda p: host_of(p).write("/proc/net/arp", OTHER))),
    ("error:PodUnreachable-worker-1", _do(lambda p: host_of(p).dialers.pop(("10.244.1.7", 53)))),
    (
        "error:PacketRules",
        _do(lambda p: host_of(p).process_table.update({9: Process(9, "kube-proxy", "/kubepods.slice/x")})),
    ),
    ("error:LoadBalancer", _do(lambda p: host_of(p).dialers.pop(("127.0.0.1", 8444)))),
    (
        "error:Backend-cp-2",
        _do(lambda p: host_of(p).write(haproxy.CONFIG, b"    server cp-2 127.0.0.1:1 check\n")),
    ),
    (
        "error:VersionSkew-w",
        _status(nodes=(NodeStatus("w", "worker", True, "v1.33.1", "192.0.2.12", ""),)),
    ),
    (
        "error:VersionSkew-apiserver",
        lambda p: _status(nodes=())(_do(lambda p: api_of(p).put(OLD))(p)),
    ),
)  # fmt: skip


@pytest.mark.parametrize(("name", "fall_ill"), ILL, ids=[name for name, _ in ILL])
def test_each_fault_causes_exactly_one_finding(
    name: str, fall_ill: Callable[[DoctorContext], DoctorContext]
) -> None:
    patient = fall_ill(well())
    host_of(patient).changes.clear()
    assert found(patient) == [name]
    assert host_of(patient).changes == [] and api_of(patient).changes == [], "looking changes nothing"


@pytest.mark.parametrize(
    ("phase", "deletion", "is_probed"),
    [("Running", None, True), ("Running", "2026-11-21T03:00:00Z", False), ("Succeeded", None, False),
     ("Failed", None, False)],
)  # fmt: skip
def test_only_a_running_pod_must_respond(phase: str, deletion: str | None, is_probed: bool) -> None:
    patient, pod = well(), a_pod("coredns-2", "worker-1", "10.244.1.8", "k8s-app", "kube-dns")
    metadata = {**pod["metadata"], **({"deletionTimestamp": deletion} if deletion else {})}
    api_of(patient).put({**pod, "metadata": metadata, "status": {**pod["status"], "phase": phase}})
    assert found(patient, (network.across,)) == ["error:PodUnreachable-worker-1"] * is_probed


def test_a_machine_without_routes_to_a_thousand_others_has_one_finding() -> None:
    patient, numbers = well(), range(1, 1001)
    for number in numbers:
        api_of(patient).put(a_node(f"worker-{number:04}", number))
    host_of(patient).write("/proc/net/route", b"Iface\n")
    findings = list(network.flannel(patient))
    assert [finding.name for finding in findings] == ["Route-many"]
    assert findings[0].message.endswith("worker-0004, worker-0005 and 996 more")


def test_many_routes_without_neighbour_entries_are_one_finding() -> None:
    patient = well()
    rows = "".join(f"flannel.1 {number:04X}F40A 0 3 0 0 0 00FFFFFF\n" for number in range(1, 1001))
    host_of(patient).write("/proc/net/route", f"Iface Destination\n{rows}".encode())
    assert found(patient, (network.overlay,)) == ["error:Overlay-many"]


def test_a_webhook_that_blocks_system_pods_is_reported_with_a_command_to_find_it() -> None:
    patient = well()
    api_of(patient).put(REFUSED)
    (finding,) = cluster_checks.refused_pods(patient)
    assert "no pod of DaemonSet kube-system/kube-proxy can be created" in finding.message
    assert "images.example.org" in finding.message
    assert "kubectl get validatingwebhookconfigurations" in str(finding.hint)


def test_checks_that_need_the_api_are_silent_without_it() -> None:
    patient = _status(problem="connection refused", nodes=(), pods=())(well())
    api_of(patient).unavailable = "connection refused"
    assert found(patient) == []
    assert examination._run_check(cluster_checks.names, patient)[0].name == "DNS"


def test_a_check_that_raises_an_error_is_a_finding_unless_the_api_is_down() -> None:
    def broken(patient: DoctorContext) -> tuple[Finding, ...]:
        raise ApiUnavailable("no way")

    (finding,) = examination._run_check(broken, well())
    assert finding.name == "Check-broken" and "no way" in finding.message
    assert examination._run_check(broken, _status(problem="gone")(well())) == ()


def test_unresponsive_cluster_dns_is_reported_with_its_pods() -> None:
    (finding,) = cluster_checks.names(well())
    assert finding.name == "DNS" and "coredns-1" in finding.message


def _findings(
    status: dict[str, Any], alarms: tuple[Any, ...] = (), members: tuple[Any, ...] = ()
) -> list[Finding]:
    answers: Mapping[str, Mapping[str, Any]] = {
        "/v3/maintenance/status": {"leader": "7", "dbSize": "20480", **status},
        "/v3/maintenance/alarm": {"alarms": list(alarms)},
        "/v3/cluster/member/list": {"members": [{"ID": "1", **member} for member in members]},
        "/v3/kv/range": {},
    }
    advice, local = RoomAdvice("e() { :; }"), ScriptedMember(lambda path, data: answers[path])
    members = local.stored_members()
    return list(control_plane.etcd_findings(local, members, advice, "sudo kubeboot node remove"))


def _etcd(status: dict[str, Any], alarms: tuple[str, ...] = (), members: tuple[Any, ...] = ()) -> list[str]:
    raised = tuple({"alarm": alarm} for alarm in alarms)
    return [f"{f.level}:{f.name}" for f in _findings(status, raised, members)]


class _Node(FakeApi):
    """The API with a kubelet's permissions: it may read its own Node, but may not list objects."""

    def list(self, *asked: Any, **more: Any) -> Any:
        raise ApiAccessDenied("forbidden", status=403)

    def get(self, api_version: str, *asked: Any, **more: Any) -> Any:
        if api_version.startswith("admissionregistration."):
            raise ApiAccessDenied("forbidden", status=403)
        return super().get(api_version, *asked, **more)


def test_a_worker_is_examined_with_what_its_own_certificate_may_read() -> None:
    own = _Node(a_node("worker-1", 1))
    patient = dataclasses.replace(well(), name="worker-1", api=own, control_plane=False)
    assert found(patient) == []
    own.put(a_node("worker-1", 1, Ready="False"))
    host_of(patient).write("/proc/net/arp", b"IP\n")
    again = dataclasses.replace(patient)  # a context reads the Nodes once
    assert found(again) == ["error:NodeReady-worker-1", "error:Overlay-10.244.1.0"]


def test_an_unresponsive_virtual_ip_is_an_error() -> None:
    balancer = LoadBalancer(virtual_ip=VirtualIp(address="127.0.0.1"), port=1)
    patient = dataclasses.replace(well(), spec=ClusterSpec(load_balancer=balancer))
    assert found(patient, (network.virtual_address,)) == ["error:VirtualIP"]


def test_etcd_status_alarms_and_learners_become_findings() -> None:
    gib = 1 << 30
    assert _etcd({}, members=({"name": "cp-1"},)) == []
    assert _etcd({"leader": "0"}) == ["error:EtcdLeader"]
    assert _etcd({"dbSize": str(int(1.5 * gib))}) == ["warning:EtcdSize"]
    assert _etcd({"dbSize": str(int(1.95 * gib))}) == ["error:EtcdSize"]
    assert _etcd({"dbSize": str(int(1.95 * gib)), "dbSizeQuota": str(8 * gib)}) == []
    assert _etcd({}, alarms=("NOSPACE",)) == ["error:EtcdAlarm-NOSPACE"]
    assert _etcd({}, members=({"name": "cp-2", "isLearner": True},)) == ["warning:EtcdLearner"]
    assert _etcd({}, members=({"peerURLs": ["https://192.0.2.12:2380"]},)) == ["warning:EtcdLearner"]


THREE = tuple({"ID": str(number), "name": f"cp-{number - 9}"} for number in (10, 11, 12))


def test_a_corrupt_member_is_removed_before_the_alarm_is_disarmed() -> None:
    (one,) = _findings({}, ({"memberID": "12", "alarm": "CORRUPT"},), THREE)
    assert one.message == "etcd has raised the alarm CORRUPT: the data of cp-3 differs from other members"
    assert "e member remove c && e alarm disarm; then run `sudo kubeboot etcd set-aside` on cp-3" in one.hint
    assert "compact" not in one.hint
    for raised, members in (
        ({"alarm": "CORRUPT"}, THREE),
        ({"memberID": "10", "alarm": "CORRUPT"}, THREE[:1]),
    ):
        (nobody,) = _findings({}, (raised,), members)
        assert nobody.hint.endswith("sudo kubeboot etcd snapshot restore FILE")


def test_a_renewal_that_fails_or_never_runs_is_a_finding() -> None:
    machine, check = well(), cluster_checks.certificate_renewal
    timer, service = certificate_timer.TIMER, certificate_timer.SERVICE
    assert found(machine, (check,)) == [], "an earlier kubeboot made it: that is drift"
    host_of(machine).write(certificate_timer.SCRIPT, b"")
    assert found(machine, (check,)) == ["error:Unit-kubeboot-certificates"]
    units = host_of(machine).systemd.units
    units[timer], units[service] = Unit(timer, active="active"), Unit(service, active="failed")
    assert found(machine, (check,)) == ["warning:CertificateRenewal"]


def test_the_hint_names_a_learner_by_an_address_that_node_remove_accepts() -> None:
    (one,) = _findings({}, members=({"ID": "1", "peerURLs": ["https://192.0.2.12:2380"]},))
    assert one.hint.endswith("if the machine is gone: sudo kubeboot node remove 192.0.2.12")


def test_the_hint_repeats_the_command_that_set_up_the_machine() -> None:
    expired = (CertificateStatus("/etc/kubernetes/pki/apiserver.crt", 3),)
    joined = dataclasses.replace(
        _status(certificates=expired)(well()), rerun_command=RERUN_COMMANDS["join-control-plane"]
    )
    (one,) = cluster_checks.certificates(joined)
    assert "kubeboot certs upload | sudo kubeboot token create --print-join-command" in one.hint


def test_the_hint_for_an_expiring_ca_is_its_rotation_command() -> None:
    ca, etcd_ca = (
        CertificateStatus(f"/etc/kubernetes/pki/{file}.crt", 3, authority=True, name=name)
        for name, file in (("ca", "ca"), ("etcd-ca", "etcd/ca"))
    )
    one, two = cluster_checks.certificates(_status(certificates=(ca, etcd_ca))(well()))
    assert "certs rotate-ca ca," in one.hint and "certs rotate-ca etcd-ca," in two.hint
    (alone,) = cluster_checks.certificates(_status(certificates=(etcd_ca,))(well()))
    assert "manual-rotation-of-ca-certificates" in alone.hint, "on a machine for etcd"


STARTS = datetime.datetime(2028, 12, 20, 14, tzinfo=datetime.UTC)


def test_the_local_clock_is_blamed_only_if_the_ca_is_not_yet_valid_either() -> None:
    def early(file: str, **more: Any) -> CertificateStatus:
        return CertificateStatus(f"/etc/kubernetes/{file}", 900.0, starts=STARTS, is_early=True, **more)

    leaf, kubelet = early("pki/apiserver.crt", renewer="timer"), early("kubelet.pem", renewer="kubelet")
    one, two = cluster_checks.certificates(_status(certificates=(leaf, kubelet))(well()))
    assert (one.level, one.hint) == ("error", "sudo kubeboot certs renew")
    assert (
        "is not valid before 2028-12-20 14:00 UTC: the clock of the machine that signed it was ahead"
        in one.message
    )
    assert two.hint == "sudo systemctl start kubeboot-certificates.service"
    (worker,) = cluster_checks.certificates(
        dataclasses.replace(_status(certificates=(kubelet,))(well()), control_plane=False)
    )
    assert worker.hint == RERUN_COMMANDS["init"]
    authority = early("pki/ca.crt", authority=True)
    for said in cluster_checks.certificates(_status(certificates=(leaf, authority))(well())):
        assert "timedatectl" in said.hint and said.message.endswith("according to this machine's clock")


def test_a_worker_whose_certificate_has_expired_is_advised_to_join_again() -> None:
    expired = (CertificateStatus("kubelet.pem", -35, renewer="kubelet", signer="ca", name="kubelet"),)
    plane = dataclasses.replace(_status(certificates=expired)(well()), rerun_command=RERUN_COMMANDS["join"])
    (there,) = cluster_checks.certificates(plane)
    assert there.hint == "sudo systemctl start kubeboot-certificates.service"
    (worker,) = cluster_checks.certificates(dataclasses.replace(plane, control_plane=False))
    assert worker.hint == RERUN_COMMANDS["join"] and worker.message.endswith("has expired")


@pytest.mark.parametrize("renewer", ["timer", "kubelet"])
def test_a_certificate_that_expired_before_boot_is_reported_as_renewing_automatically(renewer: Any) -> None:
    expired = (CertificateStatus("/etc/kubernetes/pki/apiserver.crt", -35, renewer=renewer),)
    context = _status(certificates=expired)(well())
    (failed,) = cluster_checks.certificates(context)
    assert failed.message.endswith("has expired, and its automatic renewal is failing")
    timer, service = certificate_timer.TIMER, certificate_timer.SERVICE
    units = host_of(context).systemd.units
    units[timer], units[service] = Unit(timer, active="active"), Unit(service, never_ran=True)
    (soon,) = cluster_checks.certificates(context)
    assert soon.message.endswith("has expired, and will be renewed automatically a few minutes after boot")
    assert soon.hint == "wait, or renew it now: sudo systemctl start kubeboot-certificates.service"


def test_unreachable_etcd_or_missing_data_is_a_finding_except_on_a_worker() -> None:
    assert found(well(), (control_plane.etcd,)) == ["error:Etcd"]
    without_data = _status(missing_data=MissingData("/var/lib/etcd"))(well())
    assert found(without_data, (control_plane.etcd,)) == ["error:EtcdData"]
    assert found(dataclasses.replace(well(), control_plane=False), (control_plane.etcd,)) == []


@pytest.mark.parametrize(
    ("levels", "code", "verdict"),
    [
        ((), 0, "no errors, no warnings"),
        (("warning",), 0, "no errors, 1 warning"),
        (("error", "warning"), 1, "1 error, 1 warning"),
    ],
)
def test_the_command_prints_a_summary_and_exits_with_1_only_for_errors(
    levels: tuple[Any, ...], code: int, verdict: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    findings = tuple(
        Finding(f"N{n}", "something is wrong", "mend it", level, "cp-1") for n, level in enumerate(levels)
    )
    monkeypatch.setattr(examination, "examine", lambda *_: Diagnosis(findings, 86))
    monkeypatch.setattr(affiliation, "has_cluster_files", lambda host: True)
    ran = run("doctor")
    assert (ran.code, ran.out.splitlines()[-1]) == (code, f"86 checks: {verdict}")
    assert ran.out.count("fix: mend it") == len(levels)
    answer = json.loads(run("doctor", "-o", "json").out)
    assert (answer["kind"], answer["healthy"], answer["checks"]) == ("Diagnosis", code == 0, 86)
    assert answer["apiVersion"].startswith("kubeboot.io/")
    assert [f["level"] for f in answer["findings"]] == list(levels)


def test_a_machine_without_a_cluster_gets_a_hint_to_run_preflight() -> None:
    with pytest.raises(errors.ConfigInvalid) as caught:
        examination._api(FakeHost(), "/etc/kubernetes/admin.conf")
    assert "kubeboot preflight" in (caught.value.hint or "")


def test_ipv6_routes_are_checked_too() -> None:
    patient = well()
    node = a_node("worker-1", 1)
    node["spec"]["podCIDRs"] = ["10.244.1.0/24", "fd00:244:0:1::/64"]
    api_of(patient).put(node)
    assert found(patient, (network.flannel,)) == ["error:Flannel"]
    host_of(patient).link_table["flannel-v6.1"] = Link("flannel-v6.1", "vxlan")
    assert found(patient, (network.flannel,)) == ["error:Route-worker-1"]
    route = f"fd00024400000001{'0' * 16} 40 {'0' * 32} 00 {'0' * 32} 00000400 1 0 3 flannel-v6.1\n"
    host_of(patient).write("/proc/net/ipv6_route", route.encode())
    assert found(patient, (network.flannel,)) == []
