"""flannel after IPv6 has been added to a cluster."""

from __future__ import annotations

import ipaddress

import pytest

from kubeboot.components.network.flannel import SUBNET_FILE
from kubeboot.components.network.flannel_routes import (
    MANAGED,
    AnnouncesIpv6,
    KeepWireGuardPeers,
    LearnIpv6Ranges,
    read_ipv6_ranges,
)
from kubeboot.engine.step import Drift, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Process
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim


def node(name: str, number: int, *, has_ipv6: bool = True) -> dict[str, object]:
    address = {"flannel.alpha.coreos.com/public-ipv6": f"fd00:56::{number}"}
    annotations = {MANAGED: "true", **(address if has_ipv6 else {})}
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name, "annotations": annotations},
        "spec": {"podCIDRs": [f"10.244.{number}.0/24", f"fd00:244:0:{number}::/64"]},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]},
    }


def route(network: str) -> str:
    digits = ipaddress.IPv6Address(network).packed.hex()
    return f"{digits} 40 {'0' * 32} 00 {digits} 00000400 00000001 00000000 00000003 flannel-v6.1\n"


def test_flannel_is_restarted_while_it_lacks_the_ipv6_range_of_a_node() -> None:
    host = FakeHost()
    target = Target(host, FakeApi(node("w-1", 1), node("w-2", 2), node("off", 3, has_ipv6=False)))
    step = LearnIpv6Ranges(
        id="ipv6/routes", title="", on="w-1", node="w-1", ranges=read_ipv6_ranges(target.api)
    )
    assert step.check(target.view, Values()) == Drift(
        "restart flannel: flannel has no IPv6 range for this Node yet", "change"
    )
    host.write(SUBNET_FILE, b"FLANNEL_IPV6_SUBNET=fd00:244:0:1::1/64\n")
    assert step.check(target.view, Values()) == Drift(
        "restart flannel: there is no route to fd00:244:0:2::/64", "change"
    )
    host.process_table[7] = Process(7, "flanneld", "/kubepods.slice/x", ("/opt/bin/flanneld",))
    step.apply(target, Values())
    assert 7 not in host.process_table
    host.write("/proc/net/ipv6_route", route("fd00:244:0:2::").encode())
    assert step.check(target.view, Values()) == Ok()


def test_flannel_is_restarted_only_when_all_other_nodes_have_ipv6() -> None:
    view = Target(FakeHost(), FakeApi(node("w-1", 1), node("w-2", 2, has_ipv6=False))).view
    assert AnnouncesIpv6().unmet_reason(view, Values()) == "flannel has no IPv6 address on w-2"
    view.api.put(node("w-2", 2))  # type: ignore[attr-defined]
    assert AnnouncesIpv6().unmet_reason(view, Values()) is None


def test_wireguard_peers_get_their_address_early_but_must_still_announce_their_tunnel() -> None:
    peer = node("w-2", 2, has_ipv6=False)
    peer["metadata"]["annotations"]["flannel.alpha.coreos.com/backend-type"] = "wireguard"
    peer["status"]["addresses"] = [{"type": "InternalIP", "address": a} for a in ("192.0.2.2", "fd00::2")]
    target = Target(FakeHost(), FakeApi(peer))
    step = KeepWireGuardPeers(id="ipv6/peers", title="", on="w-1")
    assert isinstance(step.check(target.view, Values()), Drift)
    step.apply(target, Values())
    (patched,) = target.api.list("v1", "Node")
    assert patched["metadata"]["annotations"]["flannel.alpha.coreos.com/public-ipv6"] == "fd00::2"
    assert step.check(target.view, Values()) == Ok()
    assert AnnouncesIpv6().unmet_reason(target.view, Values()) == "flannel has no IPv6 address on w-2"


def test_wireguard_needs_no_route_for_each_node() -> None:
    host = FakeHost()
    host.write(SUBNET_FILE, b"FLANNEL_IPV6_SUBNET=fd00:244:0:1::1/64\n")
    host.write("/proc/net/ipv6_route", route("fd00:244::").replace("flannel-v6.1", "flannel-wg-v6").encode())
    step = LearnIpv6Ranges(
        id="ipv6/routes", title="", on="w-1", node="w-1", ranges={"w-2": ("fd00:244:0:2::/64",)}
    )
    assert step.check(Target(host, FakeApi()).view, Values()) == Ok()
