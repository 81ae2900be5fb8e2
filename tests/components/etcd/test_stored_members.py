"""A member's data is read, damaged or unknown. Only the first kind may be empty."""

from __future__ import annotations

import io
import itertools
import random
from collections.abc import Callable
from unittest import mock

import pytest

from kubeboot.components.etcd import live_member, stored_members
from kubeboot.components.etcd.stored_members import StoredMembers
from kubeboot.kube.clients.api import ApiTimeout
from kubeboot.kube.etcd import etcd_snapshot
from kubeboot.kube.etcd.etcd_api import Member
from kubeboot.kube.etcd.etcd_log import Ids
from kubeboot.kube.etcd.etcd_snapshot import Membership, Unsettled
from tests.fakes.datacentre import torn_reads
from tests.fakes.datacentre.store import Store
from tests.fakes.etcd import log_of
from tests.fakes.host import FakeHost

DATA = "/var/lib/etcd"
DATABASE, LOG = f"{DATA}/member/snap/db", f"{DATA}/member/wal/0-0.wal"
IDS, REMOVED = frozenset("123"), frozenset("9")


def database() -> bytes:
    members = {id: {"name": id, "peerURLs": [f"https://192.0.2.{id}:2380"]} for id in IDS}
    store = Store(1, 7, REMOVED, members, version="3.7")
    store.ensure("v1", "ConfigMap", {"name": "large"}, data={"text": 40_000 * "x"})
    return store.database()


def members_of(ids: frozenset[str] | str) -> tuple[Member, ...]:
    return tuple(Member(id, id, ()) for id in sorted(ids))


class Written(FakeHost):
    """Its member commits `commits()` transactions after each read."""

    commits: Callable[[], int]
    transaction, requests = 2, 0

    def read_part(self, path: str, offset: int, max_bytes: int) -> bytes | None:
        if path != DATABASE:
            return super().read_part(path, offset, max_bytes)
        data = torn_reads.at_transaction(self.files[path].data, self.transaction)
        self.transaction, self.requests = self.transaction + self.commits(), self.requests + 1
        return data[offset : offset + max_bytes]


def machine(commits: Callable[[], int] | None = None) -> FakeHost:
    host = Written() if commits else FakeHost()
    host.commits = commits
    host.write(LOG, log_of(1, 7))
    host.write(DATABASE, database())
    return host


def answer_with(monkeypatch: pytest.MonkeyPatch, ids: Ids) -> None:
    monkeypatch.setattr(live_member, "connect", lambda _: object())
    monkeypatch.setattr(live_member, "ask", lambda *_: live_member.Answer(ids, 50, 40, members_of(IDS)))


def test_a_file_that_changes_is_read_correctly_or_not_at_all() -> None:
    outcomes = set()
    for seed in range(60):
        dice = random.Random(seed)  # noqa: S311
        host = machine(lambda dice=dice: dice.choice((0, 0, 1, 2, 3, 5)))
        try:
            stored = stored_members.read(host, DATA)
        except Unsettled:
            outcomes.add("unknown")
        else:
            assert (stored.known.ids, stored.known.removed, stored.damage) == (IDS, REMOVED, "")
            assert stored.revision == 2
            outcomes.add("read")
        assert host.requests <= 80
    assert outcomes == {"read", "unknown"}


@pytest.mark.parametrize("read", [stored_members.read, stored_members.has_data, stored_members.read_version])
def test_no_reader_takes_a_file_that_keeps_changing_for_empty(read: Callable[..., object]) -> None:
    host = machine(lambda: 3)
    if read is stored_members.has_data:
        host.remove(LOG)
    with pytest.raises(Unsettled):
        read(host, DATA)


@pytest.mark.parametrize(("commits", "knows_removed"), [(0, True), (1, True), (3, False)])
def test_a_running_member_answers_for_its_file(
    commits: int, knows_removed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer_with(monkeypatch, Ids("1", "7"))
    stored = stored_members.read(machine(lambda: commits), DATA)
    known = Membership(50, members_of(IDS), REMOVED if knows_removed else frozenset())
    assert stored == StoredMembers("1", "7", known, 40, is_live=True, knows_removed=knows_removed)


@pytest.mark.parametrize(("is_needed", "timeouts", "asked"), [(False, 9, 1), (True, 2, 3), (True, 9, 3)])
def test_a_slow_member_is_asked_again_only_if_that_is_needed(
    is_needed: bool, timeouts: int, asked: int
) -> None:
    question = mock.Mock(side_effect=[*timeouts * [ApiTimeout("slow")], "answer"])
    answer = live_member.ask(mock.Mock(), question, lambda: is_needed)
    assert (answer, question.call_count) == ("answer" if timeouts < asked else None, asked)


def test_a_member_that_begins_to_write_is_asked_for_its_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = [None, live_member.Answer(Ids("1", "7"), 50, 40, members_of(IDS))]
    answer_with(monkeypatch, Ids("1", "7"))
    monkeypatch.setattr(live_member, "ask", mock.Mock(side_effect=answers))
    host = machine(lambda: 3 * (host.requests > 4))
    stored = stored_members.read(host, DATA)
    assert (stored.known.removed, stored.revision, stored.is_live) == (REMOVED, 40, True)


def test_a_member_with_other_ids_does_not_answer_for_the_file(monkeypatch: pytest.MonkeyPatch) -> None:
    answer_with(monkeypatch, Ids("1", "8"))
    with pytest.raises(Unsettled):
        stored_members.read(machine(lambda: 3), DATA)


DAMAGE: dict[str, Callable[[bytes], bytes | None]] = {
    "missing": lambda _: None,
    "empty": lambda _: b"",
    "halved": lambda data: data[: len(data) // 2],
    "without its last byte": lambda data: data[:-1],
    "zeroed": lambda data: bytes(len(data)),
    "overwritten": lambda data: random.Random(1).randbytes(len(data)),  # noqa: S311
    "overwritten after its first pages": lambda data: data[:8192].ljust(len(data), b"\xff"),
    "with overwritten keys": lambda data: data[: 7 * 4096].ljust(len(data), b"\0"),
}


@pytest.mark.parametrize("kind", DAMAGE)
def test_stable_damage_is_reported(kind: str) -> None:
    host, data = machine(), DAMAGE[kind](database())
    host.remove(DATABASE)
    if data is not None:
        host.write(DATABASE, data)
    stored = stored_members.read(host, DATA)
    assert (stored.id, stored.known) == ("1", Membership()) and DATABASE in stored.damage
    host.remove(LOG)
    assert stored_members.has_data(host, DATA) == bool(data)


@pytest.mark.parametrize("log", [b"", bytes(512), 512 * b"\xff"])
def test_a_damaged_log_is_not_a_missing_one(log: bytes) -> None:
    host = machine()
    host.write(LOG, log)
    stored = stored_members.read(host, DATA)
    assert LOG in stored.damage and stored.known.ids == IDS


@pytest.mark.parametrize("number", range(6))
def test_one_empty_response_is_no_damage(number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    host, calls = machine(), itertools.count()
    read = host.read_part
    monkeypatch.setattr(host, "read_part", lambda *given: b"" if next(calls) == number else read(*given))
    stored = stored_members.read(host, DATA)
    assert (stored.id, stored.known.ids, stored.damage) == ("1", IDS, "")


def test_the_pages_of_a_read_are_limited() -> None:
    data = torn_reads.at_transaction(database(), 2)
    tree = len(data) // 4096 - 2
    page = 6 * 4096  # The bucket of the removed members becomes a large tree.
    data = data[:page] + data[tree * 4096 :][:4096] + data[page + 4096 :]
    data = data[:-4096] + data[4 * 4096 :][:4096]
    with pytest.raises(Unsettled, match="pages"):
        etcd_snapshot.read_membership(io.BytesIO(data), DATABASE)


@pytest.mark.parametrize(
    ("other", "removed"),
    [
        (StoredMembers("2", "7", Membership(1, members_of("12"), REMOVED)), REMOVED),
        (StoredMembers("5", "8", Membership(1, members_of("5"), REMOVED)), frozenset()),
        (StoredMembers("2", "7", Membership(1, members_of("1234"))), None),
        (StoredMembers("4", "7"), None),
    ],
)
def test_removed_members_are_never_guessed(other: StoredMembers, removed: frozenset[str] | None) -> None:
    data = StoredMembers("1", "7", Membership(5, members_of(IDS)), is_live=True, knows_removed=False)
    completed = stored_members.with_removed(data, [data, other])
    assert (completed and completed.known.removed) == removed
