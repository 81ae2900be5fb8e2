"""A machine is matched to an etcd member by ID, then by name, and by address only if neither is available."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.kube.etcd.etcd_api import Member
from kubeboot.kube.objects.machine_identity import MachineIdentity
from tests.fakes.etcd import FakeEtcd, member

FIRST, SECOND, UNSTARTED = member(1), member(2), member(3, learner=True, started=False)
MEMBERS = (FIRST, SECOND, UNSTARTED)
HERE = ("192.0.2.12",)
"""The addresses of cp-2."""


@pytest.mark.parametrize(
    ("machine", "found"),
    [
        (MachineIdentity("cp-1", addresses=HERE), FIRST),  # the two machines have swapped addresses
        (MachineIdentity("cp-1", member_id="2"), SECOND),
        (MachineIdentity("cp-2", member_id="77", addresses=HERE), None),  # its replacement has the same name
        (MachineIdentity("cp-9", addresses=HERE), None),  # cp-2 is only switched off
        (MachineIdentity("cp-9", addresses=("192.0.2.13",)), UNSTARTED),
        (MachineIdentity(addresses=HERE), None),
        (MachineIdentity(), None),
    ],
)
def test_an_address_identifies_only_a_member_that_has_no_name_yet(
    machine: MachineIdentity, found: Member | None
) -> None:
    assert machine.find_member(MEMBERS) == found


def test_a_member_that_runs_elsewhere_is_another_machine() -> None:
    etcd = FakeEtcd(*MEMBERS)
    copy = MachineIdentity("cp-2", member_id="2", addresses=("192.0.2.99",))
    assert copy.runs_elsewhere(etcd, SECOND)
    assert not dataclasses.replace(copy, addresses=HERE).runs_elsewhere(etcd, SECOND)
    etcd.down = {"cp-2"}
    assert not copy.runs_elsewhere(etcd, SECOND), "it has moved"
