"""The member ID is read from the first records of etcd's write-ahead log."""

from __future__ import annotations

import pytest

from kubeboot.kube.etcd import etcd_log
from tests.fakes.etcd import log_of

REAL = bytes.fromhex(
    "040000000000008408041000000000001f00000000000081080110eac9d2fc091a1508c8a5a0dcd782a0bc6610e0e7cef4aa9baea8"
    "dc01000e00000000000082080510ceb2b2a3051a040800100000007000000000000000080210b8ae9784051a66080110011801225e"
)
"""The first bytes of a log that etcd 3.6.16 wrote."""


def test_the_member_id_is_read_from_a_real_log() -> None:
    assert etcd_log.read_member_id(REAL) == "7383792418829112008"


@pytest.mark.parametrize("member_id", [1, 300, (1 << 64) - 1])
def test_member_ids_of_any_size_are_read(member_id: int) -> None:
    assert etcd_log.read_member_id(log_of(member_id)) == str(member_id)


@pytest.mark.parametrize("head", [b"", bytes(512), b"x" * 512, REAL[:30]])
def test_a_damaged_log_has_no_member_id(head: bytes) -> None:
    assert etcd_log.read_member_id(head) == ""
