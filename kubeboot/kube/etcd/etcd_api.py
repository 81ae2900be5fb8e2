"""Interfaces to the etcd members; `etcd_client` implements them.

A change may have been applied although it returned an error: read the members again.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from typing import Any, NoReturn, Protocol

from kubeboot.base import errors, retries, waiting
from kubeboot.kube.etcd import lease
from kubeboot.pki import addresses

CLIENT_PORT = 2379
PEER_PORT = 2380
CHANGE_TIMEOUT = 60.0
"""Seconds for which a change of the membership is repeated."""
_TOO_MANY_LEARNERS = "too many learner members"
_LEARNER_BEHIND = "in sync with leader"


class EtcdUnavailable(errors.Unreachable):
    """No etcd member responds."""

    reason = "KB_ETCD_UNAVAILABLE"
    symptoms = (errors.Symptom("etcd"),)
    is_temporary = True


class NoEtcdMember(EtcdUnavailable):
    """There is no member to ask: etcd does not exist yet, or the member has never been started."""

    is_temporary = False


class EtcdRefused(errors.KubebootError):
    """etcd rejects a request; the message is etcd's own."""

    reason = "KB_ETCD"

    def __init__(self, message: str, *, hint: str | None = None) -> None:
        super().__init__(message, hint=hint)
        self.is_temporary = any(
            words in message for words in (_TOO_MANY_LEARNERS, _LEARNER_BEHIND, "unhealthy cluster")
        )


@dataclasses.dataclass(frozen=True)
class Member:
    """An etcd member. A member without a name has never been started."""

    id: str
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...] = ()
    learner: bool = False

    @classmethod
    def from_json(cls, member_id: str, fields: Mapping[str, Any]) -> Member:
        """Read the fields that etcd uses both in its API and in its database."""
        peers, clients = tuple(fields.get("peerURLs") or ()), tuple(fields.get("clientURLs") or ())
        return cls(member_id, str(fields.get("name", "")), peers, clients, bool(fields.get("isLearner")))

    @property
    def label(self) -> str:
        """The member's name, or else its peer URLs."""
        return self.name or ", ".join(self.peer_urls)

    def has_peer(self, address: str) -> bool:
        """Return whether one of the member's peer URLs has this address."""
        return any(addresses.split(url.split("://")[-1], PEER_PORT)[0] == address for url in self.peer_urls)

    def serves_at(self, address: str) -> bool:
        """Return whether one of the member's client URLs has this address."""
        return any(
            addresses.split(url.split("://")[-1], CLIENT_PORT)[0] == address for url in self.client_urls
        )


@dataclasses.dataclass(frozen=True)
class MemberStatus:
    """The status that a member reports. `storage_version`: the oldest minor that can read its data."""

    version: str
    storage_version: str = ""
    leads: bool = False
    problems: tuple[str, ...] = ()
    """The member's alarms and errors."""


@dataclasses.dataclass(frozen=True)
class Alarm:
    """An alarm, such as NOSPACE or CORRUPT. `member_id` is "0" if it does not refer to one member."""

    kind: str
    member_id: str = "0"


class EtcdView(Protocol):
    """Read-only access to etcd."""

    def members(self) -> tuple[Member, ...]: ...
    def member_status(self, member: Member) -> MemberStatus:
        """Return the member's status. Raise errors.KubebootError if the member does not respond."""
        ...

    def health_problem(self, member: Member) -> str | None:
        """Return why the member is unhealthy; None if it responds and has a leader.

        A failure is confirmed for the short retry period, except within a wait. It raises only Interrupted.
        """
        ...

    def value_heads(self, prefix: str) -> Mapping[str, bytes]:
        """Return the first 100 bytes of each value under a prefix, by key."""
        ...

    def read_values(self, prefix: str) -> Mapping[str, bytes]:
        """Return the values under a prefix, by key."""
        ...


class Etcd(EtcdView, Protocol):
    """Read and write access to etcd. Every membership change must happen within `exclusively`."""

    def add_learner(self, peer_url: str) -> None: ...
    def promote(self, member: Member) -> None: ...
    def set_peer_url(self, member: Member, peer_url: str) -> None:
        """Change the peer URL of a member, which keeps its ID and its data."""
        ...

    def remove(self, member: Member) -> None: ...
    def move_leader(self, to: Member) -> None: ...
    def downgrade(self, version: str) -> None:
        """Make all members write data that an older minor version, such as `3.6`, can read."""
        ...

    def write_values(self, values: Mapping[str, bytes | None]) -> None:
        """Write these values by key, bypassing the API servers. None deletes a key."""
        ...

    def exclusively(self) -> AbstractContextManager[None]:
        """Hold the lock on etcd's membership."""
        ...


class NoEtcd:
    """A placeholder for runs that do not use etcd."""

    def _unavailable(self, *args: object, **kwargs: object) -> NoReturn:
        raise NoEtcdMember("etcd is not available yet")

    members = member_status = value_heads = read_values = write_values = _unavailable
    add_learner = promote = set_peer_url = remove = move_leader = downgrade = _unavailable

    def health_problem(self, member: Member) -> str | None:
        return "etcd is not available yet"

    def exclusively(self) -> AbstractContextManager[None]:
        return contextlib.nullcontext()


def knows_leader(status: Mapping[str, object]) -> bool:
    """Return whether a member's status response names a leader."""
    return str(status.get("leader", "0")) != "0"


def range_end(prefix: bytes) -> bytes:
    """Return the first key after all keys that begin with the prefix."""
    return prefix[:-1] + bytes([prefix[-1] + 1])


def remove_member(etcd: Etcd, member: Member) -> None:
    """Remove a member, and confirm that it is gone."""
    retry_until_applied(lambda: etcd.remove(member), lambda: member.id not in {m.id for m in etcd.members()})


def retry_until_applied(
    change: Callable[[], None], done: Callable[[], bool], within: float = CHANGE_TIMEOUT
) -> None:
    """Repeat a change until `done` confirms it, because a response may be lost."""

    def attempt() -> waiting.NotYet | None:
        if done():
            return None
        lease.confirm()
        try:
            change()
        except (EtcdUnavailable, EtcdRefused):
            if done():
                return None
            raise
        return None if done() else waiting.NotYet("etcd has accepted the change, but does not show it")

    within = min(within, retries.SHORT) if retries.is_brief() else within
    outcome = waiting.poll(attempt, "a change of etcd's membership", within, interval=0.2)
    if outcome is not None:
        raise outcome.error or errors.TimedOut(outcome.message, hint="run the same command again")


def quorum_problem(etcd: EtcdView, without: Member) -> str | None:
    """Return why etcd would lose quorum without this member; None if it would not."""
    voters = [member for member in etcd.members() if not member.learner]
    if without.learner:
        return None
    remaining = [member for member in voters if member.id != without.id]
    unhealthy = [member for member in remaining if etcd.health_problem(member) is not None]
    needed = len(remaining) // 2 + 1
    if remaining and len(remaining) - len(unhealthy) >= needed:
        return None
    names = ", ".join(member.label for member in unhealthy) or "none"
    return (
        f"{len(remaining) - len(unhealthy)} of the {len(remaining)} remaining etcd members are healthy and "
        f"{needed} are needed; not healthy: {names}"
    )
