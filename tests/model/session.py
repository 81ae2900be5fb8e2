"""Runs a command after its dry run, updates the truth, and applies all checks."""

from __future__ import annotations

import collections
import dataclasses
import enum
import itertools
import random
from collections.abc import Iterable, Iterator

from tests.fakes.datacentre import faults, kubeadm
from tests.fakes.datacentre.centre import KILLED, KillPoint, Result
from tests.model import comparison, facts, hints, invariants, obstacles, output, sites
from tests.model.commands import CONTROL_PLANE, Command, Source, Way
from tests.model.estate import Estate
from tests.model.invocation import Invocation

_CONVERGES = ("up", "adopt", "restore")
_LOGINS = "Secret kube-system/kubeboot-fleet"
"""It changes with the way in which the machines are listed."""


class Outcome(enum.StrEnum):
    SUCCEEDED = enum.auto()
    DECLINED = enum.auto()
    REFUSED = enum.auto()
    FAILED = enum.auto()
    INTERRUPTED = enum.auto()


class Violation(AssertionError):
    """kubeboot broke a rule. Any other exception is a crash of kubeboot or of the model."""


def require_none(violations: Iterable[str]) -> None:
    if found := list(dict.fromkeys(violations)):
        raise Violation("\n".join(found[:5]))


class Session:
    def __init__(self, estate: Estate) -> None:
        self.estate, self.centre = estate, estate.centre
        self.log: list[str] = []
        self.counts: collections.Counter[tuple[str, Outcome]] = collections.Counter()
        self.changes = 0
        self.fault_dice: random.Random | None = None
        """With them, one request of most commands fails temporarily, which must make no difference."""
        self.faults = 0

    def execute(self, command: Command, kill: KillPoint | None = None) -> Result:
        """Run the command. One that finds its work already done counts as successful."""
        self._update_owners_balancer(command)
        in_the_way = obstacles.find(self.estate, command)
        preview, result = self._run(command, kill)
        outcome = self._note(command, result)
        if outcome is Outcome.DECLINED:
            require_none([] if result.code else ["it exited with 0, although it was not confirmed"])
            changes = (
                () if command.name == "up" else invariants.effective_changes(result)
            )  # It does the rest.
            require_none(f"without consent: {each.op} {each.subject}" for each in changes)
        elif outcome is not Outcome.INTERRUPTED and not obstacles.is_already_done(command, result):
            require_none(obstacles.judge(in_the_way, result))
            require_none(hints.bad_advice(self.estate, command, result))
        if outcome is Outcome.SUCCEEDED and not command.begins:
            require_none(hints.omissions(command, preview, result))
            self._complete(command)
        elif outcome not in (Outcome.DECLINED, Outcome.REFUSED):
            command.cluster.begin(command.begins or command)
        self.compare()
        if outcome is Outcome.SUCCEEDED and result.changes:
            self._require_empty_plan(command)
        return dataclasses.replace(result, code=0) if outcome is Outcome.SUCCEEDED else result

    def compare(self) -> None:
        self.centre.wait()
        for cluster in self.estate.clusters:
            require_none(comparison.differences(self.estate, cluster))

    def _update_owners_balancer(self, command: Command) -> None:
        if command.cluster.endpoint == sites.BALANCER:
            machines = command.cluster.members | (command.members or {})
            planes = [name for name, role in machines.items() if role == CONTROL_PLANE]
            kubeadm.balance(self.centre, sites.BALANCER, planes)

    def _run(self, command: Command, kill: KillPoint | None) -> tuple[Result, Result]:
        invocation = Invocation.of(self.centre, command)
        self.log.append(str(invocation))
        renderings = len(self.centre.renderings)
        preview = invocation.preview()
        require_none(f"the dry run changed something: {op} {subject}" for _, op, subject in preview.changes)
        witness = invariants.Witness(self.estate, command)
        self.centre.watch = witness.watch
        with faults.injected(self._choose_fault()) as plan:
            result = invocation.run(kill)
        self.log.extend(f"    a {call} {plan.fault.value}" for call in plan.failed)
        self.faults += len(plan.failed)
        self.centre.watch = None
        self.log.append(f"    exit code {result.code} after {len(result.changes)} changes")
        if result.code == KILLED:
            where, op, subject = result.changes[-1]
            self.log[-1] += f", the last on {getattr(where, 'name', 'the cluster')}: {op} {subject}"
        elif result.code:
            self.log.extend(f"    {line}" for line in output.summary(result))
        require_none(witness.violations(preview, result))
        if len(self.centre.renderings) > renderings and not _may_render(command):
            raise Violation("it needed Cilium's chart, although neither the version nor a value changed")
        return preview, result

    def _choose_fault(self) -> faults.Plan:
        """Fail one request. Early ones are chosen most often, because the guards rest on them.

        Most commands also get torn reads of etcd's file, and some a lagging watch cache.
        """
        if (dice := self.fault_dice) is None:
            return faults.Plan()
        chosen, numbers = dice.randrange(dice.choice((5, 20, 60, 250))), itertools.count()
        return faults.Plan(
            dice.choice(list(faults.Fault)),
            lambda _: next(numbers) == chosen,
            longest_timeout=1.0,
            torn_reads=(0, 2, 6)[chosen % 3],
            lags_from=None if chosen % 4 else float(chosen % 16),
        )

    def _note(self, command: Command, result: Result) -> Outcome:
        has_changed = bool(invariants.effective_changes(result))
        if result.code == KILLED:
            outcome = Outcome.INTERRUPTED
        elif not command.is_confirmed:
            outcome = Outcome.DECLINED
        elif result.code == 0 or obstacles.is_already_done(command, result):
            outcome = Outcome.SUCCEEDED
        else:
            outcome = Outcome.FAILED if has_changed else Outcome.REFUSED
        self.counts[command.name, outcome] += 1
        self.changes += len(result.changes)
        if any(each.op != "mkdir" for each in invariants.effective_changes(result)):
            command.cluster.history.append(command)
        return outcome

    def _complete(self, command: Command) -> None:
        cluster, to_reset = command.cluster, self._machines_to_reset(command)
        require_none(
            f"{name} was not reset" for name in to_reset if not comparison.is_reset(self.centre[name])
        )
        if command.left_out or not command.sources:
            self.centre.run_timers()  # the other machines learn of a new API server only from their timers
        cluster.complete(command)
        cluster.remnants -= set(to_reset)
        for each in _reopened(command):
            cluster.begin(dataclasses.replace(each, members=None, ends=None, obstacles=()))
        cluster.is_converged |= command.name in _CONVERGES
        cluster.is_converged &= not _leaves_work(command)

    def _machines_to_reset(self, command: Command) -> list[str]:
        if command.name in ("up", "down") and command.members is not None:
            return self.estate.running(
                command.cluster.without(*command.members, *command.cluster.owners_etcd)
            )
        return [command.on] if command.name == "reset" else []

    def _require_empty_plan(self, command: Command) -> None:
        """This proves no success, but a second run must have nothing to do."""
        cluster = command.cluster
        is_planned = not command.line.startswith(("access", "token"))
        if not (is_planned and cluster.is_converged and self.estate.is_calm(cluster)):
            return
        has_same_logins = command.name in _CONVERGES and command.way is not Way.ADDRESSES
        source = Source(command.way if has_same_logins else Way.FILE, cluster, cluster.members)
        pending = output.pending(Invocation.of(self.centre, Command("plan", cluster, (source,))).run())
        require_none(
            f"the plan is not empty: {each}" for each in pending if has_same_logins or _LOGINS not in each
        )


def _may_render(command: Command) -> bool:
    cluster, requests = command.cluster, command.requests
    values = (each.fact for each in facts.CILIUM_VALUES)
    may_differ = any(
        len(cluster.wanted[each] | ({requests[each]} if each in requests else set())) > 1 for each in values
    )
    is_creation = not cluster.having(CONTROL_PLANE)
    return command.name in ("up", "init", "addon enable") and (is_creation or may_differ)


def _reopened(command: Command) -> Iterator[Command]:
    """Yield the commands that have to run again after a restore."""
    if not (backup := command.restores):
        return
    yield from (each for each in backup.unfinished if each.sources and obstacles.blocking_reason(each))
    if backup.is_snapshot and backup.wanted[facts.VERSION] != command.cluster.wanted[facts.VERSION]:
        version = max(command.cluster.wanted[facts.VERSION])
        yield dataclasses.replace(Command.up(command.cluster), line=f"upgrade apply {version}")
    if backup.is_snapshot and not backup.nodes.issuperset(command.cluster.nodes):
        yield Command.up(command.cluster)


def _leaves_work(command: Command) -> bool:
    """Return whether the command, by design, leaves something for the next `up`."""
    is_local_change = not command.sources and (
        command.members is not None or command.name in obstacles.REPAIRS
    )
    is_partial = command.left_out or command.cluster.behind or command.cluster.stale_nodes
    return bool(is_local_change or is_partial or command.line.startswith(("addon", "adopt --undo")))
