"""What the operator has asked for. Nothing here is learned from kubeboot's output or records."""

from __future__ import annotations

import dataclasses
from dataclasses import field
from typing import NamedTuple

from tests.model import facts
from tests.model.commands import CONTROL_PLANE, ETCD, WORKER, Command, Inventory, Way
from tests.model.facts import Fact, Home


class Wanted(dict[Fact, frozenset[object]]):
    """The values that each fact may have. There are several only while its change is unfinished."""

    def __missing__(self, fact: Fact) -> frozenset[object]:
        return fact.initially


class Leftover(NamedTuple):
    """A former value that a machine may keep until an `up` includes it."""

    machine: str
    fact: Fact
    value: object


@dataclasses.dataclass(frozen=True)
class Backup:
    """A backup or a snapshot, and the truth at its time."""

    file: str
    wanted: Wanted
    nodes: frozenset[str]
    unfinished: tuple[Command, ...]
    age: int
    """The length of the cluster's history."""

    @property
    def is_snapshot(self) -> bool:
        return self.file.endswith(".db")


@dataclasses.dataclass(eq=False, repr=False)
class Cluster:
    label: str
    """Unique, unlike the name. It is also the directory of the saved files."""
    name: str = "kubernetes"
    members: Inventory = field(default_factory=dict)
    wanted: Wanted = field(
        default_factory=lambda: Wanted({each.fact: each.fact.initially for each in facts.SETTINGS})
    )
    unfinished: list[Command] = field(default_factory=list)
    behind: set[Leftover] = field(default_factory=set)
    unlisted: set[str] = field(default_factory=set)
    """The members that no inventory of `up` has listed, so that `up` may not remove them."""
    remnants: set[str] = field(default_factory=set)
    """The former members that have not been reset."""
    stale_nodes: set[str] = field(default_factory=set)
    """The former members whose Node nobody has removed yet."""
    owners_etcd: frozenset[str] = frozenset()
    """The members that their owner runs without kubeboot."""
    former_inventories: list[Inventory] = field(default_factory=list)
    backups: list[Backup] = field(default_factory=list)
    history: list[Command] = field(default_factory=list)
    """The commands that have changed something."""
    saved_file: str = ""
    """The operator's copy of the Cluster file that `up` saved."""
    is_successor: bool = False
    """It is created with the saved file of a cluster that `down` has removed."""
    endpoint: str = ""
    """The machine or virtual IP that the operator chose as the endpoint."""
    has_user_data: bool = False
    has_cilium: bool = False
    by_kubeadm: bool = False
    is_managed: bool = True
    is_converged: bool = True
    """No command has left work for `up`."""

    # --- members ---

    def having(self, *roles: str) -> list[str]:
        return [name for name, role in self.members.items() if role in roles]

    def without(self, *names: str) -> Inventory:
        return {name: role for name, role in self.members.items() if name not in names}

    @property
    def nodes(self) -> list[str]:
        return self.having(CONTROL_PLANE, WORKER)

    @property
    def etcd_members(self) -> list[str]:
        return self.having(ETCD) or self.having(CONTROL_PLANE)

    @property
    def intended(self) -> Inventory:
        """The members once all commands are finished."""
        return next((each.members for each in reversed(self.unfinished) if each.members), self.members)

    @property
    def in_transit(self) -> set[str]:
        """The machines that have begun to join or to leave."""
        changes = (each.members for each in self.unfinished if each.members is not None)
        return {name for members in changes for name, _ in members.items() ^ self.members.items()}

    @property
    def machines(self) -> set[str]:
        return {*self.members, *self.in_transit, *self.remnants}

    def write_off(self, *names: str) -> None:
        """Give up members without telling the cluster."""
        self.stale_nodes |= set(names)
        self.remnants |= set(names)
        self.members, self.is_converged = self.without(*names), False

    # --- the effects of commands ---

    def record(self, file: str) -> Backup:
        nodes = frozenset({*self.nodes, *self.in_transit, *self.stale_nodes})
        admitted = {
            facts.blocked(name): frozenset({False}) for name in self.nodes if name not in self.in_transit
        }
        return Backup(file, Wanted(self.wanted | admitted), nodes, tuple(self.unfinished), len(self.history))

    def since(self, backup: Backup) -> list[Command]:
        return self.history[backup.age :]

    def undone_by(self, command: Command) -> list[Fact]:
        """Return the protections that are in force, and that the command's backup lacks."""
        return [
            fact
            for fact, values in (self.effects(command) if command.restores else {}).items()
            if fact.protection
            and self.wanted[fact] == {fact.protection.value}
            and fact.protection.value not in values
        ]

    def protections_in(self, line: str) -> dict[Fact, bool]:
        """Return what a command line asks for if it withdraws everything that it names."""
        named = (fact for fact in self.wanted if fact.protection and fact.protection.keyword in line)
        return {fact: fact.protection.value for fact in named}

    def effects(self, command: Command) -> Wanted:
        """Return the facts that the command decides."""
        effects = Wanted({fact: frozenset({value}) for fact, value in command.requests.items()})
        if backup := command.restores:
            for fact in self.wanted | backup.wanted:
                if not (backup.is_snapshot and fact.home is Home.FILES):
                    effects.setdefault(fact, self._restored(fact, backup))
        for name in sorted(self.stale_nodes) if command.name == "up" else ():
            effects[facts.blocked(name)] = self.wanted[facts.blocked(name)] | {True}
        if command.members:
            for name in sorted(command.members.keys() - self.members.keys()):
                effects[facts.blocked(name)] = facts.blocked(name).initially
            for name in (
                set(self.nodes) - command.members.keys() if command.name in ("up", "node remove") else ()
            ):
                effects[facts.blocked(name)] = frozenset({True})
        return effects

    def _restored(self, fact: Fact, backup: Backup) -> frozenset[object]:
        """A snapshot keeps access withdrawn. A backup has no newer data, and loses only its tokens."""
        if fact.home is not Home.DATA or not (protection := fact.protection):
            return backup.wanted[fact]
        closed = frozenset[object]({protection.value})
        if not backup.is_snapshot:
            return closed if "bootstrap-token-" in fact.name else backup.wanted[fact]
        if self.wanted[fact] == closed and not self.unfinished:
            return closed
        return backup.wanted[fact] | (self.wanted[fact] & closed)

    def begin(self, command: Command) -> None:
        """Until the command is finished, the old and the new state are both right."""
        for fact, values in self.effects(command).items():
            self.wanted[fact] |= values
        if command not in self.unfinished and command.ends not in self.unfinished:
            self.unfinished.append(command)

    def complete(self, command: Command) -> None:
        self.unfinished = [each for each in self.unfinished if each not in (command, command.ends)]
        if command.name == "up":
            self.behind = {each for each in self.behind if each.machine not in command.listed}
        self.behind |= self.left_behind_by(command)
        self.wanted |= self.effects(command)
        if command.restores:
            self.stale_nodes |= command.restores.nodes
        if command.members is not None:
            self._change_members(command, command.members)
        self.stale_nodes -= self.members.keys()

    def left_behind_by(self, command: Command) -> set[Leftover]:
        return {
            Leftover(name, fact, value)
            for fact, values in self.effects(command).items()
            for value in self.wanted[fact] - values
            for name in self._may_keep(command, fact)
        }

    def _may_keep(self, command: Command, fact: Fact) -> list[str]:
        """Return the machines on which a successful command need not have changed the fact."""
        if command.restores and fact.home is Home.SETTINGS:
            return [] if fact.is_unanimous and not command.restores.is_snapshot else list(self.members)
        return [] if fact.is_unanimous or fact.home is Home.DATA else command.left_out

    def _change_members(self, command: Command, members: Inventory) -> None:
        self.unlisted = (self.unlisted | members.keys() - self.members.keys()) & members.keys()
        if command.sources and command.way is not Way.FROM:
            self.unlisted -= command.listed.keys()
        elif command.sources and self.unlisted == members.keys():  # the first --from lists the Nodes
            self.unlisted -= set(self.nodes)
        self.remnants = (self.remnants | self.members.keys()) - members.keys()
        if command.name in ("reset", "etcd recover", "etcd snapshot restore"):
            self.stale_nodes |= self.members.keys() - members.keys()
        elif command.name == "up" and command.is_confirmed and not self.unfinished:
            self.stale_nodes = set()
        if members != self.members:
            self.former_inventories.append(self.members)
        if not members:
            self.unfinished = []
        self.members = members
