"""How `kubeboot node remove` identifies a machine, and what it reports if the cluster is unavailable."""

from __future__ import annotations

import dataclasses
from typing import Any
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.base.paths import PKI_DIR
from kubeboot.cluster.options import NodeRemoveOptions
from kubeboot.components.etcd import local_member
from kubeboot.kube.clients.api import ApiUnavailable
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.operations.remove import remove_node
from kubeboot.pki import sealed
from tests.fakes.api import FakeApi
from tests.fakes.etcd import member
from tests.fakes.host import FakeHost

MEMBERS = (member(1), member(2), member(3, learner=True, started=False))
ETCD = b"""spec: {containers: [{image: etcd, command: [etcd, --name=cp-1, --data-dir=/var/lib/etcd,
  "--advertise-client-urls=https://192.0.2.11:2379", "--initial-advertise-peer-urls=https://192.0.2.11:2380"]}]}
"""


def a_node(number: int) -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": f"cp-{number}"},
        "status": {"addresses": [{"type": "InternalIP", "address": f"192.0.2.1{number}"}]},
    }


@pytest.mark.parametrize(
    ("said", "name", "addresses", "known"),
    [
        ("cp-1", "cp-1", ("192.0.2.11",), True),  # has a Node
        ("192.0.2.11", "cp-1", ("192.0.2.11",), True),
        ("cp-2", "cp-2", ("192.0.2.12",), True),  # its Node was deleted
        ("192.0.2.12", "cp-2", ("192.0.2.12",), True),
        ("192.0.2.13", "192.0.2.13", ("192.0.2.13",), True),  # a learner that was never started
        ("cp-9", "cp-9", (), False),
    ],
)
def test_a_machine_is_found_by_name_or_address_through_its_node_or_etcd_member(
    said: str, name: str, addresses: tuple[str, ...], known: bool
) -> None:
    found = remove_node.find_removed_node(said, FakeApi(a_node(1)), MEMBERS)
    assert (found.name, found.identity.addresses, found.exists) == (name, addresses, known)


def test_an_address_that_another_machine_has_taken_over_is_not_removed() -> None:
    """cp-9 died, and cp-2 got its address. cp-2's member and the endpoint at that address are kept."""
    dead = a_node(9)
    dead["status"]["addresses"][0]["address"] = "192.0.2.12"
    assert remove_node.find_removed_node("cp-9", FakeApi(dead), MEMBERS).identity.addresses == ()
    assert remove_node.find_removed_node("cp-9", FakeApi(dead, a_node(2)), ()).identity.addresses == ()


def test_an_address_that_two_machines_have_had_is_ambiguous() -> None:
    """cp-9 is powered off, and cp-2 was created at its address."""
    off = a_node(9)
    off["status"]["addresses"][0]["address"] = "192.0.2.12"
    with pytest.raises(errors.UsageProblem, match=r"Node cp-9 at \S+ or the etcd member cp-2") as told:
        remove_node.find_removed_node("192.0.2.12", FakeApi(off), MEMBERS)
    assert told.value.reason == "KB_WHICH_NODE" and "node remove node/cp-9`" in str(told.value.hint)


def test_members_with_the_same_name_are_distinguished_by_id() -> None:
    twins = (member(1), dataclasses.replace(member(2), id="255"), member(2))
    with pytest.raises(errors.UsageProblem) as told:
        remove_node.find_removed_node("cp-2", FakeApi(), twins)
    assert all(f"node remove etcd/{each}`" in str(told.value.hint) for each in ("ff", "2"))
    assert remove_node.find_removed_node("ff", FakeApi(), twins).identity.member_id == "255"


def a_control_plane() -> FakeHost:
    host = FakeHost("cp-1")
    for file in sealed.shared_files(False):
        host.write(f"{PKI_DIR}/{file}", b"x")
    host.write(local_member.manifest_path("etcd"), ETCD)
    return host


API_SERVER = (
    b"""spec: {containers: [{image: api, command: [kube-apiserver, --advertise-address=192.0.2.11]}]}"""
)


@pytest.mark.parametrize(
    ("kubeconfig", "ready", "used"),
    [
        ("/etc/kubernetes/admin.conf", True, "https://192.0.2.11:6443"),
        ("/etc/kubernetes/admin.conf", False, None),
        ("/root/other.conf", True, None),
    ],
)
def test_the_local_api_server_is_preferred_to_the_endpoint_if_it_is_ready(
    kubeconfig: str, ready: bool, used: str | None
) -> None:
    host, apis = a_control_plane(), {None: FakeApi(), "https://192.0.2.11:6443": FakeApi()}
    host.write(local_member.manifest_path("kube-apiserver"), API_SERVER)
    apis["https://192.0.2.11:6443"].unavailable = None if ready else "connection refused"

    def administrator(path: str, server: str | None = None) -> FakeApi:
        return apis[server]

    with mock.patch("kubeboot.cluster.machine.cluster_access.connect_with_kubeconfig", administrator):
        assert remove_node.local_api_or_endpoint(host, kubeconfig) is apis[used]


class Gateway:
    """A fake etcd member that reports the given leader, or "0" for no leader."""

    def __init__(self, leader: str) -> None:
        self._leader = leader

    def status(self, server: str) -> dict[str, str]:
        return {"leader": self._leader}


@pytest.mark.parametrize(("leader", "hint"), [("0", "kubeboot etcd recover"), ("7", "look at the API")])
def test_an_unavailable_api_suggests_etcd_recover_if_the_quorum_is_lost(leader: str, hint: str) -> None:
    api = mock.Mock()
    api.get.side_effect = ApiUnavailable("no answer", hint="look at the API")
    with (
        mock.patch("kubeboot.operations.remove.remove_node.LocalView", a_control_plane),
        mock.patch("kubeboot.cluster.machine.cluster_access.connect_with_kubeconfig", return_value=api),
        mock.patch("kubeboot.cluster.machine.cluster_access.connect_etcd", return_value=Gateway(leader)),
        pytest.raises(errors.Unreachable) as raised,
    ):
        remove_node.remove(NodeRemoveOptions("cp-2"), print)
    assert hint in str(raised.value.hint)


@pytest.mark.parametrize(
    ("others", "hint"), [((), "would destroy the cluster"), (("10.0.0.12",), "kubeboot reset")]
)
def test_removing_the_local_machine_suggests_reset_only_if_other_control_planes_exist(
    others: tuple[str, ...], hint: str
) -> None:
    mine = remove_node.RemovedNode("cp-1", None, MachineIdentity("cp-1"), exists=True)
    cluster = mock.Mock(own_node="cp-1", own_addresses=("10.0.0.11",), control_planes=("10.0.0.11", *others))
    with pytest.raises(errors.UsageProblem, match="cp-1 is this machine") as caught:
        remove_node._require_another(mine, cluster)
    assert hint in str(caught.value.hint)
