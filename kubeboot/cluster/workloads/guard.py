"""Protects the applications of a cluster while a command disrupts its machines, batch by batch."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from kubeboot.base import errors, unknown
from kubeboot.cluster.options import WorkloadOptions
from kubeboot.cluster.workloads.pool_checks import HealthChecks
from kubeboot.components.node import placement
from kubeboot.components.node.placement import NodeState
from kubeboot.components.workloads import batches, record
from kubeboot.components.workloads.ledger import Ledger
from kubeboot.components.workloads.replicas import Replica, Workload
from kubeboot.components.workloads.shares import Standing
from kubeboot.components.workloads.shortfalls import NotRecovered
from kubeboot.components.workloads.turns import Batch, Turn
from kubeboot.components.workloads.view import ClusterView
from kubeboot.components.workloads.wait import Wait
from kubeboot.engine.events import Emit, Notice
from kubeboot.kube.clients.api import Api
from kubeboot.kube.objects.names import shortened

_LARGEST_BATCH = 100
"""The limit of commands that have no --max-unavailable."""


class WorkloadGuard:
    """A command calls `begin`, then `before` and `after` around each batch of machines, and `finish`.

    Work on Nodes that are not Ready is a repair, and waits for nothing. What an earlier run has left is
    awaited only after the Nodes at which it stopped, because those may still be cordoned or broken.
    What another command has left is awaited only before this run disrupts the same workloads.
    """

    def __init__(
        self, api: Api, command: str, options: WorkloadOptions, emit: Emit, checks: HealthChecks | None = None
    ) -> None:
        self._api, self._command, self._options, self._emit = api, command, options, emit
        self.checks = checks or HealthChecks(api, options, emit)
        self._view = ClusterView(api)
        self._ledger = Ledger(self._view, options.seconds, _LARGEST_BATCH)
        """What is expected of each workload that has been disrupted. Only `finish` clears it."""
        self._attendance = self._ledger.attendance
        """The Nodes that must be Ready after each batch."""
        self._has_begun = False
        """Whether the record of an earlier run has been read, which happens only once."""
        self._is_recorded = False
        """Whether the cluster may hold a record, of this run or an earlier one, which `finish` deletes."""
        self._others: dict[str, record.Awaited] = {}
        """The records of other commands, until the first disruption moves them to `_inherited`."""
        self._inherited: dict[str, Sequence[Workload]] = {}
        """The workloads for which each of those commands is waiting."""
        self._drained: Collection[str] = ()
        """The announced Nodes whose pods are evicted, instead of being restarted in place."""
        self._disrupted: set[str] = set()
        """The Nodes whose workloads have not been seen to recover. A resumed run inherits them."""
        self._awaited: dict[Workload, None] = {}
        """Those workloads, as an ordered set. Each leaves it as soon as `after` has seen it recover."""
        self._unfinished: set[str] = set()
        """The announced Nodes that were still disrupted at `begin`. Each leaves it when its batch begins."""
        self._batch: Batch | None = None
        """The batch between `before` and `after`. A repair has none, nor has a run without waits."""

    @property
    def view(self) -> ClusterView:
        """The view for a plan. A run that waits for nothing gets a new one, which needs no watch."""
        return self._view if self._options.waits else ClusterView(self._api)

    def read_nodes(self) -> Sequence[NodeState]:
        view = self.view
        with view.current():
            return list(view.nodes.values())

    def begin(
        self, upcoming: Collection[str], drained: Collection[str] = (), limit: int | None = None
    ) -> None:
        """Announce that the run will disrupt the `upcoming` Nodes, at most `limit` of them at once."""
        if upcoming:
            self._drained, self._ledger.max_unavailable = drained, limit or _LARGEST_BATCH
        earlier = None if self._has_begun else self._read_record()
        if earlier or (upcoming and self._options.waits):
            self._view.begin()
            with self._view.last():
                if earlier:
                    self._resume(earlier, upcoming)
                self._attendance.update()
                if names := shortened(self._view.malformed_leases):
                    text = f"the Lease of {names} has a malformed renewTime, which counts as no heartbeat"
                    self._emit(Notice("warning", text))
        self._unfinished |= self._disrupted.intersection(upcoming)

    def _read_record(self) -> record.Awaited | None:
        records = record.read_all(self._api)
        self._has_begun, earlier = True, records.pop(self._command, None)
        self._is_recorded = earlier is not None
        if self._options.waits and self._options.stops:
            self._others = records
            return earlier
        self._forget()
        return None

    def _resume(self, earlier: record.Awaited, upcoming: Collection[str]) -> None:
        """A Node that never came back is not waited for if the user has excluded it."""
        self._ledger.restore(earlier.workloads)
        self._disrupted, self._awaited = {*earlier.disrupted}, dict.fromkeys(self._ledger.workloads)
        self._attendance.expect(earlier.ready)
        self._attendance.dismiss([*filter(self._attendance.is_down, self._disrupted.difference(upcoming))])

    def _inherit(self) -> None:
        """Count the replicas that other commands have taken as missing, instead of as failing before."""
        if not self._others:
            return
        with self._ledger.current():
            for command, left in self._others.items():
                self._inherited[command] = self._ledger.inherit(left.workloads)
                self._attendance.inherit(left.ready)
        runs, self._others = " and ".join(map(record.describe, self._others)), {}
        self._tell(f"this run also protects the workloads that an unfinished {runs} has disrupted")

    def is_unfinished(self, node: str) -> bool:
        """Return whether an earlier run has stopped at this Node, which must therefore come first."""
        return node in self._unfinished

    def choose_batch(self, nodes: Sequence[str], size: int | None = None) -> Sequence[str]:
        """Return the first of these Nodes, and others that can be disrupted together with it."""
        size = size or self._ledger.max_unavailable
        unfinished = [node for node in nodes if node in self._unfinished]
        if not self._options.waits or (min(size, len(nodes)) == 1 and len(unfinished) < 2):
            return nodes[:size]
        with self._ledger.current():
            if not unfinished:
                return batches.choose(self._ledger, nodes, self._drained, size)
            # A Node that need not wait goes first, because its return may be what the others wait for.
            if free := [node for node in unfinished if not self._must_wait(node)]:
                return batches.choose(self._ledger, free, self._drained, size)
            return unfinished[:size] if self._lack_room(unfinished) else unfinished[:1]

    def _must_wait(self, node: str) -> bool:
        batch = Batch(self._ledger, self._tell, [node], [node])
        return bool(batch.find_conflicts(self._drained)) or self._lack_room([node])

    def _lack_room(self, nodes: Iterable[str]) -> bool:
        """Return whether drains need the room that cordons withhold. In one batch, they can step aside."""
        pods = self._ledger.serving(pod for node in nodes for pod in self._view.on(node))
        drained = {pod.workload for pod in pods if pod.node in self._drained and not pod.stays}
        return any(each.lacks_room and not each.spare for each in self._ledger.standings(drained))

    def before(self, machines: Mapping[str, str], *, leaves: bool = False, stops_pods: bool = True) -> None:
        """Wait until the work on these machines may begin, and record what must be ready afterwards.

        `machines` has the Node of each machine, or "" if it has none. `leaves`: they are being removed.
        """
        nodes, self._batch = [*filter(None, machines.values())], None
        has_checks = self._options.health_check or any(map(self.checks.of_pools, machines))
        if not (self._options.waits or has_checks):
            return
        self.begin(())
        resumed, self._unfinished = self._unfinished.intersection(nodes), self._unfinished.difference(nodes)
        if leaves:
            self._attendance.dismiss(nodes)
        if nodes and not any(node and node.problem is None for node in map(self._read_node, nodes)):
            return
        self._inherit()
        self._attendance.expect(self._attendance.expected.intersection(nodes))
        interrupted = resumed | self._unfinished if resumed else resumed
        batch = Batch(self._ledger, self._tell, nodes, interrupted, leaves=leaves)
        is_gated = stops_pods and self._options.stops
        if has_checks:
            if self._options.waits:
                self._wait_for_start(batch, is_resumed=bool(resumed), is_gated=is_gated)
            self.checks.run(machines)
        if self._options.waits:
            self._wait_for_start(batch, is_resumed=bool(resumed), is_gated=is_gated)
            with self._view.last():
                self._ledger.update()
                homeless = [pod for pod in batch.begin() if leaves or pod.node in self._drained]
            self._batch, self._disrupted = batch, {*self._disrupted, *nodes}
            if batch.workloads:
                self._save(homeless)

    def _read_node(self, name: str) -> NodeState | None:
        """A repair must not depend on the view."""
        found = self._api.get("v1", "Node", name)
        return placement.node_of(found) if found else None

    def _wait_for_start(self, batch: Batch, *, is_resumed: bool, is_gated: bool) -> None:
        drained = batch.turns if batch.leaves else self._drained
        earlier = () if is_resumed or self._unfinished else self._awaited
        away = {*batch.turns, *self._unfinished}
        inherited = set() if is_resumed else {each for left in self._inherited.values() for each in left}

        conflicts: Sequence[Standing] = ()

        def find_lacking() -> Sequence[Standing]:
            nonlocal conflicts
            owing = self._find_owing(earlier) or self._find_owing(batch.find_serving(inherited))
            conflicts = batch.find_conflicts(drained) if is_gated and not owing else ()
            self._ledger.wait_for(conflicts)
            return owing or conflicts

        def find_failed() -> Sequence[str]:
            return () if is_resumed else self._attendance.describe_failed(away)

        self._wait(find_lacking, find_failed, lambda: conflicts)

    @contextlib.contextmanager
    def turn(self, node: str) -> Iterator[Turn | None]:
        """Yield what the work on a machine of the batch needs to take turns, unless it waits for nothing."""
        turn = self._batch.turns.get(node) if self._batch else None
        with turn.working() if turn else contextlib.nullcontext():
            yield turn

    def following(self) -> contextlib.AbstractContextManager[None]:
        """Keep the view current during long work that does not interrupt the API."""
        return self._view.followed() if self._batch else contextlib.nullcontext()

    def after(self) -> None:
        """Wait until the workloads of the batch have recovered, and all Nodes are Ready that were."""
        batch, self._batch = self._batch, None
        if batch is None:
            return
        batch.end()
        self._awaited |= batch.workloads
        if self._unfinished:  # Their cordons may leave no room for the replacements.
            return

        def find_lacking() -> Sequence[Standing]:
            lacking = self._find_owing(self._awaited)
            self._awaited = dict.fromkeys(each.workload for each in lacking)
            return lacking

        self._wait(find_lacking, self._attendance.describe_failed)
        self._awaited, self._disrupted = {}, set()
        if self._ledger.workloads:
            self._save()

    def finish(self) -> None:
        """Wait until all disrupted workloads are ready, before the command reports success."""
        self.begin(())
        if self._is_recorded or self._ledger.workloads:
            self._wait(lambda: self._find_owing(self._ledger.workloads), self._attendance.describe_failed)
            self._awaited, self._disrupted = {}, set()
            self._forget()
        self._forget_recovered()
        self._ledger.clear()

    def _forget_recovered(self) -> None:
        """Delete other commands' records that are settled, so that they do not explain a later failure."""
        inherited, self._inherited = self._inherited, {}
        if inherited:
            with self._ledger.current():
                settled = [command for command, left in inherited.items() if not self._find_owing(left)]
            for command in settled:
                self._write("deleted", functools.partial(record.delete, self._api, command))

    def _find_owing(self, workloads: Iterable[Workload]) -> list[Standing]:
        return [each for each in self._ledger.standings(workloads) if each.owed]

    def _wait(
        self,
        find_lacking: Callable[[], Sequence[Standing]],
        find_failed: Callable[[], Sequence[str]],
        conflicts: Callable[[], Sequence[Standing]] = tuple,
    ) -> None:
        try:
            Wait(self._ledger, self._tell).until(find_lacking, find_failed)
        except errors.TimedOut as error:
            if self._options.stops:
                with self._view.last():
                    self._ledger.insist(conflicts())
                self._save()
                raise
            state = error.state if isinstance(error, NotRecovered) else error.message
            self._emit(Notice("warning", f"continuing although {state}"))

    def _save(self, homeless: Iterable[Replica] = ()) -> None:
        if self._options.stops:
            rows, ready = [*self._ledger.rows(homeless)], sorted(self._attendance.expected)
            awaited, self._is_recorded = record.Awaited(sorted(self._disrupted), rows, ready), True
            self._write("stored", lambda: record.write(self._api, self._command, awaited))

    def _forget(self) -> None:
        if self._is_recorded:
            self._is_recorded = False
            self._write("deleted", lambda: record.delete(self._api, self._command))

    def _write(self, verb: str, write: Callable[[], None]) -> None:
        """Only warn of a failure, because this run may be the one that repairs a full etcd or a webhook."""
        if isinstance(result := unknown.attempt(write), unknown.Unknown):
            message = f"the list of workloads for a resumed run could not be {verb}: {result.why}"
            self._emit(Notice("warning", message))

    def _tell(self, text: str) -> None:
        self._emit(Notice("info", text))
