"""The range that `CIDRCapacity` suggests holds the planned Nodes, and causes no other problem."""

from __future__ import annotations

import dataclasses
import ipaddress
import re

import pytest

from kubeboot.config.spec import ClusterSpec
from kubeboot.host.model import Nic
from kubeboot.preflight import address_ranges
from kubeboot.preflight.model import Finding
from tests.fakes.host import FakeHost
from tests.preflight.seeds import FIT, Stage


def find(pods: str, nodes: int, mask: int, network: str) -> list[Finding]:
    flag = {"name": "node-cidr-mask-size", "value": str(mask)}
    services = "fd00:96::/112" if ":" in pods else "10.96.0.0/12"
    spec = ClusterSpec.model_validate(
        {
            "networking": {"podSubnet": pods, "serviceSubnet": services},
            "controllerManager": {"extraArgs": (flag,)},
        }
    )
    facts = dataclasses.replace(FIT, nics=(*FIT.nics, Nic("eth7", (network,))))
    context = dataclasses.replace(Stage(FakeHost("cp-1"), facts).context(), spec=spec, planned_nodes=nodes)
    return [finding for check in address_ranges.CHECKS for finding in check(context)]


@pytest.mark.parametrize("network", ["198.51.100.1/24", "10.245.0.1/24", "10.128.0.1/9"])
@pytest.mark.parametrize("nodes", [3, 129, 300, 1000])
@pytest.mark.parametrize(
    ("pods", "mask"), [("192.168.0.0/23", 24), ("192.168.0.0/22", 22), ("fd01::/64", 64), ("fd01::/112", 112)]
)
def test_the_suggested_range_solves_the_problem(pods: str, mask: int, nodes: int, network: str) -> None:
    (finding,) = find(pods, nodes, mask, network)
    (larger,) = re.findall(r"such as (\S+)", finding.hint)
    suggested = ipaddress.ip_network(larger)
    assert not find(larger, nodes, mask, network)
    assert nodes <= 2 ** (mask - suggested.prefixlen) <= 2**16  # kube-controller-manager accepts no more
