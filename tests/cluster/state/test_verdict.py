"""The verdict, for generated histories of an etcd cluster whose true state the generator knows."""

from __future__ import annotations

import dataclasses
import itertools
import random
import re

import pytest

from kubeboot.base import errors
from kubeboot.cluster.state import advice, current_data, verdict
from kubeboot.cluster.state.history import Repair
from kubeboot.cluster.state.holding import ETCD, Holding, Past, Program
from kubeboot.cluster.state.verdict import Evidence, State, Unread
from kubeboot.components.etcd import member_damage
from kubeboot.components.etcd.member_damage import Damage
from kubeboot.components.etcd.stored_members import StoredMembers
from kubeboot.kube.etcd.etcd_api import Member
from kubeboot.kube.etcd.etcd_snapshot import Membership
from kubeboot.pki import sealed

KEYS = dict.fromkeys(sealed.shared_files(external_etcd=False), b"key")


def member(name: str, id: str) -> Member:
    return Member(id, name, (f"https://{name}:2380",))


def holding(name: str, data: StoredMembers | None, **fields) -> Holding:
    return Holding(name=name, addresses=(name,), past=Past.SERVED, data=data, keys=KEYS, **fields)


class Life:
    """A cluster whose members are added, removed, recovered and restored. A minority misses each change."""

    def __init__(self, seed: int) -> None:
        self.choose, self.clock = random.Random(seed), itertools.count(100)  # noqa: S311
        self.cluster_id, self.known = "1", Membership(1, (member("m-0", "1"),))
        self.machines = {"m-0": holding("m-0", StoredMembers("1", "1", self.known), configured_at="099")}
        for _ in range(self.choose.randint(2, 8)):
            self.choose.choice((self.add, self.add, self.add, self.remove, self.repair))()

    def add(self) -> None:
        name, now = f"m-{len(self.machines)}", str(next(self.clock))
        self._commit((*self.known.members, member(name, now)), self.known.removed)
        self.machines[name] = holding(
            name, StoredMembers(now, self.cluster_id, self.known), configured_at=now
        )

    def remove(self) -> None:
        if len(self.known.members) > 1:
            gone = self.choose.choice(self.known.members)
            self._commit(tuple(m for m in self.known.members if m != gone), self.known.removed | {gone.id})

    def repair(self) -> None:
        """The operator resets what an earlier repair has left, and chooses a member that is up to date."""
        self.machines = {m.name: self.machines[m.name] for m in self.known.members} | {
            name: holding(name, None) for name in self.machines.keys() - self.names
        }
        own = next(m for m in self.known.members if self.machines[m.name].data.known == self.known)
        now, is_restore = str(next(self.clock)), self.choose.random() < 0.5
        if is_restore:
            own, self.cluster_id = member(own.name, now), now
            self.known = Membership(1, (own,))
        else:
            self.known = Membership(
                self.known.entry + 1, (own,), (self.known.removed | self.known.ids) - {own.id}
            )
        data, repair = StoredMembers(own.id, self.cluster_id, self.known), Repair("repair", now, is_restore)
        self.machines[own.name] = holding(own.name, data, repair=repair, configured_at=now)

    def _commit(self, members: tuple[Member, ...], removed: frozenset[str]) -> None:
        before, self.known = self.known.members, Membership(self.known.entry + 10, members, removed)
        staying = [each for each in before if each in members]
        quorum = {self.choose.choice(staying), *self.choose.sample(before, len(before) // 2 + 1)}
        for each in quorum:
            data = StoredMembers(each.id, self.cluster_id, self.known)
            self.machines[each.name] = dataclasses.replace(self.machines[each.name], data=data)

    @property
    def names(self) -> set[str]:
        return {each.name for each in self.known.members}


def test_the_current_members_are_found_whatever_the_others_have_missed() -> None:
    disputes = 0
    for life in map(Life, range(500)):
        machines = life.choose.sample([*life.machines.values()], len(life.machines))
        found = current_data.trace(machines)
        disputes += found is None
        assert found is None or {each.name for each in found.current} == life.names
    assert disputes < 25, "only a history whose repaired machine has left since may be undecided"


def test_a_member_that_has_started_empty_never_drops_another() -> None:
    for life, entry in itertools.product(map(Life, range(200)), (5, 10**6)):
        for name in life.names if len(life.names) > 1 else ():
            own = life.machines[name]
            empty = StoredMembers("1", "1", Membership(entry, (member(name, "1"),)))
            repair = own.repair and dataclasses.replace(own.repair, has_restored_data=False)
            machines = life.machines | {name: dataclasses.replace(own, data=empty, repair=repair)}
            found = current_data.trace([*machines.values()])
            assert found is None or name not in {each.name for each in found.current}


@pytest.mark.parametrize(
    ("states", "state", "doubts"),
    [
        ("data data data", State.STOPPED, ()),
        ("lost data data", State.STOPPED, ()),
        ("unread data data", State.STOPPED, ("m-0",)),
        ("unlisted data data", State.STOPPED, ("m-0",)),
        ("empty data data", State.STOPPED, ()),
        ("data unread lost", State.NO_QUORUM, ()),
        ("lost lost lost", State.LOST, ()),
        ("empty unread lost", State.LOST, ()),
        ("empty empty unread", State.UNREAD, ()),
        ("empty empty empty", State.NEW, ()),
    ],
)
def test_the_way_forward_without_a_quorum(states: str, state: State, doubts: tuple[str, ...]) -> None:
    named = {f"m-{number}": each for number, each in enumerate(states.split())}
    known = Membership(1, tuple(member(name, name) for name in named))
    read = (
        Holding(name=name, addresses=(name,))
        if each == "empty"
        else holding(name, StoredMembers(name, "1", known) if each == "data" else None)
        for name, each in named.items()
        if not each.startswith("un")
    )
    unread = (Unread(name=name, error=errors.Unreachable("off")) for name in named if named[name] == "unread")
    found = verdict.decide(Evidence(tuple(read), tuple(unread)))
    assert (found.state, found.doubts) == (state, doubts)


@pytest.mark.parametrize(("other", "state"), [(Past.EMPTY, State.UNFINISHED), (Past.SERVED, State.RUNNING)])
def test_restored_etcd_machines_are_no_cluster_until_a_control_plane_has_served(
    other: Past, state: State
) -> None:
    data = StoredMembers("1", "1", Membership(1, (member("e-1", "1"),)))
    restore = errors.Occupied("a restore did not finish", reason="KB_RESTORE_UNFINISHED")
    read = (
        holding("e-1", data, role="etcd"),
        Holding(name="cp-1", past=other),
        Holding(name="cp-2", unfinished=restore),
    )
    assert verdict.decide(Evidence(read, has_quorum=True)).state is state


FOUNDED = Membership(50, tuple(member(name, name) for name in ("m-0", "m-1", "m-2")))


def machine(name: str, word: str) -> Holding:
    """`old` has the founded cluster's data, and `newN` that of the repair at time N. `+`: its etcd runs."""
    kind, program = word.rstrip("+"), Program.RUNNING if word.endswith("+") else Program.STARTING
    data, fields = StoredMembers(name, "1", FOUNDED), {"programs": {ETCD: program}, "configured_at": "0"}
    if kind.startswith(("new", "gone")):
        at = kind[-1]
        data = StoredMembers(at, f"1{at}", Membership(1, (member(name, at),)))
        fields |= {"repair": Repair("etcd recover", at, True), "configured_at": at}
    elif kind == "anew":
        data = StoredMembers(name, "1", Membership(5, (member(name, name),)))
    elif kind in ("damaged", "behind"):
        fields["damage"] = Damage(kind, name, is_relative=kind == "behind")
    return holding(name, None if kind == "damaged" or kind.startswith("gone") else data, **fields)


def judge(words: str, *, has_quorum: bool = True) -> verdict.Verdict:
    read = tuple(machine(f"m-{number}", word) for number, word in enumerate(words.split()))
    return verdict.decide(Evidence(read, has_quorum=has_quorum))


@pytest.mark.parametrize(
    ("words", "beginning", "choices"),
    [
        ("old+ old+ new1+", "two clusters serve", {"m-0, m-1": "m-2", "m-2": "m-0 m-1"}),
        ("old+ old+ anew+", "two clusters serve", {"m-0, m-1": "m-2", "m-2": "m-0 m-1"}),
        ("new1+ new2+ old+", "two clusters serve", {"m-0": "m-1 m-2", "m-1": "m-0 m-2"}),
        ("new1+ new2+ new3+", "3 clusters serve", {"m-0": "m-1 m-2", "m-1": "m-0 m-2", "m-2": "m-0 m-1"}),
        ("old+ old+ new1", "the machines hold", {"m-0, m-1": "m-2", "m-2": "m-0 m-1"}),
        ("old damaged anew+", "the machines hold", {"m-0": "m-2", "m-2": "m-0"}),
    ],
)
def test_the_operator_chooses_between_clusters(words: str, beginning: str, choices: dict[str, str]) -> None:
    error = advice.refusal(judge(words))
    assert error.reason == "KB_ETCD_DISPUTED" and error.message.startswith(beginning)
    offered = (each.partition(", run ") for each in error.hint.split("to keep ")[1:])
    found = {kept: " ".join(sorted(re.findall(r"set-aside` on (m-\d)", rest))) for kept, _, rest in offered}
    assert found == choices


@pytest.mark.parametrize(
    ("words", "has_quorum", "state", "replaced", "dropped"),
    [
        ("old+ old new1+", True, State.RUNNING, "", "m-0 m-1"),
        ("old+ old+ gone1", True, State.RUNNING, "m-2", ""),
        ("new1+ gone2 old", True, State.RUNNING, "m-1", "m-2"),
        ("old old gone1", False, State.LOST, "m-2", "m-0 m-1"),
        ("old+ old+ old", True, State.RUNNING, "", ""),
        ("old+ old+ damaged", True, State.RUNNING, "m-2", ""),
        ("old+ old+ behind", True, State.RUNNING, "m-2", ""),
        ("old+ damaged behind", False, State.STOPPED, "m-1", ""),
        ("old+ damaged damaged", False, State.NO_QUORUM, "m-1 m-2", ""),
        ("damaged damaged damaged", False, State.LOST, "m-0 m-1 m-2", ""),
        ("damaged+ damaged+ damaged+", True, State.LOST, "m-0 m-1 m-2", ""),
    ],
)
def test_who_needs_new_data(words: str, has_quorum: bool, state: State, replaced: str, dropped: str) -> None:
    found = judge(words, has_quorum=has_quorum)
    assert (found.state, found.dropped) == (state, {*dropped.split()})
    assert [each.name for each in found.emptied] == replaced.split()


@pytest.mark.parametrize(
    ("line", "is_damage"),
    [
        ("panic: tocommit(51) is out of range [lastIndex(30)]. Was the raft log corrupted, truncated", True),
        ('{"level":"fatal","msg":"failed to open WAL","error":"walpb: crc mismatch"}', True),
        ("panic: failed to recover v3 backend from snapshot", True),
        ("[signal SIGBUS: bus error code=0x2 addr=0x7f pc=0x9]", True),
        ('{"msg":"failed to read WAL, cannot be repaired","error":"no space left on device"}', False),
        ('{"level":"panic","msg":"failed to open database","error":"permission denied"}', False),
        ('{"level":"fatal","error":"listen tcp 10.0.0.11:2380: bind: address already in use"}', False),
        ('{"level":"fatal","error":"tls: private key does not match public key"}', False),
        ("flag provided but not defined: -quota", False),
        ("", False),
    ],
)
def test_only_damaged_data_is_a_reason_for_a_replacement(line: str, is_damage: bool) -> None:
    assert (member_damage.from_log(line, "1") is not None) == is_damage


CRASHED, STARTING = [("1", "panic: tocommit is out of range")], [("2", "starting an etcd server")]
SERVING = [*STARTING, ("3", "ready to serve client requests")]


@pytest.mark.parametrize(
    ("runs", "is_running", "expected"),
    [
        ([], False, []),
        ([CRASHED], False, CRASHED),
        ([STARTING, CRASHED], False, STARTING),
        ([STARTING, CRASHED], True, CRASHED),
        ([SERVING, CRASHED], True, []),
        ([STARTING * 500, CRASHED], True, []),
    ],
)
def test_a_crash_counts_until_the_next_run_serves(runs: list, is_running: bool, expected: list) -> None:
    assert [*member_damage.failed_run(runs, is_running=is_running)] == expected
