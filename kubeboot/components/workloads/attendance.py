"""Which Nodes a run counts on: those that were Ready at any time during it."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from kubeboot.components.workloads.view import ClusterView


class Attendance:
    """Use it only while the view is being read."""

    def __init__(self, view: ClusterView) -> None:
        self._view, self._round = view, -1
        self._expected: set[str] = set()
        self._confirmed: set[str] = set()
        """The Nodes that were not lost before the run, even if their Leases have not changed since."""
        self._lost: set[str] = set()
        """The Nodes that only looked Ready when the run began."""
        self._inherited: set[str] = set()
        """The Nodes that unfinished runs of other commands count on."""

    @property
    def expected(self) -> frozenset[str]:
        return frozenset(self._expected)

    def expect(self, nodes: Iterable[str]) -> None:
        """Count on Nodes that this run, or the one that it resumes, is responsible for."""
        self._confirmed.update(nodes)
        self._expected |= self._confirmed

    def inherit(self, nodes: Iterable[str]) -> None:
        """Do not give up the pods of these Nodes. The run does not wait for the Nodes themselves."""
        self._inherited.update(nodes)

    def dismiss(self, nodes: Collection[str]) -> None:
        """Stop counting on these Nodes, unless they are Ready again later."""
        self._expected.difference_update(nodes)
        self._confirmed.difference_update(nodes)
        self._inherited.difference_update(nodes)

    def update(self) -> None:
        view = self._view
        if self._round != view.round:
            self._round = view.round
            unheard = (name for name in view.nodes if not (view.has_renewed(name) or name in self._confirmed))
            self._lost = {name for name in unheard if name in self._lost or view.is_silent(name)}
            self._expected.update(name for name, node in view.nodes.items() if node.problem is None)
            self._expected -= self._lost

    def is_down(self, name: str) -> bool:
        """Return whether the Node does not work, whatever the status of its pods says."""
        node = self._view.nodes.get(name)
        return node is None or node.problem is not None or name in self._lost or self._view.is_silent(name)

    def is_given_up(self, name: str) -> bool:
        """Return whether the Node is down, and the run does not wait for its return."""
        node, is_awaited = self._view.nodes.get(name), name in self._expected or name in self._inherited
        return node is None or (self.is_down(name) and (node.is_exempt or not is_awaited))

    def describe_failed(self, except_for: Collection[str] = ()) -> list[str]:
        """Describe the Nodes that the run counts on, and that are not Ready."""
        return [
            f"Node {name} is no longer Ready: {node.problem}"
            for name, node in self._view.nodes.items()
            if node.problem and name in self._expected and name not in except_for and not node.is_exempt
        ]
