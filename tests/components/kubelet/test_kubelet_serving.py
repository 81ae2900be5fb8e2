"""Verification of kubelet serving certificates, with real TLS servers on the loopback address."""

from __future__ import annotations

import contextlib
import dataclasses
import socket
from collections.abc import Iterator

import pytest

from kubeboot.base import yaml_text
from kubeboot.base.paths import PKI_DIR
from kubeboot.cluster.setup import kubelet_verification
from kubeboot.components.kubelet import config, kubelet_service, serving
from kubeboot.components.kubelet.certificate import SERVER_LINK
from kubeboot.config import derived, new_cluster
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Event, Notice
from kubeboot.engine.step import Drift, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.pki import build
from kubeboot.steps.restarts import KUBELET_UNIT
from tests.fakes import tls
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource

CA = tls.authority()
CP = NodeInfo("cp-1", addresses=("10.0.0.11",), control_plane=True)
W1, W2 = NodeInfo("worker-1", addresses=("10.0.0.21",)), NodeInfo("worker-2", addresses=("10.0.0.22",))


@pytest.fixture
def host() -> FakeHost:
    """Return a control plane that cannot reach any kubelet."""
    made = FakeHost("cp-1")
    made.write(f"{PKI_DIR}/ca.crt", CA.certificate)
    return made


@contextlib.contextmanager
def answering(host: FakeHost, node: NodeInfo, *names: str, signer: build.KeyPair = CA) -> Iterator[None]:
    """Serve TLS as the Node's kubelet, with a certificate for these names."""

    def dial() -> socket.socket:
        return socket.create_connection(("127.0.0.1", server.port))

    with tls.serving(lambda _: tls.reply({}), *names, signer=signer) as server:
        host.dialers[node.addresses[0], serving.PORT] = dial
        yield


def test_a_kubelet_with_a_certificate_of_the_cluster_ca_is_verified(host: FakeHost) -> None:
    with answering(host, W1, "worker-1", "10.0.0.21"):
        assert serving.problems(host, [W1], CA.certificate) == {}


def test_kubelets_that_cannot_be_verified_are_reported_with_the_reason(host: FakeHost) -> None:
    other = tls.authority("worker-1-ca@1")
    with answering(host, W1, "worker-1", signer=other), answering(host, W2, "worker-2"):
        found = serving.problems(host, [CP, W1, W2, NodeInfo("new")], CA.certificate)
    assert set(found) == {"cp-1", "worker-1", "worker-2", "new"}
    assert found["cp-1"] == "it does not respond: Connection refused: 10.0.0.11:10250"
    assert "not trusted: self" in found["worker-1"] or "not trusted: unable to get" in found["worker-1"]
    assert "not valid for '10.0.0.22'" in found["worker-2"]
    assert found["new"] == "it has no address yet"


def test_a_kubelet_restarts_without_its_old_certificate_to_request_one_from_a_new_ca(host: FakeHost) -> None:
    new = tls.authority("kubernetes")
    step = serving.RenewServingCertificate(
        id="x", title="", on="worker-1", address="10.0.0.21", authority=new.certificate
    )
    target, asked = Target(host, NoApi()), []
    host.write(SERVER_LINK, b"the old one")
    host.write(f"/etc/systemd/system/{KUBELET_UNIT}", b"[Service]\nExecStart=/usr/local/bin/kubelet\n")
    host.daemon_reload()
    host.on_start[KUBELET_UNIT] = lambda now: asked.append(now.read(SERVER_LINK))
    with answering(host, W1, "worker-1", "10.0.0.21"):
        assert isinstance(step.check(target.view, Values()), Drift)
        step.apply(target, Values())
    assert asked == [None]
    with answering(host, W1, "worker-1", "10.0.0.21", signer=new):
        assert step.check(target.view, Values()) == Ok()
        assert serving.Verified("10.0.0.21", new.certificate).unmet_reason(target.view, Values()) is None


def decide(
    host: FakeHost, *nodes: NodeInfo, spec: ClusterSpec | None = None
) -> tuple[bool | None, list[str]]:
    events: list[Event] = []
    decided = kubelet_verification.decide(spec or ClusterSpec(), host, "cp-1", nodes, events.append)
    return decided.api_server.verify_kubelets, [e.message for e in events if isinstance(e, Notice)]


def test_an_older_cluster_verifies_kubelets_once_all_have_certificates(host: FakeHost) -> None:
    with answering(host, W1, "worker-1", "10.0.0.21"):
        on, (not_yet,) = decide(host, CP, W1, W2)
        assert on is None and "(worker-2) have no certificate from the cluster CA" in not_yet
        on, (from_now,) = decide(host, CP, W1)
        assert on and "from now on" in from_now


def test_verification_is_not_enabled_without_nodes_or_against_the_configuration(host: FakeHost) -> None:
    assert decide(host) == (None, [])
    off = ClusterSpec.model_validate({"api_server": {"verify_kubelets": False}})
    assert decide(host, CP, spec=off) == (False, [])
    own = ClusterSpec(kubelet={"serverTLSBootstrap": False})
    assert decide(host, CP, spec=own) == (None, [])


def own_settings(node: NodeSettings, spec: ClusterSpec | None = None) -> dict[str, object]:
    """Return the serving certificate settings in a machine's kubelet drop-in."""
    spec = spec or ClusterSpec()
    shared = yaml_text.dump(config.kubelet_config(spec))
    steps = kubelet_service.steps(spec, node, FakeSource().catalog(), FakeSource(), shared)
    written = next(step for step in steps if step.id == "kubelet/node-config")
    fields = yaml_text.load(written.data)  # type: ignore[attr-defined]
    return {name: fields[name] for name in ("serverTLSBootstrap", "tlsCertFile") if name in fields}


ROTATE, RELOAD = "RotateKubeletServerCertificate", "ReloadKubeletServerCertificateFile"
OFF = (("feature-gates", f"AllAlpha=true,{ROTATE}=false"),)


@pytest.mark.parametrize(
    ("gates", "asks", "verified"),
    [
        ({}, True, True),
        ({"AllAlpha": False}, True, True),
        ({"AllBeta": True}, True, True),
        ({"AllBeta": False}, False, False),
        ({"AllBeta": False, ROTATE: True}, True, False),
        ({"AllBeta": False, ROTATE: True, RELOAD: True}, True, True),
        ({ROTATE: False}, False, False),
        ({RELOAD: False}, True, False),
    ],
)
@pytest.mark.parametrize("version", ["v1.36.8", "v1.37.3"])
def test_certificate_requests_and_verification_depend_on_the_feature_gates(
    gates: dict[str, bool], asks: bool, verified: bool, version: str
) -> None:
    for settings in ({"kubelet": {"featureGates": gates}}, {"featureGates": gates}):
        made = new_cluster.with_defaults(
            ClusterSpec.model_validate({"kubernetesVersion": version, **settings})
        )
        assert config.kubelet_config(made).get("serverTLSBootstrap", False) is asks
        assert (made.api_server.verify_kubelets is True) is verified
        always = made.api_server.model_copy(update={"verify_kubelets": True})
        older = made.model_copy(update={"api_server": always})  # as stored in an existing cluster
        flags = [argument.name for argument in derived.api_server(older).extra_args]
        assert ("kubelet-certificate-authority" in flags) is verified


def test_server_tls_bootstrap_depends_on_the_role_and_the_kubelet_settings() -> None:
    worker = NodeSettings("w", "10.0.0.21", "worker")
    in_cloud = NodeSettings("w", "10.0.0.21", "worker", kubelet_arguments=(("cloud-provider", "external"),))
    control_plane = NodeSettings("cp", "10.0.0.11", "control_plane")
    assert config.kubelet_config(ClusterSpec())["serverTLSBootstrap"] is True
    assert own_settings(worker) == {}
    assert own_settings(in_cloud) == {"serverTLSBootstrap": False}
    assert own_settings(in_cloud, ClusterSpec(kubelet={"serverTLSBootstrap": True})) == {}
    assert own_settings(control_plane) == {
        "serverTLSBootstrap": False,
        "tlsCertFile": "/etc/kubernetes/pki/kubelet-server.crt",
    }
    assert own_settings(dataclasses.replace(worker, kubelet_arguments=OFF)) == {"serverTLSBootstrap": False}
    patch = {"target": "kubeletconfiguration", "patch": "featureGates: {AllBeta: false}"}
    patched = ClusterSpec.model_validate({"patches": {"inline": (patch,)}})
    assert own_settings(worker, patched) == {"serverTLSBootstrap": False}
    with_own = ClusterSpec(kubelet={"tlsCertFile": "/etc/ssl/kubelet.crt"})
    assert "serverTLSBootstrap" not in config.kubelet_config(with_own)
    assert own_settings(control_plane, with_own) == {}
