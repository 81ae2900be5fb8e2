"""The rule of all commands that disrupt machines: what was ready before is ready again before they go on."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection, Mapping, Sequence

from kubeboot import errors, unknown, waiting
from kubeboot.actions.options import WorkloadOptions
from kubeboot.actions.workloads import health_check
from kubeboot.components.node import placement
from kubeboot.components.node.placement import NodeState
from kubeboot.components.workloads import record
from kubeboot.components.workloads.recovery import Recovery
from kubeboot.components.workloads.replicas import Workload
from kubeboot.components.workloads.shortfalls import Expectation, NotRecovered
from kubeboot.engine.events import Emit, Notice
from kubeboot.kube.clients.api import Api


@dataclasses.dataclass(frozen=True)
class _Batch:
    """The Nodes that are being disrupted. `is_resumed`: an earlier run has stopped at one of them."""

    nodes: frozenset[str]
    workloads: Sequence[Expectation]
    is_resumed: bool


class WorkloadGuard:
    """A command calls `begin`, then `before` and `after` around each batch of machines, and `finish`.

    Work on Nodes that are not Ready is a repair, and waits for nothing. What an earlier run has left is
    awaited only after the Nodes at which it stopped, because those may still be cordoned or broken.
    """

    def __init__(self, api: Api, command: str, options: WorkloadOptions, emit: Emit) -> None:
        self._api, self._command, self._options, self._emit = api, command, options, emit
        self._recovery = Recovery(api, options.seconds, self._tell, self._find_lost)
        self._start = waiting.CLOCK.now()
        self._has_begun = self._is_recorded = False
        self._nodes: Mapping[str, NodeState] = {}
        self._ready: set[str] = set()
        self._silent: set[str] = set()
        """The Nodes that were lost shortly before the run, and still look Ready."""
        self._ready_earlier: frozenset[str] = frozenset()
        """The Nodes that were Ready in the run that this one resumes, so that their loss is its failure."""
        self._awaited: dict[tuple[Workload, str], Expectation] = {}
        self._disrupted: set[str] = set()
        self._unfinished: set[str] = set()
        self._batch: _Batch | None = None

    @property
    def recovery(self) -> Recovery | None:
        """What a drain needs to evict replicas in turn, unless the current batch waits for nothing."""
        return self._recovery if self._batch else None

    def begin(self, upcoming: Collection[str]) -> None:
        """Read what an earlier run has left, and which Nodes are Ready. This run will disrupt `upcoming`."""
        if not self._has_begun:
            self._has_begun, earlier = True, record.read(self._api, self._command)
            self._is_recorded = earlier is not None
            if earlier and self._options.waits and self._options.stops:
                self._recovery.remember(earlier.workloads)
                self._awaited = {each.key: each for each in earlier.workloads}
                self._disrupted, self._ready = {*earlier.disrupted}, {*earlier.ready}
                self._leave_out(self._disrupted.difference(upcoming))
                self._ready_earlier = frozenset(self._ready)
            else:
                self._forget()
        self._unfinished |= self._disrupted.intersection(upcoming)
        if upcoming and self._options.waits:
            self._read_nodes()

    def _leave_out(self, nodes: set[str]) -> None:
        """Stop waiting for those of these Nodes that never came back, because the user has excluded them."""
        lost = nodes.intersection(node.name for node in placement.read_nodes(self._api) if node.problem)
        self._ready -= lost
        self._awaited = {key: each for key, each in self._awaited.items() if key[1] not in lost}

    def is_unfinished(self, node: str) -> bool:
        """Return whether an earlier run has stopped at this Node, which must therefore come first."""
        return node in self._unfinished

    def choose_batch(self, nodes: Sequence[str]) -> Sequence[str]:
        """Return the first of these Nodes, and the others that can be disrupted together with it."""
        return self._recovery.find_independent(nodes) if self._options.waits and len(nodes) > 1 else nodes

    def before(self, machines: Mapping[str, str], *, leaves: bool = False) -> None:
        """Wait until these machines may be disrupted, and record what must be ready afterwards.

        `machines` has the Node of each machine, or "" if it has none. `leaves`: they are being removed.
        """
        nodes, self._batch = frozenset(filter(None, machines.values())), None
        if not (self._options.waits or self._options.health_check):
            return
        self.begin(())
        self._read_nodes()
        resumed, self._unfinished = self._unfinished & nodes, self._unfinished - nodes
        if leaves:
            self._ready -= nodes
        if nodes and not any(node in self._nodes and self._nodes[node].problem is None for node in nodes):
            return
        if not resumed:
            self._catch_up(except_for=nodes)
        if command := self._options.health_check:
            for machine, node in machines.items():
                if node not in self._nodes or not self._nodes[node].is_in_maintenance:
                    health_check.require(command, machine, self._options.seconds, self._tell)
            self._read_nodes()
        if self._options.waits:
            lost = self._silent - nodes
            known = (
                dataclasses.replace(n, problem="silent") if n.name in lost else n
                for n in self._nodes.values()
            )
            found = self._recovery.expect(nodes & self._nodes.keys(), known, leaves=leaves)
            self._batch = _Batch(nodes, found, bool(resumed))
            self._awaited |= {each.key: each for each in found}
            self._disrupted |= nodes
            if found:
                self._save()
            if misplaced := list(filter(self._recovery.has_misplaced_pod, found)):
                self._wait(misplaced, ())

    def before_reboot(self, node: str) -> None:
        """Note that a machine of the batch is about to reboot."""
        if self._batch and node in self._batch.nodes:
            self._recovery.doubt_reports(node)

    def after(self) -> None:
        """Wait until the workloads of the batch have recovered, and all Nodes are Ready that were."""
        batch, self._batch = self._batch, None
        if batch is None:
            return
        self._recovery.note_restarts(self._nodes)
        if not self._unfinished:
            self._wait_for_all()
        elif not batch.is_resumed:
            self._wait(batch.workloads, self._ready - self._unfinished)

    def finish(self) -> None:
        """Wait for whatever is left, before the command reports success."""
        self.begin(())
        if self._awaited or self._is_recorded:
            self._wait_for_all()

    def _catch_up(self, except_for: Collection[str]) -> None:
        """Wait for what an earlier run has left, and for Nodes that have failed since the last batch."""
        others = self._ready.difference(except_for, self._unfinished)
        pending = () if self._unfinished else tuple(self._awaited.values())
        if pending or any(self._nodes[name].problem for name in others & self._nodes.keys()):
            self._wait(pending, others)
            self._read_nodes()

    def _wait_for_all(self) -> None:
        self._wait(tuple(self._awaited.values()), self._ready)
        self._awaited, self._disrupted = {}, set()
        self._forget()

    def _wait(self, workloads: Sequence[Expectation], nodes: Collection[str]) -> None:
        try:
            self._recovery.wait(workloads, nodes)
        except errors.TimedOut as error:
            if self._options.stops:
                self._save()
                raise
            state = error.state if isinstance(error, NotRecovered) else error.message
            self._emit(Notice("warning", f"continuing although {state}"))

    def _read_nodes(self) -> None:
        self._nodes = {node.name: node for node in placement.read_nodes(self._api)}
        new = {name for name, node in self._nodes.items() if node.problem is None} - self._ready
        if new and self._options.waits:
            self._silent = new & placement.find_silent(self._api)
            self._ready |= new - self._silent
        self._silent -= self._ready

    def _find_lost(self) -> set[str]:
        """Return the Nodes that were lost before the run. Just after an outage, that is not evident yet."""
        lost = placement.find_silent(self._api, waiting.CLOCK.now() - self._start) - self._ready_earlier
        self._ready -= lost
        return lost

    def _save(self) -> None:
        if self._options.stops:
            awaited = record.Awaited(sorted(self._disrupted), [*self._awaited.values()], sorted(self._ready))
            self._is_recorded = True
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
