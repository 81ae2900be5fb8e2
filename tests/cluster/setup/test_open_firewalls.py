"""A machine whose own firewall blocks its connection to the cluster that it is joining."""

from __future__ import annotations

import socket

import pytest

from kubeboot.cluster.setup import open_firewalls
from kubeboot.components.network import firewall
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.events import Event, Notice
from kubeboot.host.model import Chain
from tests.components.network.test_firewall import opener
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

SERVER = ("fd00:56::100", 8443)
CLOSED = Chain("ip6", "site", "input", "input", "drop")


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> FakeHost:
    host = FakeHost("cp-2")
    host.chains.append(CLOSED)
    host.on_start[firewall.UNIT] = opener
    monkeypatch.setattr(host, "route_source", lambda address: "fd00:56::12")
    monkeypatch.setattr(open_firewalls, "LocalView", lambda: host)
    monkeypatch.setattr(open_firewalls, "LocalHost", lambda name: host)
    return host


def open_way(*, wanted: bool = True) -> list[Event]:
    told: list[Event] = []
    spec = ClusterSpec(open_firewall=wanted)
    open_firewalls.open_firewalls_if_blocked(*SERVER, spec, "control_plane", told.append, "join")
    return told


def test_the_firewall_is_opened_for_neighbour_discovery_first(machine: FakeHost) -> None:
    told = open_way()
    assert "icmpv6 type { 130-136, 143 }" in (machine.read(firewall.SCRIPT) or b"").decode()
    assert machine.unit(firewall.UNIT).active == "active"
    assert any(isinstance(event, Notice) and "opened now" in event.message for event in told)
    assert {"run": "join"}.items() <= next(iter(journal.read_entries(machine))).items()


def test_the_firewall_stays_closed_if_opening_is_not_requested_or_the_cluster_is_reachable(
    machine: FakeHost,
) -> None:
    before = dict(machine.files)
    assert open_way(wanted=False) == []
    ours, theirs = socket.socketpair()
    with ours, theirs:
        machine.dialers[SERVER] = lambda: ours
        assert open_way() == []
    assert machine.files == before
