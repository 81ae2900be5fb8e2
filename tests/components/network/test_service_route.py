"""The route to the Service CIDR on machines without a default route."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.components.node import kernel
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, Networking
from kubeboot.engine.step import Drift, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import NoApi
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim

NODE = NodeSettings("cp-1", "192.168.56.11", "control_plane", interface="eth1", has_default_route=False)


def test_no_route_is_added_on_a_machine_with_a_default_route() -> None:
    assert kernel.service_route_steps(ClusterSpec(), dataclasses.replace(NODE, has_default_route=True)) == ()


def test_the_unit_adds_and_removes_the_route() -> None:
    write, start = kernel.service_route_steps(ClusterSpec(), NODE)
    host = FakeHost("cp-1")
    converges(write, host)
    text = host.read(kernel.UNIT_FILE).decode()
    assert "ExecStart=ip route replace 10.96.0.0/12 dev eth1 src 192.168.56.11\n" in text
    assert "ExecStop=-ip route delete 10.96.0.0/12 dev eth1\n" in text
    host.write(kernel.UNIT_FILE, text.encode())
    converges(start, host)


def test_a_route_that_disappeared_with_its_link_is_added_again() -> None:
    write, start = kernel.service_route_steps(ClusterSpec(), NODE)
    host = FakeHost("cp-1")
    do = Target(host, NoApi())
    write.apply(do, Values())
    start.apply(do, Values())
    assert start.check(do.view, Values()) == Ok()
    host.routes["10.96.0.1"] = None
    assert start.check(do.view, Values()) == Drift("add the route to 10.96.0.0/12 again", "change")
    host.on_start[kernel.UNIT] = lambda host: host.routes.clear()
    start.apply(do, Values())
    assert start.check(do.view, Values()) == Ok()


@pytest.mark.parametrize(
    ("node", "expected"),
    [
        (NODE, {"10.96.0.0/12": "192.168.56.11"}),
        (dataclasses.replace(NODE, address="fd00::b"), {"fd01::/108": "fd00::b"}),
        (
            dataclasses.replace(NODE, ipv6_address="fd00::b", has_ipv6_default_route=False),
            {"10.96.0.0/12": "192.168.56.11", "fd01::/108": "fd00::b"},
        ),
        (
            dataclasses.replace(
                NODE, ipv6_address="fd00::b", has_default_route=True, has_ipv6_default_route=False
            ),
            {"fd01::/108": "fd00::b"},
        ),
    ],
)
def test_each_range_is_routed_from_the_address_of_its_family(
    node: NodeSettings, expected: dict[str, str]
) -> None:
    spec = ClusterSpec(networking=Networking(service_subnet="10.96.0.0/12,fd01::/108"))
    assert kernel.service_ranges(spec, node) == expected
