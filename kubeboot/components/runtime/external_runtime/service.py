"""The steps that replace containerd's for an external runtime, which is checked but never changed."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from kubeboot.components.runtime.external_runtime import advice
from kubeboot.config import cri
from kubeboot.config.node import NodeSettings
from kubeboot.engine import journal
from kubeboot.engine.step import Blocked, Check, Drift, Ok, Part, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostTarget
from kubeboot.steps.restarts import KUBELET_UNIT

_KUBELET_STOPPED = f"{journal.STATE_DIR}/kubelet-stopped"


class UseRuntime(Step):
    """The runtime responds, and its endpoint is recorded.

    There is no undo: a reset needs the record until it finishes, and removes it with the journal's directory.
    """

    endpoint: str

    def check(self, view: View, values: Values) -> Check:
        if problem := view.host.runtime_status(self.endpoint).problem:
            message = advice.describe_problem(self.endpoint, problem)
            return Blocked(message, advice.start_hint(self.endpoint), "KB_RUNTIME")
        return Ok() if view.host.cri_socket() == self.endpoint else Drift(f"create {cri.RECORD}", "create")

    def apply(self, target: Target, values: Values) -> None:
        target.host.write(cri.RECORD, f"{self.endpoint}\n".encode())


def steps(node: NodeSettings) -> tuple[Step, ...]:
    """Return the only step. It has the id of containerd's service step, which other steps require."""
    use = UseRuntime(
        id="runtime/service",
        title=f"Use the container runtime at {node.cri_socket}",
        on=node.name,
        part=Part.PREPARATION,
        endpoint=node.cri_socket,
    )
    return (use,)


@contextlib.contextmanager
def without_kubelet(host: HostTarget) -> Iterator[None]:
    """Stop the kubelet of an external runtime for this block: it would remove kubeboot's own container.

    After a run that was killed in the block, the next one starts the kubelet.
    """
    if host.cri_socket() and host.unit(KUBELET_UNIT).active in ("active", "activating"):
        host.write(_KUBELET_STOPPED, b"")
        host.stop(KUBELET_UNIT)
    try:
        yield
    finally:
        if host.stat(_KUBELET_STOPPED):
            host.start(KUBELET_UNIT)
            host.remove(_KUBELET_STOPPED)
