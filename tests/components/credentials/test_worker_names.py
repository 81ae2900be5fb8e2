"""One table of the names and addresses that a worker claims, for the approver and for `adopt` alike."""

from __future__ import annotations

import dataclasses
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.components.kubelet import config
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.runs import worker_claims
from kubeboot.inventory.model import Access, Inventory, Machine
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.operations.adopt.steps import adopted_machine
from kubeboot.pki import build
from tests.components.credentials import test_approver_script as approver
from tests.variants import long

SPEC = ClusterSpec.model_validate(
    {
        "controlPlaneEndpoint": "Endpoint.Example.:8443",
        "networking": {
            "serviceSubnet": "10.96.0.0/12,fd00:96::/112",
            "podSubnet": "10.244.0.0/16,fd00:244::/56",
        },
        "loadBalancer": {"virtualIP": {"address": "10.0.0.100", "peers": ("10.0.0.41",)}},
        "apiServer": {
            "certSANs": ("API.example", "dot.example.", "*.api.example", "::ffff:10.0.0.7", "FD00:0:0::0007")
        },
        "etcd": {"external": {"endpoints": ("https://10.0.0.31:2379", "https://e-2.example:2379")}},
    }
)
NODES = {"cp-1": ("10.0.0.11",), "cp-2": ("10.0.0.12", "fd00::12"), "w-2": ("10.0.0.22", "fd00::22")}


@dataclasses.dataclass(frozen=True)
class Claim:
    name: str = "w-1"
    address: str = "10.0.0.21"
    ipv6: str = ""
    is_recorded: bool = False

    @property
    def addresses(self) -> tuple[str, ...]:
        return tuple(filter(None, (self.address, self.ipv6)))


_NAMES = """kubernetes kubernetes.default kubernetes.default.svc kubernetes.default.svc.cluster.local
    cp-1 cp-2 localhost a.localhost web.shop.svc endpoint.example api.example dot.example 10.96.0.1"""
_IPV4 = (
    "10.96.0.1 10.96.0.10 10.244.3.1 127.0.0.1 0.0.0.0 169.254.1.1 10.0.0.11 10.0.0.12 10.0.0.100 10.0.0.7"
)
_IPV6 = "fd00:96::1 fd00:0096:0:0:0:0:0:1 fd00:244::9 ::1 fe80::1 fd00::7 ::ffff:a60:1 ::ffff:10.0.0.21"
NEVER = (
    *(Claim(name=each) for each in _NAMES.split()),
    *(Claim(address=each) for each in _IPV4.split()),
    *(Claim(ipv6=each) for each in _IPV6.split()),
)
ONLY_IF_RECORDED = (
    *(Claim(name=each) for each in ("x.api.example", "e-2.example")),
    *(Claim(address=each) for each in ("10.0.0.22", "10.0.0.31", "10.0.0.41")),
    *(Claim(ipv6=each) for each in ("fd00::22", "FD00:0:0:0:0:0:0:22", "fd00::12")),
)
ALWAYS = (Claim(), Claim(ipv6="fd00::21"), Claim("a.b.api.example"), Claim("kubernetes-1"), Claim("svc"))
CASES = (
    *((each, False) for each in (*NEVER, *ONLY_IF_RECORDED)),
    *((dataclasses.replace(each, is_recorded=True), False) for each in NEVER),
    *((dataclasses.replace(each, is_recorded=True), True) for each in ONLY_IF_RECORDED[:-1]),
    *((each, True) for each in ALWAYS),
)


def records(claim: Claim) -> dict[str, str]:
    node = NodeSettings(claim.name, claim.address, "worker", ipv6_address=claim.ipv6)
    return dict(config.address_labels(node)) if claim.is_recorded else {}


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.needs("linux", "openssl")
@pytest.mark.parametrize(
    ("claim", "is_signed"),
    [case if number % 8 == 0 else long(*case) for number, case in enumerate(CASES)],
    ids=str,
)
def test_the_approver_follows_the_table(tmp_path: Path, claim: Claim, is_signed: bool) -> None:
    cluster, user = approver.Cluster(tmp_path, spec=SPEC), f"system:node:{claim.name}"
    cluster.nodes = {
        **NODES,
        claim.name: (*(str(each.value) for each in approver.names(*claim.addresses)), claim.name),
    }
    cluster.records, cluster.control_planes = {}, {"cp-1", "cp-2"}
    labels = "".join(f"{claim.name} record {value}\n" for value in records(claim).values())
    (tmp_path / "servers").write_text(f"API server 10.0.0.11\nAPI server 10.0.0.12\n{labels}")
    request = approver.Request(user, names=approver.names(claim.name, *claim.addresses), user=user)
    assert (cluster.review(request) == "approved") == is_signed


def checked(claim: Claim, host: str = "machine.example", **labels: str) -> NodeSettings:
    """Return the settings of a worker whose entry confirms neither its Node's name nor its address."""
    planes = [NodeInfo(name, addresses=at, control_plane=name != "w-2") for name, at in NODES.items()]
    peers = (*planes, NodeInfo(claim.name, addresses=claim.addresses, labels=records(claim) | labels))
    entry = Machine("listed", frozenset({"worker"}), Access(host))
    inventory = Inventory("", (entry, *(Machine(n, frozenset({"control_plane"})) for n in ("cp-1", "cp-2"))))
    facts = SimpleNamespace(control_planes=(("10.0.0.11", 6443), ("10.0.0.12", 6443)))
    cluster: Any = SimpleNamespace(facts=facts, surroundings=SimpleNamespace(peers=peers))
    node = NodeSettings(claim.name, claim.address, "worker", ipv6_address=claim.ipv6)
    return worker_claims.with_refused_names(node, SPEC, entry, cluster, inventory)


@pytest.mark.parametrize(("claim", "is_signed"), CASES, ids=str)
def test_adopt_and_the_records_of_up_follow_the_table(claim: Claim, is_signed: bool) -> None:
    node = checked(claim)
    assert (len(config.address_labels(node)) == len(claim.addresses)) == is_signed
    if is_signed:
        assert adopted_machine.worker_steps(SPEC, node, build.KeyPair(b"", b""))
    else:
        with pytest.raises(errors.PreflightFailed, match="cannot get a serving certificate"):
            adopted_machine.worker_steps(SPEC, node, build.KeyPair(b"", b""))


@pytest.mark.parametrize(("host", "is_replaced"), [("10.0.0.20", False), ("10.0.0.21", True)])
def test_a_recorded_address_stays_while_the_inventory_leads_to_it(host: str, is_replaced: bool) -> None:
    assert bool(config.address_labels(checked(Claim(), host, **{config.ADDRESS: "10.0.0.20"}))) == is_replaced
