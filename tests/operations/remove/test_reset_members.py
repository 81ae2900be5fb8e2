"""A control plane that is reset finds the remaining members from live state, not haproxy's stale list."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from unittest import mock

import pytest

from kubeboot.base.paths import PKI_DIR
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.node.leave import LeaveEtcd, MoveEndpoint
from kubeboot.engine.step import Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Facts, Nic
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd.etcd_api import Etcd, NoEtcd
from kubeboot.operations.remove import leave_cluster
from kubeboot.operations.remove.leave_cluster import LeavePlan
from kubeboot.pki import sealed
from tests.fakes.api import FakeApi
from tests.fakes.etcd import FakeEtcd, manifest, member
from tests.fakes.host import FakeHost

MINE, SECOND, THIRD = "192.0.2.11", "192.0.2.12", "192.0.2.13"
"""The addresses of cp-1 and of two other control planes."""


def machine(*known: str) -> FakeHost:
    """Return a control plane whose haproxy has these backends."""
    nic = Nic("eth0", addresses=(f"{MINE}/24",))
    host = FakeHost("cp-1", Facts(hostname="cp-1", nics=(nic,)))
    for file in sealed.shared_files(False):
        host.write(f"{PKI_DIR}/{file}", b"x")
    lines = "".join(f"    server {address}:6443 {address}:6443\n" for address in known)
    host.write(haproxy.CONFIG, lines.encode())
    host.write("/etc/kubernetes/manifests/etcd.yaml", manifest("registry.k8s.io/etcd:1"))
    return host


def api(*live: str) -> FakeApi:
    """Return an API whose `kubernetes` EndpointSlice lists these API servers."""
    return FakeApi(
        {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {"name": "kubernetes", "namespace": "default"},
            "endpoints": [{"addresses": [address]} for address in live],
            "ports": [{"port": 6443}],
        }
    )


class Around:
    """The reachable API servers, by address, and etcd."""

    def __init__(self) -> None:
        self.apis: dict[str, FakeApi] = {}
        self.etcd: Etcd = NoEtcd()

    def administrator(self, given: object, server: str, **_: object) -> FakeApi:
        found = self.apis.get(server.removeprefix("https://").removesuffix(":6443"))
        return found or _silent()

    def members(self, *_: object, **__: object) -> Etcd:
        return self.etcd


def _silent() -> FakeApi:
    made = FakeApi()
    made.unavailable = "connection refused"
    return made


@pytest.fixture
def around() -> Iterator[Around]:
    found = Around()
    with (
        mock.patch("kubeboot.cluster.machine.cluster_access.connect_with_ca_key", found.administrator),
        mock.patch("kubeboot.cluster.machine.cluster_access.connect_etcd", found.members),
    ):
        yield found


def leads_to(found: LeavePlan) -> list[str]:
    return [step.target for step in found.steps if isinstance(step, MoveEndpoint)]


def test_the_endpoint_moves_to_a_live_control_plane_and_not_to_one_that_was_reset(around: Around) -> None:
    around.apis = {address: api(MINE, THIRD) for address in (MINE, THIRD)}
    around.etcd = FakeEtcd(member(1), member(3))
    assert leads_to(leave_cluster.plan_leaving(machine(MINE, SECOND, THIRD))) == [THIRD]


def test_other_api_servers_are_queried_if_the_local_one_is_down(around: Around) -> None:
    around.apis = {THIRD: api(THIRD)}
    assert leads_to(leave_cluster.plan_leaving(machine(MINE, SECOND, THIRD))) == [THIRD]


def test_the_server_list_of_haproxy_is_used_if_no_api_server_responds(around: Around) -> None:
    assert leads_to(leave_cluster.plan_leaving(machine(MINE, SECOND))) == [SECOND]


ETCD = b"""spec: {containers: [{image: etcd, command: [etcd, --name=cp-2, --data-dir=/var/lib/etcd,
  "--advertise-client-urls=https://192.0.2.12:2379", "--initial-advertise-peer-urls=https://192.0.2.12:2380"]}]}
"""


@pytest.mark.parametrize(("number", "leaves"), [(2, True), (3, False)])
def test_a_machine_whose_address_has_changed_leaves_as_its_former_member(
    around: Around, number: int, leaves: bool
) -> None:
    """The machine was cp-2 at SECOND. If a member with another name is there now, that member stays."""
    host = machine(SECOND, THIRD)
    host.write("/etc/kubernetes/manifests/etcd.yaml", ETCD)
    there = dataclasses.replace(member(2), name=f"cp-{number}")
    around.apis, around.etcd = {THIRD: api(SECOND, THIRD)}, FakeEtcd(there, member(3))
    around.etcd.down = {"cp-2"}
    found = leave_cluster.plan_leaving(host)
    [leave] = [step for step in found.steps if isinstance(step, LeaveEtcd)]
    assert (SECOND in leave.machine.addresses) == leaves
    assert leads_to(found) == ([THIRD] if leaves else [SECOND])


def test_a_machine_that_swapped_addresses_with_another_removes_its_own_member(around: Around) -> None:
    """cp-1 and cp-2 have swapped addresses, and only the other three of etcd's five members respond."""
    host = machine(THIRD)
    host.known_facts = Facts(hostname="cp-1", nics=(Nic("eth0", addresses=(f"{SECOND}/24",)),))
    etcd = FakeEtcd(*map(member, range(1, 6)))
    etcd.down = {"cp-1", "cp-2"}
    around.apis, around.etcd = {THIRD: api(THIRD)}, etcd
    [leave] = [step for step in leave_cluster.plan_leaving(host).steps if isinstance(step, LeaveEtcd)]
    leave.apply(Target(host, NoApi(), etcd), Values())
    assert etcd.changes == ["remove cp-1"]


def test_resetting_a_clone_does_not_affect_the_original_machine(around: Around) -> None:
    host = machine(MINE, THIRD)
    host.known_facts = Facts(hostname="cp-1", nics=(Nic("eth0", addresses=("192.0.2.99/24",)),))
    around.apis, around.etcd = {THIRD: api(MINE, THIRD)}, FakeEtcd(member(1), member(3))
    found = leave_cluster.plan_leaving(host)
    assert found.steps == () and "cp-1, which runs at https://192.0.2.11:2380" in found.remark


def test_the_last_control_plane_has_no_leave_steps_even_if_haproxy_lists_others(around: Around) -> None:
    around.etcd = FakeEtcd(member(1))
    assert leave_cluster.plan_leaving(machine(MINE, SECOND, THIRD)) == LeavePlan((), mock.ANY)
    around.etcd, around.apis = NoEtcd(), {MINE: api(MINE)}
    assert leave_cluster.plan_leaving(machine(MINE, SECOND, THIRD)) == LeavePlan((), mock.ANY)


def test_a_member_whose_api_server_is_down_still_counts_as_remaining(around: Around) -> None:
    around.apis = {MINE: api(MINE)}
    around.etcd = FakeEtcd(member(1), member(2))
    assert "leave/etcd" in {step.id for step in leave_cluster.plan_leaving(machine(MINE, SECOND)).steps}
