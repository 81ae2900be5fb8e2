"""The checks of `kubeboot doctor` on a dedicated load balancer: healthy, and with one fault at a time."""

from __future__ import annotations

import base64
import json
import socket
import time
from collections.abc import Callable
from unittest import mock

import pytest

from kubeboot.components.load_balancer import haproxy, haproxy_machine
from kubeboot.config.spec import ClusterSpec, LoadBalancer
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients.api import ApiAccessDenied
from kubeboot.operations.doctor import cluster_checks, load_balancer_machine, network
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

SPEC = ClusterSpec(load_balancer=LoadBalancer(mode="machines"))
SLICE = {
    "apiVersion": "discovery.k8s.io/v1",
    "kind": "EndpointSlice",
    "metadata": {"name": "kubernetes", "namespace": "default"},
    "endpoints": [{"addresses": ["192.0.2.11"]}, {"addresses": ["192.0.2.12"]}],
    "ports": [{"port": 6443}],
}


def token(seconds: float) -> bytes:
    said = json.dumps({"sub": rbac.LOAD_BALANCER_USER, "exp": time.time() + seconds}).encode()
    return b"e30." + base64.urlsafe_b64encode(said).rstrip(b"=") + b".c2ln"


def well() -> tuple[FakeHost, FakeApi]:
    host, lines = FakeHost(), ""
    for unit in (*cluster_checks.UNITS, haproxy.TIMER):
        host.write(f"/etc/systemd/system/{unit}", b"[Service]\n")
        host.daemon_reload()
        host.start(unit)
    for address in ("192.0.2.11", "192.0.2.12"):
        lines += f"    server {address}:6443 {address}:6443\n"
    host.write(haproxy.CONFIG, lines.encode())
    host.write(haproxy_machine.TOKEN, token(3600))
    return host, FakeApi(SLICE)


QUIET = (load_balancer_machine._units, load_balancer_machine._token, load_balancer_machine._current)
"""The checks that neither examine the whole machine nor open connections."""


def found(host: FakeHost, api: FakeApi) -> list[str]:
    return [f.name for check in QUIET for f in check(host, SPEC, api)]  # type: ignore[arg-type]


def test_a_healthy_load_balancer_has_no_findings() -> None:
    assert found(*well()) == []


ILLNESSES: dict[str, Callable[[FakeHost, FakeApi], object]] = {
    "BalancerToken": lambda host, api: host.write(haproxy_machine.TOKEN, token(-1)),
    "Unit-kubelet": lambda host, api: host.stop("kubelet.service"),
    "Unit-kubeboot-backends": lambda host, api: host.stop(haproxy.TIMER),
    "Backend-192.0.2.12:6443": lambda host, api: host.write(
        haproxy.CONFIG, b"    server 192.0.2.11:6443 192.0.2.11:6443\n"
    ),
}


@pytest.mark.parametrize("name", ILLNESSES)
def test_each_fault_causes_exactly_one_finding(name: str) -> None:
    host, api = well()
    ILLNESSES[name](host, api)
    assert found(host, api) == [name]


def test_rejected_credentials_are_reported_with_a_hint_to_get_new_ones() -> None:
    class Refusing(FakeApi):
        def get(self, *asked: object) -> None:
            raise ApiAccessDenied("not these", status=401)

    host, _ = well()
    (ill,) = load_balancer_machine._current(host, SPEC, Refusing())  # type: ignore[arg-type]
    assert ill.name == "Endpoints" and "--role lb" in ill.hint


def test_a_load_balancer_is_recognized_by_its_kubeconfig() -> None:
    host = FakeHost()
    assert not load_balancer_machine.is_load_balancer(host)
    host.write(haproxy_machine.KUBECONFIG, b"")
    assert load_balancer_machine.is_load_balancer(host)


@pytest.mark.parametrize(("unnamed", "count"), [(b"", 1), (b"192.0.2.11:6443 1797940000\n", 0)])
def test_an_unreachable_server_that_the_cluster_no_longer_lists_is_not_a_finding(
    unnamed: bytes, count: int
) -> None:
    """After a control plane has moved, its former address stays in haproxy's list for an hour."""
    host = FakeHost()
    host.dialers["127.0.0.1", 8444] = lambda: socket.socket()
    host.write(haproxy.CONFIG, b"    server 192.0.2.11:6443 192.0.2.11:6443\n")
    host.write(haproxy.UNNAMED_SERVERS, unnamed)
    assert len(tuple(network.haproxy(host, "127.0.0.1", 8444))) == count


def test_one_failed_connection_to_haproxy_is_not_reported() -> None:
    host = FakeHost()
    host.dialers["127.0.0.1", 8444] = mock.Mock(side_effect=[TimeoutError(), mock.Mock()])
    assert list(network.haproxy(host, "127.0.0.1", 8444)) == []
