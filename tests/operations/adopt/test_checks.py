"""The etcd checks that run before an adoption."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from kubeboot.kube.etcd.etcd_api import Member, MemberStatus
from kubeboot.operations.adopt import checks


@dataclasses.dataclass(frozen=True)
class OneMember:
    status: MemberStatus
    learner: bool = False
    problem: str | None = None

    def members(self) -> tuple[Member, ...]:
        return (Member("8e9e", "cp-1", ("https://192.0.2.11:2380",), learner=self.learner),)

    def member_status(self, member: Member) -> MemberStatus:
        return self.status

    def health_problem(self, member: Member) -> str | None:
        return self.problem


@pytest.mark.parametrize(
    ("etcd", "names"),
    [
        (OneMember(MemberStatus("3.6.4")), []),
        (OneMember(MemberStatus("3.5.24")), ["EtcdVersion"]),
        (OneMember(MemberStatus("3.7.0")), ["EtcdVersion"]),
        (OneMember(MemberStatus("3.6.4", problems=("NOSPACE",))), ["EtcdHealth"]),
        (OneMember(MemberStatus("3.6.4"), learner=True), ["EtcdHealth"]),
        (OneMember(MemberStatus("3.6.4"), problem="no leader"), ["EtcdHealth"]),
        (None, []),
    ],
)
def test_only_a_healthy_etcd_with_the_expected_minor_version_is_adopted(etcd: Any, names: list[str]) -> None:
    assert [finding.name for finding in checks._find_in_etcd(etcd, "v1.34.12")] == names
