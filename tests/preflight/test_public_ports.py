"""The warning about internal ports on a public address. The addresses exist only in a fake host's facts."""

from __future__ import annotations

import pytest

from kubeboot.components.network.restricted_ports import TABLE
from kubeboot.config.node import Role
from kubeboot.host.model import Nic
from tests.preflight import seeds

pytestmark = pytest.mark.sim

PUBLIC = ("11.0.0.1/32", "2a00::1/64")
PRIVATE = ("10.0.0.1/24", "100.64.0.1/32", "fd00::1/64", "fe80::1/64")


def warns(stage: seeds.Stage, restrict: bool | None, address: str = PUBLIC[0]) -> bool:
    seeds.facts(nics=(*seeds.FIT.nics, Nic("eth1", (address,))))(stage)
    seeds.spec(networking={"restrict_ports": restrict})(stage)
    return any((each.name, each.level) == ("PublicPorts", "warning") for each in stage.findings())


@pytest.mark.parametrize("address", [*PUBLIC, *PRIVATE])
@pytest.mark.parametrize("restrict", [None, False, True])
def test_a_public_address_beside_a_private_node_address_counts(address: str, restrict: bool | None) -> None:
    stage = seeds.Stage(seeds.fit(), touched=True)
    assert warns(stage, restrict, address) == (address in PUBLIC and not restrict)


def test_a_new_machine_gets_the_default_unless_it_joins_an_older_cluster() -> None:
    stage = seeds.Stage(seeds.fit())
    assert not warns(stage, None) and warns(stage, False)
    seeds.cluster()(stage)
    assert warns(stage, None)


def test_the_table_decides_if_the_setting_cannot_be_read() -> None:
    stage = seeds.Stage(seeds.fit(), touched=True)
    stage.host.nft.append(TABLE)
    assert not warns(stage, None)


@pytest.mark.parametrize("role", ["etcd", "load_balancer"])
def test_dedicated_machines_have_no_unauthenticated_ports(role: Role) -> None:
    assert not warns(seeds.Stage(seeds.fit(), role=role, touched=True), False)
