"""etcd keeps its quorum while a rotation of its CA is rolled back."""

from __future__ import annotations

import pytest

from tests.fakes.datacentre.clusters import created
from tests.fakes.datacentre.etcd import Etcd

pytestmark = [pytest.mark.sim, pytest.mark.slow]

CA = "/etc/kubernetes/pki/etcd/ca.crt"
MACHINES = "cp-1 cp-2 cp-3"


def test_every_member_returns_to_the_old_ca_without_a_loss_of_quorum() -> None:
    centre, had_quorum = created(MACHINES).centre, set()
    config = centre.config(MACHINES)
    authority = centre["cp-1"].read(CA)
    centre.watch = lambda: had_quorum.add(any(member.is_ready() for member in centre.running(Etcd)))
    for command in ("certs rotate-ca etcd-ca --until sign", "certs rotate-ca etcd-ca --undo", "plan"):
        centre.run(f"{command} --config {config}").require_success()
    assert had_quorum == {True}
    assert {centre[name].read(CA) for name in MACHINES.split()} == {authority}
