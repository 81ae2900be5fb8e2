"""A wrong clock is detected by comparing it with the release, the CAs and other control planes."""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import socket
from collections.abc import Iterator

import pytest

from kubeboot.base import clocks
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.load_balancer import haproxy
from kubeboot.preflight.model import ClusterToJoin
from tests.fakes import tls
from tests.fakes.host import FakeHost
from tests.fakes.pki import authority
from tests.preflight import seeds

pytestmark = pytest.mark.sim

DAY = 86_400.0
OWN, OTHER = "192.0.2.11", "192.0.2.12"


def found(host: FakeHost, ahead: float, cluster: bool = False) -> list[str]:
    """Return the messages of the Clock findings for a clock that is `ahead` seconds ahead."""
    now = clocks.utc_now().timestamp() + ahead
    stage = seeds.Stage(host, dataclasses.replace(seeds.FIT, clock=now))
    stage.cluster = ClusterToJoin() if cluster else None
    return [finding.message for finding in stage.findings() if finding.name == "Clock"]


def with_authority(age: float) -> FakeHost:
    made = authority(at=clocks.utc_now() - datetime.timedelta(seconds=age))
    host = seeds.fit()
    host.write(f"{PKI_DIR}/ca.crt", made.certificate)
    host.write(f"{PKI_DIR}/etcd/ca.crt", b"damaged")
    return host


def test_a_clock_earlier_than_the_cluster_ca_is_reported() -> None:
    host = with_authority(10 * DAY)
    assert found(host, 0) == found(host, -9 * DAY) == []
    [message] = found(host, -11 * DAY)
    assert "/etc/kubernetes/pki/ca.crt is not valid before" in message


@contextlib.contextmanager
def control_planes(host: FakeHost) -> Iterator[None]:
    """Configure haproxy for this and other control planes, and serve one of the others.

    That server has a correct clock and a certificate that cannot be verified.
    """
    lines = "".join(f"    server {address}:6443 {address}:6443\n" for address in (OWN, OTHER, "192.0.2.13"))
    host.write(haproxy.CONFIG, lines.encode())
    with tls.serving(lambda _: tls.failure(401, "Unauthorized")) as server:
        host.dialers[OTHER, 6443] = lambda: socket.create_connection(("127.0.0.1", server.port))
        yield


def test_a_clock_that_differs_from_the_other_control_planes_is_reported() -> None:
    host = with_authority(1000 * DAY)
    with control_planes(host):
        assert found(host, 0) == found(host, 500) == []
        for ahead in (730 * DAY, -20 * DAY):
            [message] = found(host, ahead)
            assert message.endswith(f"{clocks.utc_now():%Y-%m-%d %H:%M}") and OTHER in message
        assert found(host, 730 * DAY, cluster=True) == [], "which is compared with the clock of that"
