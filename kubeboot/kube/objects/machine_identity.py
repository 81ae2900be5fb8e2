"""Which etcd member and which Node a machine is.

An address only says where a machine is, and may be another one's by now.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable

from kubeboot import errors
from kubeboot.kube.etcd.etcd_api import EtcdView, Member


@dataclasses.dataclass(frozen=True)
class MachineIdentity:
    """What is known of a machine; an empty field is not known."""

    name: str = ""
    """Of its etcd member, which is its Node's as well."""
    member_id: str = ""
    """etcd's. No other member ever gets it."""
    machine_id: str = ""
    """/etc/machine-id, which its Node shows."""
    addresses: tuple[str, ...] = ()
    """Where it is. Only a member that has never started is known by that, because it has no name yet."""

    def find_member(self, members: Iterable[Member]) -> Member | None:
        """The machine's member. With an ID the name does not count: it may be a successor's."""
        known = tuple(members)
        if self.member_id:
            return next((member for member in known if member.id == self.member_id), None)
        named = next((member for member in known if member.name and member.name == self.name), None)
        return named or next((member for member in known if not member.name and self.is_at(member)), None)

    def is_at(self, member: Member) -> bool:
        """Whether etcd looks for the member at an address of this machine."""
        return any(member.has_peer(address) for address in self.addresses)

    def runs_elsewhere(self, etcd: EtcdView, member: Member) -> bool:
        """Whether the member answers at another machine's address: this one is a copy, or has its name.

        Where it serves clients is newer than where the others look for it, which a moved one cannot change.
        """
        serves_here = any(member.serves_at(address) for address in self.addresses)
        return not (self.is_at(member) or serves_here) and etcd.health_problem(member) is None


def find_meant(text: str, members: Iterable[Member]) -> Member | None:
    """The member that a user names: by its name, by its ID as etcdctl prints it, or by its address.

    UsageProblem if several members have the name.
    """
    known = tuple(members)
    named = [member for member in known if member.name == text]
    if len(named) > 1:
        ids = " and ".join(hex_id(member) for member in named)
        raise errors.UsageProblem(
            f"etcd has {len(named)} members {text}: {ids}",
            hint="give the ID instead of the name; `kubeboot etcd status` shows which one answers",
            reason="KB_WHICH_NODE",
        )
    others = (member for member in known if text == hex_id(member) or member.has_peer(text))
    return next(iter(named), None) or next(others, None)


def hex_id(member: Member) -> str:
    """A member's ID as etcdctl prints it."""
    return f"{int(member.id):x}"
