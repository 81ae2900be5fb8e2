"""Only a packet socket for the pods' protocol on all interfaces disturbs the policy agent."""

from __future__ import annotations

from unittest import mock

import pytest

from kubeboot.config.spec import ClusterSpec
from kubeboot.operations.doctor.packet_sockets import packet_sockets

TABLE = "sk RefCnt Type Proto  Iface R Rmem   User   Inode\n00000000a1b2c3d4 3 3 {} 1 0 0 4711\n"


@pytest.mark.parametrize(
    ("kernel", "socket", "is_reported"),
    [
        ("6.18.4-amd64", "0800 0", True),
        ("7.0.0-14-generic", "0800 0", True),
        ("6.8.0-45-generic", "0800 0", False),
        ("6.18.4-amd64", "0800 2", False),
        ("6.18.4-amd64", "86dd 0", False),
        ("6.18.4-amd64", "0003 0", False),
    ],
)
def test_a_socket_in_an_ipv4_cluster(kernel: str, socket: str, is_reported: bool) -> None:
    context = mock.Mock(spec_set=("spec", "host"))
    context.spec = ClusterSpec.model_validate({"networkPolicies": {"enforced": True}})
    context.host.read.return_value, context.host.facts().kernel = TABLE.format(socket).encode(), kernel
    assert bool(list(packet_sockets(context))) is is_reported
