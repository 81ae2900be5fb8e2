"""A kubelet restart after a repair. A marker file ensures that it happens even if the run is killed."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from kubeboot.engine.step import Check, Drift, Ok
from kubeboot.engine.undo import RemovePath
from kubeboot.host.api import HostTarget, HostView
from kubeboot.steps.restarts import KUBELET_UNIT

DUE = "/run/kubeboot-kubelet-restart"
"""Exists from before the repair until the restart. A reboot, which also restarts the kubelet, removes it."""
UNDO = (RemovePath(DUE),)


def check(host: HostView) -> Check:
    """Return the result for a machine on which nothing is left to repair."""
    return Drift(f"restart {KUBELET_UNIT}: a repair was interrupted", "change") if host.stat(DUE) else Ok()


@contextlib.contextmanager
def afterwards(host: HostTarget) -> Iterator[None]:
    """Restart the kubelet after this block, if it runs."""
    host.write(DUE, b"")
    yield
    if host.unit(KUBELET_UNIT).active == "active":
        host.restart(KUBELET_UNIT)
    host.remove(DUE)


@contextlib.contextmanager
def while_stopped(host: HostTarget) -> Iterator[None]:
    """Stop the kubelet for this block, and start it again even if the block fails. Its pods keep running."""
    host.write(DUE, b"")
    host.stop(KUBELET_UNIT)
    try:
        yield
    finally:
        host.start(KUBELET_UNIT)
    host.remove(DUE)
