"""What is read from etcd's write-ahead log and raft snapshots."""

from __future__ import annotations

import pytest

from kubeboot.kube.etcd import etcd_log
from tests.fakes.etcd import V2_REQUEST, log_of

REAL = bytes.fromhex(
    "040000000000008408041000000000001f00000000000081080110eac9d2fc091a1508c8a5a0dcd782a0bc6610e0e7cef4aa9baea8"
    "dc01000e00000000000082080510ceb2b2a3051a040800100000007000000000000000080210b8ae9784051a66080110011801225e"
)
"""The first bytes of a log that etcd 3.6.16 wrote."""
SNAPSHOT = (
    b'"version":{"Path":"/0/version","CreatedIndex":3,"ModifiedIndex":3,"ExpireTime":"0001-01-01T00:00:00Z",'
    b'"Value":"3.6.0","Children":null}}},"1":{"Path":"/1","CreatedIndex":0,"ModifiedIndex":0,'
)
"""A part of a raft snapshot that etcd 3.6.16 wrote."""


def test_the_member_id_is_read_from_a_real_log() -> None:
    assert etcd_log.read_ids(REAL).member == "7383792418829112008"


@pytest.mark.parametrize("member_id", [1, 300, (1 << 64) - 1])
def test_member_ids_of_any_size_are_read(member_id: int) -> None:
    assert etcd_log.read_ids(log_of(member_id)).member == str(member_id)


@pytest.mark.parametrize("head", [b"", bytes(512), b"x" * 512, REAL[:30]])
def test_a_damaged_log_has_no_member_id(head: bytes) -> None:
    assert etcd_log.read_ids(head).member == ""


def test_only_the_log_of_etcd_3_5_has_a_v2_request() -> None:
    assert etcd_log.has_v2_request(REAL + V2_REQUEST) and not etcd_log.has_v2_request(REAL)


@pytest.mark.parametrize(("snapshot", "version"), [(SNAPSHOT, "3.6.0"), (SNAPSHOT[100:], ""), (b"", "")])
def test_the_cluster_version_is_read_from_a_raft_snapshot(snapshot: bytes, version: str) -> None:
    assert etcd_log.read_cluster_version(snapshot) == version
