"""In-memory etcd membership that enforces etcd's rules.

No member can be added while a voting member is down, only one learner can exist at a time, and a learner can
be promoted only when it is in sync with the leader.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterator, Mapping

from kubeboot.base import yaml_text
from kubeboot.kube.etcd.etcd_api import EtcdRefused, EtcdUnavailable, Member, MemberStatus

LATER = "etcdserver: can only promote a learner member which is in sync with leader"
UNHEALTHY = "etcdserver: unhealthy cluster"
TOO_MANY = "etcdserver: too many learner members in cluster"
V2_REQUEST = b'&/0/members/8e9e05c52164694d/attributes":{"name":"cp-1"}'
"""The log entry of a starting etcd 3.5 member."""


def member(number: int, *, learner: bool = False, started: bool = True) -> Member:
    """Return the member cp-NUMBER at 192.0.2.1NUMBER."""
    host = f"192.0.2.1{number}"
    client = (f"https://{host}:2379",) if started else ()
    return Member(str(number), f"cp-{number}" if started else "", (f"https://{host}:2380",), client, learner)


def manifest(image: str) -> bytes:
    """Return the static pod manifest of cp-1's member."""
    flags = {
        "name": "cp-1",
        "data-dir": "/var/lib/etcd",
        "advertise-client-urls": "https://192.0.2.11:2379",
        "initial-advertise-peer-urls": "https://192.0.2.11:2380",
    }
    command = ["etcd", *(f"--{name}={value}" for name, value in flags.items())]
    return yaml_text.dump({"spec": {"containers": [{"image": image, "command": command}]}}).encode()


def raft_snapshot_of(version: str) -> bytes:
    """Return the part of a raft snapshot that has the cluster version."""
    return b'"version":{"Path":"/0/version","CreatedIndex":3,"Value":"%b","Children":null}' % version.encode()


def log_of(member_id: int, cluster_id: int = 77) -> bytes:
    """Return the start of a member's write-ahead log: a checksum, the IDs and a snapshot record."""
    member = b"\x08" + _varint(member_id) + b"\x10" + _varint(cluster_id)
    records = (
        b"\x08\x04\x10\x00",
        b"\x08\x01\x10" + _varint(3735928559) + b"\x1a" + _varint(len(member)) + member,
        b"\x08\x05\x10\x01\x1a\x04\x08\x00\x10\x00",
    )
    return b"".join(map(_framed, records)) + bytes(64)


def _framed(record: bytes) -> bytes:
    padding = -len(record) % 8
    length = len(record) | ((0x80 | padding) << 56 if padding else 0)
    return length.to_bytes(8, "little") + record + bytes(padding)


def _varint(number: int) -> bytes:
    low, rest = number & 0x7F, number >> 7
    return bytes([low | 0x80]) + _varint(rest) if rest else bytes([low])


class FakeEtcd:
    """An in-memory etcd cluster whose state is public.

    With `lost`, the next change takes effect but its response is lost. `unsynced` is the number of promotions
    that will still be refused.
    """

    def __init__(self, *members: Member) -> None:
        self.found = list(members)
        self.down: set[str] = set()
        self.lost = False
        self.unsynced = 0
        self.held = 0
        self.changes: list[str] = []
        self.versions: dict[str, str] = {}
        self.storage_version = "3.7.0"
        self.leader = "cp-1"
        self.values: dict[str, bytes] = {}

    def value_heads(self, prefix: str) -> dict[str, bytes]:
        return {key: value[:100] for key, value in self.read_values(prefix).items()}

    def read_values(self, prefix: str) -> dict[str, bytes]:
        return {key: value for key, value in self.values.items() if key.startswith(prefix)}

    def write_values(self, values: Mapping[str, bytes | None]) -> None:
        changed = self.values | values
        self.values = {key: value for key, value in changed.items() if value is not None}

    def members(self) -> tuple[Member, ...]:
        return tuple(self.found)

    def member_status(self, member: Member) -> MemberStatus:
        if member.name in self.down or not member.name:
            raise EtcdUnavailable(f"{member.label}: connection refused")
        version = self.versions.get(member.name, "3.7.3")
        return MemberStatus(version, self.storage_version, leads=member.name == self.leader)

    def move_leader(self, to: Member) -> None:
        self.changes.append(f"move the leader to {to.label}")
        self.leader = to.name

    def downgrade(self, version: str) -> None:
        self.changes.append(f"downgrade to {version}")
        self.storage_version = f"{version}.0"

    def health_problem(self, member: Member) -> str | None:
        return "connection refused" if member.name in self.down or not member.name else None

    def add_learner(self, peer_url: str) -> None:
        if any(one.learner for one in self.found):
            raise EtcdRefused(f"etcd says: {TOO_MANY}")
        if any(one.name in self.down for one in self.found):
            raise EtcdRefused(f"etcd says: {UNHEALTHY}")
        self._change(f"add {peer_url}")
        self.found.append(Member(str(len(self.changes) + 90), "", (peer_url,), learner=True))
        self._answer()

    def promote(self, member: Member) -> None:
        if self.unsynced:
            self.unsynced -= 1
            raise EtcdRefused(f"etcd says: {LATER}")
        self._change(f"promote {member.label}")
        self.found = [dataclasses.replace(m, learner=False) if m.id == member.id else m for m in self.found]
        self._answer()

    def set_peer_url(self, member: Member, peer_url: str) -> None:
        self._change(f"{member.label} is at {peer_url}")
        self.found = [
            dataclasses.replace(m, peer_urls=(peer_url,)) if m.id == member.id else m for m in self.found
        ]
        self._answer()

    def remove(self, member: Member) -> None:
        self._change(f"remove {member.label}")
        self.found = [m for m in self.found if m.id != member.id]
        self._answer()

    @contextlib.contextmanager
    def exclusively(self) -> Iterator[None]:
        self.held += 1
        try:
            yield
        finally:
            self.held -= 1

    def _change(self, what: str) -> None:
        assert self.held, "a change outside the lock"
        self.changes.append(what)

    def _answer(self) -> None:
        if self.lost:
            self.lost = False
            raise EtcdUnavailable("the answer was lost")
