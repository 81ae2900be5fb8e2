"""Preflight checks of an external etcd, over real mutual TLS and with various responses."""

from __future__ import annotations

import base64
import json
import socket
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.etcd.external_etcd import certificate_files, steps
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, Etcd, ExternalEtcd
from kubeboot.host.model import Facts
from kubeboot.pki import build
from kubeboot.preflight import checks, external_etcd
from kubeboot.preflight.model import PreflightContext
from tests.fakes import tls
from tests.fakes.entries import File
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges
from tests.fakes.tls import Reply, Request, Server

pytestmark = pytest.mark.sim

CA = tls.authority("etcd-ca")
CLUSTER = tls.authority()
CLIENT = tls.issued(CA, "kube-apiserver-etcd-client")
NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
DEAD = "https://127.0.0.1:1"
Answers = dict[str, Any]


def info(authority: bytes) -> str:
    """Return cluster-info as the API server stores it: a kubeconfig wrapped in protobuf."""
    said = base64.b64encode(authority)
    return base64.b64encode(b"k8s\0\n..certificate-authority-data: " + said + b"\n    server: x\n").decode()


def answering(answers: Answers) -> Callable[[Request], Reply]:
    def answer(request: Request) -> Reply:
        found = answers.get(request.path)
        if request.path == "/v3/kv/range":
            one = "range_end" not in json.loads(request.body)
            found = answers["info" if one else "first"]
        return tls.reply(found) if found is not None else tls.Reply(404, b"not found")

    return answer


def well(**changes: Any) -> Answers:
    """Return the responses of a healthy, empty etcd."""
    return {
        "/version": {"etcdserver": "3.7.3", "etcdcluster": "3.7.0"},
        "/health": {"health": "true", "reason": ""},
        "/v3/maintenance/status": {"header": {"cluster_id": "1"}},
        "first": {},
        "info": {},
        **changes,
    }


@pytest.fixture
def server() -> Iterator[Server]:
    names = ("127.0.0.1", "localhost")
    with tls.serving(answering(well()), *names, signer=CA, clients=CA.certificate) as made:
        yield made


class Host(FakeHost):
    """A fake host that opens real TCP connections."""

    def dial(self, address: str, port: int, timeout: float) -> socket.socket:
        return socket.create_connection((address, port), timeout)


def findings(
    *endpoints: str,
    client: build.KeyPair = CLIENT,
    authority: bytes = CA.certificate,
    host: FakeHost | None = None,
    touched: bool = False,
) -> dict[str, str]:
    spec = ClusterSpec(etcd=Etcd(external=ExternalEtcd(endpoints=endpoints)))
    machine = host or Host()
    machine.files["/etc/kubernetes/pki/ca.crt"] = File(CLUSTER.certificate)
    given = dict(
        zip(
            certificate_files(spec.etcd.external or ExternalEtcd(endpoints=())).values(),
            (authority, client.certificate, client.key),
            strict=True,
        )
    )
    scene = PreflightContext(spec, NODE, Facts("cp-1"), machine, touched, {}, None, given)
    return {f"{f.level}:{f.name}": f.message for f in checks.run_checks(scene, external_etcd.CHECKS)}


def test_a_healthy_etcd_has_no_findings(server: Server) -> None:
    assert findings(server.url) == {}
    assert {request.method for request in server.requests} == {"GET", "POST"}


def test_outdated_unhealthy_and_unreachable_members_are_reported(server: Server) -> None:
    server.answer = answering(well(**{"/version": {"etcdserver": "3.5.9"}}))
    assert "3.5.9" in findings(server.url)["error:ExternalEtcdVersion"]
    server.answer = answering(well(**{"/health": {"health": "false", "reason": "RAFT NO LEADER"}}))
    assert "NO LEADER" in findings(server.url)[f"error:ExternalEtcd-{server.address}"]
    server.answer = lambda request: tls.Reply(200, b"<html>")
    assert "is not from etcd" in findings(server.url)[f"error:ExternalEtcd-{server.address}"]
    assert list(findings(DEAD)) == ["error:ExternalEtcd-127.0.0.1:1", "error:Unchecked-data"]


def test_one_unreachable_endpoint_of_three_is_only_a_warning(server: Server) -> None:
    other = server.url.replace("127.0.0.1", "localhost")
    assert list(findings(server.url, other, DEAD)) == ["warning:ExternalEtcd-127.0.0.1:1"]


def test_members_of_two_different_etcd_clusters_are_reported(server: Server) -> None:
    with tls.serving(
        answering(well(**{"/v3/maintenance/status": {"header": {"cluster_id": "2"}}})),
        "127.0.0.1", signer=CA, clients=CA.certificate,
    ) as second:  # fmt: skip
        assert "2 etcd clusters" in findings(server.url, second.url)["error:ExternalEtcdCluster"]


def test_certificates_that_cannot_be_used_are_named(server: Server) -> None:
    halves = build.KeyPair(CLIENT.certificate, tls.issued(CA, "other").key)
    assert "its private key" in str(findings(server.url, client=halves))
    assert "not a readable certificate" in str(findings(server.url, authority=b"x"))
    missing = findings(server.url, client=build.KeyPair(b"", b""), host=Host())
    assert [name.partition("-")[0] for name in missing] == ["error:ExternalEtcdFile"] * 2
    stranger = tls.issued(tls.authority("other"), "x")
    assert f"error:ExternalEtcd-{server.address}" in findings(server.url, client=stranger)
    wrong_ca = findings(server.url, authority=tls.authority("other").certificate)
    assert "is not trusted" in wrong_ca[f"error:ExternalEtcd-{server.address}"]


FULL = {"kvs": [{"key": "L3JlZ2lzdHJ5L2E="}], "count": "9"}


def stored(authority: bytes) -> Answers:
    return well(first=FULL, info={"kvs": [{"value": info(authority)}]})


def test_etcd_may_contain_only_this_clusters_data(server: Server) -> None:
    server.answer = answering(stored(CLUSTER.certificate))
    assert findings(server.url) == {}
    server.answer = answering(stored(tls.authority("other").certificate))
    assert "another cluster's data" in findings(server.url)["error:ExternalEtcdData"]
    server.answer = answering(well(first=FULL))
    assert "error:ExternalEtcdData" in findings(server.url)


def test_an_etcd_whose_data_cannot_be_inspected_gets_no_new_cluster(server: Server) -> None:
    """This happens if the gRPC gateway is disabled or etcd authentication is enabled."""
    answers = well()
    server.answer = lambda r: tls.Reply(404) if r.path.startswith("/v3") else answering(answers)(r)
    assert list(findings(server.url)) == ["error:ExternalEtcdUnseen"]


def with_api_server(spec: ClusterSpec) -> Host:
    host = Host()
    text = control_plane_pods.api_server_pod(spec, NODE, "i").render("x")
    host.files[f"{MANIFEST_DIR}/kube-apiserver.yaml"] = File(text.encode())
    return host


def test_a_rerun_of_an_interrupted_run_accepts_its_own_data(server: Server) -> None:
    server.answer = answering(well(first=FULL))
    spec = ClusterSpec(etcd=Etcd(external=ExternalEtcd(endpoints=(server.url,))))
    assert findings(server.url, host=with_api_server(spec), touched=True) == {}


def test_switching_between_stacked_and_external_etcd_is_refused(server: Server) -> None:
    found = findings(server.url, host=with_api_server(ClusterSpec()), touched=True)
    assert "in a local etcd" in found["error:EtcdPlacement"]
    spec = ClusterSpec(etcd=Etcd(external=ExternalEtcd(endpoints=(server.url,))))
    scene = PreflightContext(ClusterSpec(), NODE, Facts("cp-1"), with_api_server(spec), True)
    [back] = checks.run_checks(scene, external_etcd.CHECKS)
    assert back.name == "EtcdPlacement" and "--external-etcd" in back.hint


def test_a_worker_does_not_check_the_external_etcd() -> None:
    spec = ClusterSpec(etcd=Etcd(external=ExternalEtcd(endpoints=(DEAD,))))
    worker = NodeSettings("worker-1", "192.0.2.21", "worker")
    scene = PreflightContext(spec, worker, Facts("worker-1"), Host())
    assert checks.run_checks(scene, external_etcd.CHECKS) == ()


def test_a_custom_etcd_prefix_is_used() -> None:
    from kubeboot.config.spec import ApiServer, Argument

    spec = ClusterSpec(api_server=ApiServer(extra_args=(Argument(name="etcd-prefix", value="/a/b"),)))
    assert (external_etcd.prefix(spec), external_etcd.prefix(ClusterSpec())) == ("/a/b/", "/registry/")


@pytest.mark.parametrize("prefix", ["/cluster-b", "/"])
def test_hints_refer_only_to_the_prefix_that_was_inspected(prefix: str, server: Server) -> None:
    """Another live cluster may be stored under /registry/, and the prefix / covers all clusters."""
    from kubeboot.config.spec import ApiServer, Argument

    server.answer = answering(stored(tls.authority("other").certificate))
    external = ExternalEtcd(endpoints=(server.url,))
    named = ApiServer(extra_args=(Argument(name="etcd-prefix", value=prefix),))
    spec = ClusterSpec(etcd=Etcd(external=external), api_server=named)
    files = (CA.certificate, CLIENT.certificate, CLIENT.key)
    given = dict(zip(certificate_files(external).values(), files, strict=True))
    scene = PreflightContext(spec, NODE, Facts("cp-1"), Host(), False, {}, None, given)
    (found,) = external_etcd.data(scene)
    assert found.name == "ExternalEtcdData"
    assert "/registry" not in found.message + found.hint and "kubeboot restore" in found.hint
    assert "del --prefix" not in found.hint
    server.answer = lambda request: tls.Reply(404)
    (unseen,) = external_etcd.data(scene)
    assert f"etcdctl get {external_etcd.prefix(spec)} --prefix" in unseen.hint


@pytest.mark.parametrize("number", range(3))
def test_supplied_etcd_credentials_are_installed_and_can_be_undone(number: int) -> None:
    spec = ClusterSpec(etcd=Etcd(external=ExternalEtcd(endpoints=(DEAD,))))
    given = {"external-etcd-ca.crt": b"a", "external-etcd.crt": b"b", "external-etcd.key": b"c"}
    step = steps(spec, NODE, given)[number]
    assert converges(step, FakeHost("cp-1")).diff is None
