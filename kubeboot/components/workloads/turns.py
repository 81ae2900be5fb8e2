"""Lets the machines of one batch take turns: each eviction and each reboot needs a free share."""

from __future__ import annotations

import contextlib
import enum
import itertools
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from kubeboot.base import timeouts
from kubeboot.components.workloads import batches, replicas, returns
from kubeboot.components.workloads.batches import Load
from kubeboot.components.workloads.health import DOUBTFUL, STEADY
from kubeboot.components.workloads.ledger import Ledger
from kubeboot.components.workloads.replicas import Replica, Workload
from kubeboot.components.workloads.shares import Obstacle, Standing
from kubeboot.components.workloads.wait import Wait
from kubeboot.config import versions

_VERDICT = 10.0
"""Seconds for which a pod must stay unschedulable, because the scheduler may be making room for it."""


class _State(enum.Enum):
    IDLE = enum.auto()
    WORKING = enum.auto()
    WAITING = enum.auto()
    ASIDE = enum.auto()


class Batch:
    """The Nodes that are disrupted together. Their waits expire only while none of them makes progress.

    `leaves`: the Nodes are being removed. `resumed` are those at which an earlier run has stopped. Any of
    them that are not among `nodes` come later.
    """

    def __init__(
        self,
        ledger: Ledger,
        tell: Callable[[str], None],
        nodes: Sequence[str],
        resumed: Collection[str] = (),
        *,
        leaves: bool = False,
    ) -> None:
        self.ledger, self.wait, self.leaves = ledger, Wait(ledger, tell), leaves
        self.turns = {node: Turn(self, node, is_resumed=node in resumed) for node in nodes}
        self._postponed = [Turn(self, node, is_resumed=True) for node in resumed if node not in self.turns]
        self.workloads: dict[Workload, None] = {}
        """Those that have had a serving pod on these Nodes."""

    def find_conflicts(self, drained: Collection[str]) -> list[Standing]:
        """Return the workloads because of which the work cannot begin. Call it while the view is read."""
        loads = {node: Load.of(self.ledger, node, is_drained=node in drained) for node in self.turns}
        found = [
            each
            for each in batches.find_conflicts(self.ledger, [*loads.values()], self._count_held)
            if not self._is_left_to_drains(each, loads)
        ]
        for node, load in loads.items():
            found += self.turns[node].find_unreturning(load.moving, together=False)
            staying = [pod for pod in load.evicted if pod not in load.moving]
            found += self.turns[node].find_unreturning(staying, together=True)
        in_place = [] if self.leaves else [pod for load in loads.values() for pod in load.in_place]
        tied = find_tied(self.ledger, in_place, (*self.turns.values(), *self._postponed))
        found += batches.find_closed_budgets(self.ledger, in_place, tied)
        first = {each.workload: each for each in reversed(found)}
        return [
            first[each]
            for each in dict.fromkeys(each.workload for each in found)
            if not (self.leaves and each.is_daemon_set)
        ]

    def _count_held(self, standing: Standing) -> int:
        """Return how many missing replicas only the return of the batch's Nodes can restore."""
        own = sum(each.count_own(standing) for each in self.turns.values())
        return own + sum(len(each.find_tied(standing)) for each in self._postponed)

    def _is_left_to_drains(self, standing: Standing, loads: Mapping[str, Load]) -> bool:
        """The cordons of an interrupted batch may withhold the room. Each eviction is still checked."""
        own = [(self.turns[node], load) for node, load in loads.items() if load.counts[standing.workload]]
        is_moving = all(turn.is_resumed and not load.staying[standing.workload] for turn, load in own)
        return is_moving and standing.lacks_room

    def find_serving(self, workloads: Collection[Workload]) -> Collection[Workload]:
        """Return those of these workloads that the work would disrupt. Call it while the view is read."""
        pods = (pod for node in self.turns for pod in self.ledger.view.on(node) if pod.workload in workloads)
        found = replicas.by_workload(self.ledger.serving(pods))
        return [each for each in found if not (self.leaves and each.is_daemon_set)]

    def begin(self) -> Sequence[Replica]:
        """Expect the serving pods again, and return those that will have no place. The view is being read."""
        pods = [pod for turn in self.turns.values() for pod in turn.note_pods()]
        return [pod for pod in pods if self.is_homeless(pod)]

    def is_homeless(self, pod: Replica) -> bool:
        places = self.ledger.view.places
        if pod.stays:
            return False
        return not places.survives_removal(pod) if self.leaves else bool(places.why_homeless(pod))

    def end(self) -> None:
        """Note that the work on all Nodes has ended."""
        for turn in self.turns.values():
            turn.end()


class Turn:
    """One Node's part in a batch.

    Pods that can move leave first, as their shares allow. The others stay until the end, because the
    replacements may depend on them, and then go together.
    """

    def __init__(self, batch: Batch, node: str, *, is_resumed: bool) -> None:
        self._batch, self._ledger, self.node, self.is_resumed = batch, batch.ledger, node, is_resumed
        self.view = batch.ledger.view
        self._state = _State.IDLE
        self._blocked: Sequence[Standing] = ()
        self._evicted, self._evicted_together = Counter[Workload](), Counter[Workload]()
        self._together: set[str] = set()
        self._refused: set[str] = set()
        self._doubts: dict[str, tuple[Replica, float]] = {}
        """The pods whose kubelet restarts, and for how long their reports are doubted afterwards."""

    @contextlib.contextmanager
    def working(self) -> Iterator[None]:
        """Declare that the block works on the machine."""
        self._state = _State.WORKING
        try:
            yield
        finally:
            self.end()

    def end(self) -> None:
        with self.view.last():
            for pod, seconds in self._doubts.values():
                self._ledger.doubt(pod, seconds)
            self._state, self._doubts = _State.IDLE, {}

    def note_pods(self, *, reboots: bool = False) -> Sequence[Replica]:
        """Expect the Node's serving pods again, and return them."""
        pods = self._ledger.serving(self.view.on(self.node))
        pods = [pod for pod in pods if not (self._batch.leaves and pod.workload.is_daemon_set)]
        self._ledger.expect(pods)
        self._batch.workloads |= dict.fromkeys(pod.workload for pod in pods)
        for pod in pods:
            is_reset = pod.is_probed and versions.resets_readiness(self.view.nodes[self.node].version)
            self._doubts[pod.uid] = pod, DOUBTFUL if reboots or is_reset else STEADY
        return pods

    def stop_pods(self, *, reboots: bool) -> None:
        """Wait until the pods that are still on the Node may go down, and count them as missing."""

        def take() -> Sequence[Standing]:
            pods = self._ledger.serving(self.view.on(self.node))
            tied = find_tied(self._ledger, pods, [self])
            blocked = self._find_blocked(pods) or batches.find_closed_budgets(self._ledger, pods, tied)
            self._hold(blocked)
            for pod in () if blocked else self.note_pods(reboots=reboots):
                self._ledger.doubt(pod, reboots=reboots)
            return blocked

        self._batch.wait.until(take)

    # For the drain.

    def evictable(self) -> Sequence[Replica]:
        """Return the pods that a drain would have evicted at the view's last update."""
        with self.view.last():
            return [pod for pod in self.view.on(self.node) if not pod.stays]

    def choose(self, offered: Sequence[Replica]) -> Sequence[Replica]:
        """Return the pods that may be evicted now. Report the result of each with `note_eviction`.

        Call it while the current view is read. Raise NotRecovered if the batch has waited too long.
        """
        self._ledger.update()
        for pod in offered:  # An earlier request may have failed.
            self._ledger.give_back(pod)
        serving = self._ledger.serving(offered)
        self._ledger.expect(serving)
        self._batch.workloads |= dict.fromkeys(pod.workload for pod in serving)
        moving = [pod for pod in serving if self._can_move(pod)]
        chosen, blocked = self._choose_moving(moving)
        if all(pod.uid in self._refused for pod in moving):  # Their operator may be waiting for the others.
            uids = {pod.uid for pod in moving}
            staying = [pod for pod in serving if pod.uid not in uids]
            conflicts = (
                self._find_blocked(staying)
                or self.find_unreturning(staying, together=True)
                or self._find_closed_budgets(staying)
                or self._find_held_members([pod for pod in offered if pod.is_ready and pod not in serving])
            )
            blocked += conflicts
            chosen += [] if conflicts else [pod for pod in offered if pod.uid not in uids]
            for pod in () if conflicts else staying:
                self._together.add(pod.uid)
                self._ledger.take(pod)
        self._hold(blocked)
        if blocked and not chosen:
            if self._batch.wait.has_expired:
                raise self._batch.wait.error(blocked)
            self._batch.wait.report(blocked)
        return sorted(chosen, key=lambda pod: -(pod.ordinal or 0))  # Earlier members are needed for longer.

    def note_eviction(self, pod: Replica, *, is_accepted: bool) -> None:
        with self.view.last():
            if not is_accepted:
                self._refused.add(pod.uid)
                self._ledger.give_back(pod)
                return
            self._batch.wait.restart()
            self._evicted[pod.workload] += 1
            self._evicted_together[pod.workload] += pod.uid in self._together
            if pod.uid in self._together and self._batch.is_homeless(pod):
                self._ledger.write_off(pod)

    def held_by_budgets(self, seconds: float) -> Sequence[Standing]:
        """Return the workloads whose budgets have been closed for this long by the drain's own evictions."""
        blocked = self._blocked if self._batch.wait.seconds > seconds else ()
        closed = (each for each in blocked if each.budget and each.budget.is_closed)
        return [each for each in closed if self._evicted[each.workload] and not each.lacks_room]

    @property
    def must_step_aside(self) -> bool:
        """Whether the batch waits for room that its own cordons withhold. Only its first drain goes on."""
        active = self._active()
        is_stuck = all(each._state is _State.WAITING for each in active) and self._has_waited_for_verdict()
        lacks_room = any(standing.lacks_room for each in active for standing in each._blocked)
        return is_stuck and lacks_room and self in active[1:]

    def step_aside(self) -> None:
        """Wait until the work on the other Nodes has ended."""
        with self.view.last():
            self._state, blocked = _State.ASIDE, self._blocked
            self._batch.wait.restart()

        def resume() -> Sequence[Standing]:
            if any(each._state is _State.WORKING for each in self._active()):
                self._batch.wait.restart()
            if self._active():
                return blocked
            self._state = _State.WORKING
            return ()

        self._batch.wait.until(resume, is_quiet=True)

    def count_own(self, standing: Standing) -> int:
        """Return how many missing replicas cannot be ready before the work on this Node has ended."""
        return max(self._evicted_together[standing.workload], len(self.find_tied(standing)))

    def find_tied(self, standing: Standing) -> Sequence[Replica]:
        """Return the pods of these replicas."""
        nodes = self.view.nodes
        suspects = standing.unready if self.is_resumed else [pod for pod in standing.starting if not pod.node]
        if not suspects or self.node not in nodes:
            return ()
        restored = self.view.places_among({**nodes, self.node: nodes[self.node].back_in_service()}.values())
        is_postponed = self.node not in self._batch.turns

        def is_tied(pod: Replica) -> bool:
            if not pod.node:
                return not self.view.places.can_move(pod) and restored.can_move(pod)
            if is_postponed:  # On a Node that works, a pod starts without the run's help.
                return pod.node == self.node and pod in standing.cut_off
            return not pod.is_terminating and (pod.node == self.node or restored.shares_volume(pod))

        return [pod for pod in suspects if is_tied(pod)]

    def find_unreturning(self, pods: Sequence[Replica], *, together: bool) -> list[Standing]:
        """Return the workloads whose controllers could not bring back one of these pods."""
        groups, found = replicas.by_workload(pods), []
        for standing in self._ledger.standings(groups):
            group = groups[standing.workload]
            parts = [group] if together else [[pod] for pod in group]
            if obstacle := next(filter(None, (self._find_obstacle(standing, each) for each in parts)), None):
                found.append(standing.held_by(obstacle))
        return found

    def _find_obstacle(self, standing: Standing, going: Sequence[Replica]) -> Obstacle | None:
        """A Node that leaves restores nothing, which does not matter to pods that have no other place."""
        if not (standing.unready or standing.controller.refusal or standing.controller.members):
            return None
        needs_room = self._batch.leaves and not all(map(self._batch.is_homeless, going))
        tied = () if needs_room else self._tied_elsewhere(standing)
        return returns.find_obstacle(standing, going, tied, needs_room=needs_room)

    def _find_held_members(self, pods: Sequence[Replica]) -> list[Standing]:
        """A ready pod that has lately crashed, or whose Node is silent, has no share, but may still serve."""
        groups, going = replicas.by_workload(pods), {pod.name for pod in pods}
        found = (
            (standing, obstacle)
            for standing in self._ledger.standings(groups)
            for pod in groups[standing.workload]
            for obstacle in returns.of_stateful_set(standing, pod, going, self._tied_elsewhere(standing))
        )
        return [standing.held_by(obstacle) for standing, obstacle in itertools.islice(found, 1)]

    def _tied_elsewhere(self, standing: Standing) -> Collection[str]:
        return [pod.name for pod in self.find_tied(standing) if pod.node != self.node]

    def _find_closed_budgets(self, pods: Sequence[Replica]) -> list[Standing]:
        """Return the workloads whose budgets would let these pods be evicted only by mistake."""
        ledger, going = self._ledger, {pod.uid for pod in pods}
        found = ((cover.against_eviction(going, ledger.taken), pod) for cover, pod in ledger.covers(pods))
        return [s.held_by(why) for why, pod in found if why for s in ledger.standings([pod.workload])]

    def _can_move(self, pod: Replica) -> bool:
        away = {each.node for each in self._active()}
        return pod.is_owned and pod.uid not in self._together and self.view.places.can_move(pod, away)

    def _choose_moving(self, pods: Sequence[Replica]) -> tuple[list[Replica], list[Standing]]:
        chosen: list[Replica] = []
        blocked: list[Standing] = []
        groups = replicas.by_workload(pods)
        for standing in self._ledger.standings(groups):
            group, ready = groups[standing.workload], {pod.uid for pod in standing.ready}
            order = sorted(
                (pod for pod in group if pod.uid in ready), key=lambda pod: pod.uid in self._refused
            )
            candidates, most = (group, len(group)) if self._has_no_room(standing) else (order, standing.spare)
            free, held = self._take_returning(standing, candidates, most)
            chosen += free
            blocked += [] if free else [held]
        return chosen, blocked

    def _take_returning(
        self, standing: Standing, pods: Sequence[Replica], most: int
    ) -> tuple[list[Replica], Standing]:
        """Take at most this many of the pods. Return them, and the standing with any other's obstacle."""
        free: list[Replica] = []
        held = standing
        for pod in pods:
            if len(free) == most:
                break
            if obstacle := self._find_obstacle(standing, [*free, pod]):
                held = standing.held_by(obstacle)
            elif closed := self._find_closed_budgets([pod]):
                held = closed[0]
            else:
                free.append(pod)
                self._ledger.take(pod)
        return free, held

    def _has_no_room(self, standing: Standing) -> bool:
        """Return whether a Deployment's replacements fit nowhere else, and it serves from another Node."""
        others = (each for each in self._batch.turns.values() if each is not self)
        is_own = self._evicted[standing.workload] or not any(
            each._evicted[standing.workload] for each in others
        )
        return (
            standing.workload.kind == "Deployment"
            and standing.lacks_room
            and not (standing.budget and standing.budget.is_closed)
            and any(pod.node != self.node for pod in standing.ready)
            and bool(is_own)
            and self._active() == [self]
            and self._state is _State.WAITING
            and self._has_waited_for_verdict()
        )

    def _has_waited_for_verdict(self) -> bool:
        return self._batch.wait.seconds >= timeouts.scaled(_VERDICT)

    def _find_blocked(self, pods: Sequence[Replica]) -> list[Standing]:
        """Return the workloads that cannot spare these pods all at once."""
        counts = Counter(pod.workload for pod in pods)
        standings = self._ledger.standings(counts)
        return [s for s in standings if not s.allows_together(counts[s.workload], self.count_own(s))]

    def _hold(self, blocked: Sequence[Standing]) -> None:
        if any(each._state is _State.WORKING for each in self._active()):
            self._batch.wait.restart()
        self._ledger.wait_for(blocked)
        self._state, self._blocked = _State.WAITING if blocked else _State.WORKING, blocked

    def _active(self) -> list[Turn]:
        return [
            each for each in self._batch.turns.values() if each._state in (_State.WORKING, _State.WAITING)
        ]


def find_tied(ledger: Ledger, pods: Sequence[Replica], turns: Iterable[Turn]) -> Collection[str]:
    """Name the pods under the same budgets as these that only the return of the turns' Nodes can restore."""
    unready = [pod for cover, _ in ledger.covers(pods) for pod in cover.unready]
    standings = ledger.standings(replicas.by_workload(unready))
    return {pod.name for turn in turns for standing in standings for pod in turn.find_tied(standing)}
