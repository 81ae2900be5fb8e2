"""Running the commands again on a dedicated etcd machine keeps its data and its settings."""

from __future__ import annotations

import dataclasses
import functools

import pytest

from kubeboot.components.etcd.etcd_machine import read_description
from kubeboot.config.etcd_access import EtcdInvitation
from kubeboot.config.spec import ClusterSpec
from kubeboot.host import model
from kubeboot.host.model import Facts
from kubeboot.operations.doctor import etcd_machine
from kubeboot.operations.doctor.context import MachineAccess
from tests.fakes import tls
from tests.fakes.commands import a_worker
from tests.fakes.typed import type_etcd, type_join
from tests.fakes.world import State, World
from tests.operations.setup.test_existing_cluster import a_cluster, flags, unchanged

pytestmark = pytest.mark.sim

OWN = """
kubernetesVersion: v1.36.8
etcd: {dataDir: /var/lib/etcd-ssd, extraArgs: [{name: snapshot-count, value: "5000"}]}
networking: {podSubnet: 10.50.0.0/16}
"""


@functools.cache
def _made() -> State:
    world = World("etcd-1")
    type_etcd(world, OWN)
    return world.save()


@pytest.fixture
def machine() -> World:
    world = World("etcd-1")
    world.restore(_made())
    return world


def rename(world: World, name: str) -> None:
    facts: Facts = world.host.facts()
    world.host.known_facts = dataclasses.replace(facts, hostname=name)


def test_an_init_without_settings_keeps_the_data_and_the_settings(machine: World) -> None:
    assert type_etcd(machine).changed == 0
    assert "--data-dir=/var/lib/etcd-ssd" in flags(machine, "etcd")


def test_given_settings_change_and_the_others_are_kept(machine: World) -> None:
    type_etcd(machine, "etcd: {extraArgs: [{name: snapshot-count, value: '6000'}]}")
    assert {"--data-dir=/var/lib/etcd-ssd", "--snapshot-count=6000"} <= set(flags(machine, "etcd"))
    spec = read_description(machine.host)
    assert spec is not None and spec.kubernetes_version == "v1.36.8"


def test_the_full_cluster_configuration_may_be_given_again(machine: World) -> None:
    assert type_etcd(machine, OWN).changed == 0


@pytest.mark.parametrize("said", ["etcd: {dataDir: /var/lib/etcd}", "kubernetesVersion: v1.37.3"])
def test_changing_an_immutable_setting_is_refused_before_any_change(machine: World, said: str) -> None:
    assert unchanged(machine, lambda: type_etcd(machine, said)).reason == "KB_IMMUTABLE"


def test_a_member_keeps_its_name_when_the_machine_is_renamed(machine: World) -> None:
    rename(machine, "new-name")
    assert type_etcd(machine).changed == 0
    assert "--name=etcd-1" in flags(machine, "etcd")


def test_a_member_that_moved_listens_at_its_new_address(machine: World) -> None:
    facts: Facts = machine.host.facts()
    old, new = model.machine_addresses(facts)[0], "192.0.2.99"
    nics = (dataclasses.replace(facts.nics[0], addresses=(f"{new}/24",)), *facts.nics[1:])
    machine.host.known_facts = dataclasses.replace(facts, nics=nics, default_source=new)
    found = [
        each
        for each in etcd_machine.examine(ClusterSpec(), MachineAccess(machine.host))
        if each.name == "Address"
    ]
    assert [old in each.message for each in found] == [True]
    type_etcd(machine)
    assert f"--advertise-client-urls=https://{new}:2379" in flags(machine, "etcd")


def test_a_member_cannot_join_a_second_etcd_cluster(machine: World) -> None:
    other = tls.authority("other")
    invited = EtcdInvitation(("https://192.0.2.1:2379",), other.certificate, other.key, ClusterSpec())
    error = unchanged(machine, lambda: type_etcd(machine, "", invited))
    assert error.reason == "KB_OTHER_CLUSTER"


def test_a_control_plane_or_a_worker_does_not_become_an_etcd_machine() -> None:
    first, worker = a_cluster(), a_worker()
    worker.api.objects |= first.api.objects
    type_join(worker)
    for world in (first, worker):
        assert unchanged(world, lambda world=world: type_etcd(world)).reason == "KB_MEMBER"  # type: ignore[misc]
