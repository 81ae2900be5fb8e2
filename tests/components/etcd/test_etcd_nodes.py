"""Nodes across a restore: machines that joined after the snapshot keep their Nodes and pod CIDRs."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.components.etcd import local_member
from kubeboot.components.etcd.nodes import KeepNodes, kept_nodes
from kubeboot.engine.step import Later, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd.stored_objects import StoredCluster
from tests.fakes import stored
from tests.fakes.etcd import FakeEtcd
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

MINIONS = "/registry/minions/"


def a_cluster(**ranges: str) -> StoredCluster:
    """Return a stored cluster. Each argument maps a Node name to the third octet of its pod CIDR."""
    nodes = {name: stored.node(name, f"10.244.{number}.0/24") for name, number in ranges.items()}
    return StoredCluster("/registry/", "7f3a", nodes=nodes)


@pytest.mark.parametrize(
    ("current", "snapshot", "kept"),
    [
        (a_cluster(cp="0", w1="1"), a_cluster(cp="0", w1="1"), {}),
        (a_cluster(cp="0", w1="1"), a_cluster(cp="0"), {"w1": "1"}),
        (a_cluster(cp="0", w1="2"), a_cluster(cp="0", w1="1"), {"w1": "2"}),
        (a_cluster(cp="0"), a_cluster(cp="0", removed="1"), {}),
        (a_cluster(cp="0", w1="1"), a_cluster(cp="0", removed="1"), {"w1": "1", "removed": None}),
        (dataclasses.replace(a_cluster(cp="0"), uid="another"), a_cluster(old="0"), {}),
        (StoredCluster(), a_cluster(old="0"), {}),
    ],
    ids=["same", "joined", "joined-again", "removed", "replaced", "new-cluster", "unreadable"],
)
def test_machines_keep_their_nodes(
    current: StoredCluster, snapshot: StoredCluster, kept: dict[str, str | None]
) -> None:
    assert kept_nodes(current, snapshot) == {
        f"{MINIONS}{name}": number and stored.node(name, f"10.244.{number}.0/24")
        for name, number in kept.items()
    }


def test_kept_nodes_are_written_to_etcd_before_an_api_server_starts() -> None:
    host, etcd = FakeHost(), FakeEtcd()
    etcd.values = {f"{MINIONS}cp": b"a", f"{MINIONS}removed": b"b", "/registry/pods/x": b"c"}
    step = KeepNodes(id="n", title="n", on="cp-1", nodes={f"{MINIONS}w1": b"w", f"{MINIONS}removed": None})
    to = Target(host, NoApi(), etcd)
    assert isinstance(step.check(to.view, Values()), Later)
    host.mkdir(local_member.PARKED_MANIFESTS)
    step.apply(to, Values())
    assert etcd.values == {f"{MINIONS}cp": b"a", f"{MINIONS}w1": b"w", "/registry/pods/x": b"c"}
    assert step.check(to.view, Values()) == Ok()
