"""A new machine takes its address in the endpoint's network, and an existing one keeps its address."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.components.kubelet.kubelet_service import FLAGS
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.model import Link, Nic
from kubeboot.plans.node_settings import outside_default_network
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fakes.datacentre.machine import Machine
from tests.fakes.distributions import change_facts
from tests.preflight.seeds import FIT
from tests.variants import long

pytestmark = pytest.mark.sim
PUBLIC = "192.0.2.11/24"
ETCD = "/etc/kubernetes/manifests/etcd.yaml"


@pytest.mark.parametrize(
    ("nics", "source", "expected"),
    [
        ({"eth1": "10.0.0.2/32"}, "10.0.0.2", "10.0.0.2"),
        ({"eth1": "10.0.0.2/24 10.0.0.100/32"}, "10.0.0.100", "10.0.0.2"),
        ({"eth1": "10.0.0.2/24 fd00::2/64"}, "fd00::2", "10.0.0.2"),
        ({"eth0": f"{PUBLIC} 192.168.130.2/17"}, "192.168.130.2", "192.168.130.2"),
        ({"eth0": f"203.0.113.9/32 {PUBLIC}"}, "203.0.113.9", None),
        ({"eth1": "fd00::2/64"}, "fd00::2", None),
        ({"docker0": "172.17.0.1/16"}, "172.17.0.1", None),
        ({}, "127.0.0.1", None),
        ({}, "192.0.2.11", None),
    ],
)
def test_only_a_fixed_address_of_the_right_family_replaces_the_default(
    nics: dict[str, str], source: str, expected: str | None
) -> None:
    listed = tuple(Nic(name, tuple(text.split())) for name, text in {"eth0": PUBLIC, **nics}.items())
    assert outside_default_network(ClusterSpec(), dataclasses.replace(FIT, nics=listed), source) == expected


def rent(*names: str) -> DataCentre:
    """Return machines from 10.0.0.11 on, whose default routes use public addresses."""
    centre = DataCentre()
    centre.names["api.internal"] = "10.0.0.11"
    for number, name in enumerate(names, 11):
        machine, public = centre[name], f"203.0.113.{number}"
        centre.move(name, f"10.0.0.{number}")
        centre.names[public] = machine.address
        add_nic(machine, public)
        change_facts(machine, default_nic="eth1", default_source=public)
        machine.routes |= dict.fromkeys(("10.0.0.11", "10.0.0.100", "api.internal"), machine.address)
    return centre


def add_nic(machine: Machine, address: str) -> None:
    change_facts(machine, nics=(Nic("eth1", (f"{address}/24",)),))
    machine.link_table["eth1"] = Link("eth1", addresses=(f"{address}/24",))


def assert_uses_first_nic(machine: Machine) -> None:
    assert f"--node-ip={machine.address}" in machine.content(FLAGS).decode()
    assert b"203.0.113." not in machine.content(ETCD)


@pytest.mark.slow
@pytest.mark.parametrize(
    "flag",
    [
        "--control-plane-endpoint api.internal",
        long("--control-plane-endpoint 10.0.0.11:8443"),
        long("--virtual-ip 10.0.0.100"),
    ],
)
def test_init_and_up_use_the_private_network(flag: str) -> None:
    local, remote = rent("cp-1"), rent("cp-1", "w-1")
    local.run(f"init {flag}", on="cp-1").require_success()
    result = remote.run(f"up --control-plane 203.0.113.11 --worker 203.0.113.12 {flag}").require_success()
    assert "MixedNetworks" not in result.text
    for machine in (local["cp-1"], remote["cp-1"], remote["w-1"]):
        assert_uses_first_nic(machine)


@pytest.mark.slow
def test_etcd_init_uses_the_private_network() -> None:
    centre = rent("e-1")
    config = centre.config("", controlPlaneEndpoint="10.0.0.100")
    centre.run(f"etcd init --config {config}", on="e-1").require_success()
    assert b"--initial-advertise-peer-urls=https://10.0.0.11:" in centre["e-1"].content(ETCD)


@pytest.mark.long
def test_a_restore_uses_the_private_network() -> None:
    centre = rent("cp-1", "cp-2")
    centre.run("init --control-plane-endpoint 10.0.0.11", on="cp-1").require_success()
    centre.run(f"backup create saved {PASSPHRASE}", on="cp-1").require_success()
    centre["cp-1"].power_off()
    centre["cp-2"].routes["10.0.0.12"] = "10.0.0.12"
    centre.run(f"restore saved {PASSPHRASE}", on="cp-2").require_success()
    assert_uses_first_nic(centre["cp-2"])


@pytest.mark.slow
def test_an_existing_node_keeps_its_public_address_and_a_private_newcomer_is_warned() -> None:
    centre = DataCentre()
    cp, worker = centre["cp-1"], centre["w-1"]
    centre.names["10.0.0.11"] = cp.address
    join = centre.run("init --control-plane-endpoint 10.0.0.11", on="cp-1").require_success().out
    for machine, address in ((cp, "10.0.0.11"), (worker, "10.0.0.12")):
        add_nic(machine, address)
        machine.routes["10.0.0.11"] = address
    assert not centre.run("init", on="cp-1").require_success().disruptions
    assert_uses_first_nic(cp)
    warned = centre.run(f"{join.partition('kubeboot ')[2]} --dry-run", on="w-1").text
    assert "MixedNetworks" in warned and f"--apiserver-advertise-address {worker.address}" in warned


@pytest.mark.long
def test_up_warns_about_a_new_cluster_in_two_networks() -> None:
    centre = DataCentre()
    centre.move("w-1", "10.0.0.12")
    assert "MixedNetworks" in centre.run(f"up --config {centre.config('cp-1 w-1')}").text
