"""The operator's habits: how commands name their cluster, and how they are declined, killed and repeated."""

from __future__ import annotations

import contextlib
import dataclasses
import random
from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar

from kubeboot.cli.effects import EFFECTS, Effect
from tests.fakes.datacentre.centre import KILLED, Disruptions, KillPoint, Result
from tests.model import hints, obstacles, output
from tests.model.commands import CONTROL_PLANE, Command, Consent, Inventory, Source, Way, name_of
from tests.model.estate import Estate
from tests.model.invocation import OPTIONS
from tests.model.session import Session
from tests.model.truth import Cluster

T = TypeVar("T")
_LENGTHS = {
    "down": 300, "restore": 400, "adopt": 250, "init": 330, "join": 200, "reset": 150, "etcd init": 150,
    "etcd join": 150, "up": 120, "upgrade apply": 150, "upgrade abort": 100, "certs rotate-ca": 100,
    "access issue": 4, "access revoke": 2, "token create": 2, "token delete": 1, "verify": 12,
}  # fmt: skip
"""Roughly how many changes a command makes, so that it is killed in any phase."""
_ASKS = ("down", "reset", *obstacles.REPAIRS)
_WITHOUT_CLUSTER = ("down", "reset", "restore", "adopt", "init", "etcd init")
"""While one of these is unfinished, there is no cluster on which to do something else."""


@dataclasses.dataclass(frozen=True)
class Rule:
    """A task of the operator, which runs one or more commands for a cluster."""

    run: Callable[[Operator, Cluster], object]
    commands: tuple[str, ...]
    when: Callable[[Cluster], object]
    weight: int
    anytime: bool
    """It is also tried during an outage or an unfinished change."""


class GivenUp(Exception):
    """A command was rightly refused, so the rest of its rule makes no sense."""


class Operator(Session):
    def __init__(self, estate: Estate, dice: random.Random, rules: Sequence[Rule]) -> None:
        super().__init__(estate)
        self.dice, self.rules = dice, rules
        self.bad_luck, self.sloppiness = self.pick((0.1, 0.2, 0.6)), self.pick((0.1, 0.3, 0.6))
        self._is_distracted = False
        self._advice: list[str] = []

    # --- choices ---

    def pick(self, options: Iterable[T]) -> T:
        if not (listed := list(options)):
            raise GivenUp
        return self.dice.choice(listed)

    def chance(self, probability: float) -> bool:
        return self.dice.random() < probability

    def apply(self, rules: Iterable[Rule], cluster: Cluster) -> None:
        """Apply one of the rules that suit the cluster."""
        with contextlib.suppress(GivenUp):
            rule = self.pick(each for each in rules if each.when(cluster) for _ in range(each.weight))
            self.log.append(f"# {rule.run.__name__}")
            rule.run(self, cluster)

    def kill_point(self, command: Command) -> KillPoint:
        if self.chance(0.3):
            return Disruptions(self.dice.randint(1, self.pick((2, 8))))
        return self.dice.randint(1, _LENGTHS.get(command.name, 25))

    # --- naming a cluster ---

    def sources(self, line: str, cluster: Cluster, machines: Inventory) -> tuple[Source, ...]:
        """Name the cluster in any way that the command has, sometimes beside a forgotten variable."""
        meant = Source(self.pick(self.ways(line, cluster, machines)), cluster, machines)
        if self.chance(self.sloppiness) and (others := self.other_sources(line, cluster)):
            return meant, dataclasses.replace(self.pick(others), is_variable=True)
        return (dataclasses.replace(meant, is_variable=self.chance(0.2)),)

    def ways(self, line: str, cluster: Cluster, machines: Inventory) -> list[Way]:
        ways = [Way.FILE, Way.ANSIBLE, *([Way.SAVED] if cluster.saved_file else [])]
        if machines == cluster.members and self.estate.is_calm(cluster) and cluster.is_managed:
            ways += [] if line.startswith(("adopt", "restore")) or cluster.stale_nodes else 2 * [Way.FROM]
            ways += [Way.KUBECONFIG] if line.startswith(("access", "token", "addon")) else []
        return ways

    def other_sources(self, line: str, cluster: Cluster) -> list[Source]:
        others = (each for each in self.estate.clusters if each is not cluster and self.estate.is_calm(each))
        return [
            Source(way, each, each.members) for each in others for way in self.ways(line, each, each.members)
        ]

    def inventory(self, cluster: Cluster) -> Inventory:
        """Return the operator's list of machines, which may lack a member that joined by itself."""
        unlisted = sorted(cluster.unlisted - {*cluster.etcd_members, *cluster.having(CONTROL_PLANE)})
        if unlisted and not cluster.unfinished and self.chance(0.4):
            return cluster.without(self.pick(unlisted))
        return cluster.intended

    def wrong_inventory(self, cluster: Cluster) -> Inventory:
        """Return an outdated inventory, or one with a stranger. Its first control plane is in the cluster."""
        planes = cluster.having(CONTROL_PLANE)
        outdated = [each for each in cluster.former_inventories if next(iter(each), "") in planes]
        if outdated and self.chance(0.75):
            return self.pick(outdated)
        return cluster.members | dict([self.pick(self.estate.strangers(cluster).items())])

    # --- typing commands ---

    def remote(self, line: str, cluster: Cluster, machines: Inventory | None = None, **more: Any) -> Command:
        return Command(
            line, cluster, self.sources(line, cluster, machines or self.inventory(cluster)), **more
        )

    def fleet(self, line: str, cluster: Cluster, machines: Inventory | None = None, **more: Any) -> Result:
        """Run a command on the workstation."""
        return self.type(self.remote(line, cluster, machines, **more))

    def local(self, line: str, cluster: Cluster, among: Iterable[str] | None = None, **more: Any) -> Result:
        """Run a command on one of these machines, by default a control plane."""
        planes = (name for name in cluster.having(CONTROL_PLANE) if name not in cluster.in_transit)
        on = self.pick(self.estate.running(planes if among is None else among))
        return self.type(Command(line, cluster, on=on, **more))

    def anywhere(self, line: str, cluster: Cluster, **more: Any) -> Result:
        return (self.local if self.chance(0.3) else self.fleet)(line, cluster, **more)

    def up(self, cluster: Cluster, machines: Inventory | None = None, **more: Any) -> Result:
        """Run `up`, which adds the listed machines, and removes those that are no longer listed."""
        machines = machines or self.inventory(cluster)
        kept = {name: role for name, role in cluster.intended.items() if name in cluster.unlisted}
        foreign = self.estate.foreign(cluster)
        members = {name: role for name, role in (machines | kept).items() if name not in foreign}
        return self.fleet("up", cluster, machines, members=members, **more)

    def type(self, command: Command) -> Result:
        """Get a command done in spite of accidents. Raise GivenUp if it is refused for a good reason."""
        if self._is_distracted or EFFECTS[command.name] is not Effect.CLUSTER:
            result = self.execute(command)
        else:
            self._name_two_clusters(command)
            command = self._hesitate(command)
            risk = 0.7 if command.name in obstacles.REPAIRS else self.bad_luck
            result = self.execute(command, self.kill_point(command) if self.chance(risk) else None)
        if result.code == KILLED:
            self._advice = []
            if command.name not in _WITHOUT_CLUSTER and command.cluster.members and self.chance(0.7):
                self.meanwhile(command.cluster)
            result = self.repeat(command)
        elif len(command.sources) > 1 and "unset" in output.complaints(result):
            return self.type(dataclasses.replace(command, sources=command.sources[:1]))
        if result.code:
            self._advice = hints.advised(output.complaints(result))
            raise GivenUp
        return result

    def _name_two_clusters(self, command: Command) -> None:
        if not (command.sources and command.cluster.members and self.chance(self.sloppiness / 2)):
            return
        meant = dataclasses.replace(command.sources[0], is_variable=False)
        others = self.other_sources(command.line, command.cluster)
        if others := [each for each in others if OPTIONS[each.way] != OPTIONS[meant.way]]:
            self.execute(dataclasses.replace(command, sources=(meant, self.pick(others))))

    def _hesitate(self, command: Command) -> Command:
        """If the command asks a question, sometimes decline it first. Return the confirmed command."""
        members = command.cluster.members
        if "--delete-volumes" in command.line:  # it asks only at a terminal
            self.execute(dataclasses.replace(command, consent=Consent.NO))
        removes = command.name == "up" and command.members.items() < members.items()
        if (
            not (removes or command.name in _ASKS)
            or not self.estate.is_calm(command.cluster)
            or self.chance(0.5)
        ):
            return command
        consent = self.pick((Consent.NO, Consent.ABSENT))
        self.execute(dataclasses.replace(command, consent=consent, members=members))
        return dataclasses.replace(command, consent=Consent.YES if consent is Consent.NO else Consent.OPTION)

    # --- trouble ---

    def meanwhile(self, cluster: Cluster) -> None:
        """Try other tasks, although the cluster is in trouble."""
        self._is_distracted = True
        for _ in range(self.pick((1, 2))):
            self.apply((each for each in self.rules if each.anytime), cluster)
        self._is_distracted = False

    def repeat(self, command: Command) -> Result:
        """Run a killed command again, in the words of a refusal if one has advised it."""
        advised = (line for line in self._advice if name_of(line) == command.name and "--undo" not in line)
        line = command.line if command.begins or command.ends else next(advised, command.line)
        # --from needs an API server, which the killed command may have stopped.
        sources = tuple(
            dataclasses.replace(each, way=Way.FILE) if each.way is Way.FROM else each
            for each in command.sources[:1]
        )
        return self.execute(
            dataclasses.replace(command, line=line, sources=sources, ends=command.ends or command)
        )

    def finish(self, cluster: Cluster) -> None:
        """Complete the unfinished commands, this time with the right inventory."""
        for command in sorted(cluster.unfinished, key=lambda each: not obstacles.blocking_reason(each)):
            if command in cluster.unfinished:
                sources = (Source(Way.FILE, cluster, cluster.intended),) if command.sources else ()
                self.execute(dataclasses.replace(command, sources=sources, ends=command, obstacles=()))

    def switch_off(self, names: Iterable[str]) -> None:
        for name in self.estate.running(names):
            self.log.append(f"{name} loses power")
            self.centre[name].power_off()
        self.centre.wait()

    def reinstall(self, names: Iterable[str]) -> None:
        for name in names:
            self.log.append(f"{self.estate.install(name)} is reinstalled")
        self.centre.wait()
