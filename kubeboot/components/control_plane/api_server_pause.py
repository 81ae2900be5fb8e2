"""A short pause of one API server, which finishes its requests before anything it depends on is replaced.

haproxy immediately sends new connections to the other API servers. During the pause, the manifest is stored
next to the journal.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Callable, Sequence, Set
from typing import Protocol

from kubeboot.base import waiting
from kubeboot.base.paths import KUBELET_PODS_DIR
from kubeboot.components.control_plane.static_pod import RUNS
from kubeboot.engine import journal
from kubeboot.engine.step import Check, ConfiguredUnit, Drift, Impact, Ok, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostTarget, HostView
from kubeboot.steps import connections, files, restarts, units

MANIFEST = restarts.API_SERVER
PARKED = restarts.PAUSED_API_SERVER
KUBELET_PAUSED = f"{journal.STATE_DIR}/kubelet-paused"
"""Marks the pause on a dedicated etcd machine, which has no API server manifest to do so."""
NAME = "kube-apiserver"
ETCD = frozenset({"etcd"})
OTHERS = ETCD | {"kube-controller-manager", "kube-scheduler"}
"""The programs of the other static pods. haproxy is omitted: two instances can listen on one port."""
_REQUESTS = 3.0
"""Seconds allowed for in-flight requests after the API server has stopped listening."""
_SHUTDOWN = 10.0
"""Seconds allowed for the shutdown of an API server, which may otherwise wait for its open watches."""
_INTERVAL = 0.2
_LONGEST = 40.0
"""Seconds after which the kubelet has certainly killed the process."""
_STATIC_POD = re.compile(r"pod[0-9a-f]{32}\b")
"""Matches a static pod's cgroup path. Other pods' UIDs have hyphens, or underscores in systemd's names."""
_COMM_LENGTH = 15
"""Linux truncates process names to this length."""
_FORGOTTEN = 1.0
"""Seconds from the removal of a pod's directory until the kubelet has forgotten the pod."""


class Replaced(Protocol):
    """A step that replaces a static pod manifest or an executable during the pause."""

    def is_current(self, host: HostView) -> bool:
        """Return whether the new version is already in place, so that no pause is needed."""
        ...


class StopApiServer(Step):
    """Stops this machine's API server before anything is replaced."""

    replaced: tuple[Replaced, ...]
    impact: Impact = Impact.API_GAP
    configures: ConfiguredUnit | None = RUNS

    def check(self, view: View, values: Values) -> Check:
        is_done = all(each.is_current(view.host) for each in self.replaced)
        if is_done or view.host.stat(MANIFEST) is None:
            return Ok()
        return Drift("stop the API server", "remove")

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_path(view, MANIFEST)

    def apply(self, target: Target, values: Values) -> None:
        target.host.write(PARKED, target.host.read(MANIFEST) or b"", 0o600)
        target.host.remove(MANIFEST)


class ResumeApiServer(Step):
    """Restores the API server's old manifest, unless a new one was written during the pause."""

    configures: ConfiguredUnit | None = RUNS

    def check(self, view: View, values: Values) -> Check:
        return Drift("start the API server again") if view.host.stat(PARKED) else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_path(view, MANIFEST)

    def apply(self, target: Target, values: Values) -> None:
        parked = target.host.read(PARKED)
        if parked and target.host.stat(MANIFEST) is None:
            target.host.write(MANIFEST, parked, 0o600)
        target.host.remove(PARKED)


class EndApiServer(Step):
    """Ensures that the stopped API server has exited.

    Without `shutdown-watch-termination-grace-period`, an API server waits for open watches until the kubelet
    kills it after 30 seconds. A second SIGTERM terminates it immediately. A stopped kubelet sends no signal.
    """

    port: int
    address: str
    kubelet_stays: bool = True
    """The same kubelet starts the next API server, 10 to 15 s late if it still tracks the old pod."""

    def check(self, view: View, values: Values) -> Check:
        if view.host.stat(MANIFEST) is not None or not static_pod_pids(view.host, {NAME}):
            return Ok()
        return Drift("close the API server's open watches", "change")

    def apply(self, target: Target, values: Values) -> None:
        host, deadline = target.host, waiting.Deadline(_LONGEST)
        shutdown = waiting.Deadline(_SHUTDOWN)
        requests: waiting.Deadline | None = None

        def has_exited() -> bool:
            nonlocal requests
            if not (pids := static_pod_pids(host, {NAME})):
                return True
            is_silent = self._is_silent(host)
            requests = (requests or waiting.Deadline(_REQUESTS, is_exact=True)) if is_silent else None
            if (requests and not requests.remaining) or not (shutdown.remaining or _kubelet_runs(host)):
                for pid in pids:
                    host.kill(pid, signal.SIGTERM)
            return False

        if _await(has_exited, "the API server to exit", deadline) and self.kubelet_stays:
            _await(lambda: not _has_directory(host), "the kubelet to remove the API server's files", deadline)
            delay = waiting.Deadline(_FORGOTTEN, is_exact=True)
            _await(lambda: False, "the kubelet to forget the pod", delay)

    def _is_silent(self, host: HostView) -> bool:
        """Return whether the API server has stopped accepting connections."""
        return connections.dial_error(host, self.address, self.port, 1.0) is not None


class EndStaticPods(Step):
    """Stops the kubelet and terminates the static pods that it would otherwise start a second time.

    A static pod gets a new UID when its manifest or the kubelet's minor version changes, and the kubelet
    starts it alongside the old pod. The old pod holds its ports until the kubelet has reached an API server,
    and the kubelet backs off longer after each failed start.
    """

    replaced: Replaced
    names: frozenset[str] = OTHERS
    marks_pause: bool = False
    impact: Impact = Impact.RESTART
    configures: ConfiguredUnit | None = RUNS

    def check(self, view: View, values: Values) -> Check:
        if self.replaced.is_current(view.host) or not static_pod_pids(view.host, self.names):
            return Ok()
        return Drift(f"stop {', '.join(sorted(self.names))}", "change")

    def undo(self, view: View) -> Sequence[Undo]:
        return units.undo_unit(view, restarts.KUBELET_UNIT)

    def apply(self, target: Target, values: Values) -> None:
        if self.marks_pause:
            target.host.write(KUBELET_PAUSED, b"", 0o600)
        end_static_pods(target.host, self.names)

    def before_restore(self, target: Target) -> None:
        """Stop the pods, now including the API server: the previous kubelet would also start them twice."""
        end_static_pods(target.host, self.names | {NAME})


def end_static_pods(host: HostTarget, names: frozenset[str]) -> None:
    """Stop the kubelet and these programs, the API server first: its shutdown hangs for minutes without etcd.

    The stopped kubelet enforces no grace period, so a process that exceeds it is killed here.
    """
    host.stop(restarts.KUBELET_UNIT)
    for programs, grace in ((names & {NAME}, _SHUTDOWN), (names - {NAME}, _LONGEST)):
        for number in (signal.SIGTERM, signal.SIGKILL):
            for pid in static_pod_pids(host, programs):
                host.kill(pid, number)
            wait_for_exit(host, programs, grace)


class StartKubelet(Step):
    """Ensures that the kubelet is running, regardless of its version."""

    def check(self, view: View, values: Values) -> Check:
        is_active = _kubelet_runs(view.host)
        return (
            Ok() if is_active and not view.host.stat(KUBELET_PAUSED) else Drift("start the kubelet", "create")
        )

    def undo(self, view: View) -> Sequence[Undo]:
        return units.undo_unit(view, restarts.KUBELET_UNIT)

    def apply(self, target: Target, values: Values) -> None:
        target.host.start(restarts.KUBELET_UNIT)
        if target.host.stat(KUBELET_PAUSED):
            target.host.remove(KUBELET_PAUSED)


def static_pod_pids(host: HostView, programs: Set[str]) -> tuple[int, ...]:
    """Return these programs' PIDs in static pods. Other pods may run their own API servers or etcd."""
    names = {program[:_COMM_LENGTH] for program in programs}
    return tuple(
        process.pid
        for process in host.processes()
        if process.name in names and _STATIC_POD.search(process.cgroup)
    )


def wait_for_exit(host: HostView, programs: Set[str], seconds: float) -> None:
    """Wait until no static pod runs these programs, or until the time is up."""
    _await(lambda: not static_pod_pids(host, programs), "the static pods to exit", seconds)


def _await(holds: Callable[[], bool], what: str, limit: float | waiting.Deadline) -> bool:
    """Return whether the condition holds before the limit."""
    pending = waiting.NotYet("not yet", _INTERVAL)
    return waiting.poll(lambda: None if holds() else pending, what, limit, report=waiting.silently) is None


def _kubelet_runs(host: HostView) -> bool:
    return host.unit(restarts.KUBELET_UNIT).active == "active"


def _has_directory(host: HostView) -> bool:
    """Return whether the kubelet still has the pod's files. Only static pod UIDs have no hyphen."""
    static = (uid for uid in host.listdir(KUBELET_PODS_DIR) if "-" not in uid)
    return any(host.stat(f"{KUBELET_PODS_DIR}/{uid}/containers/{NAME}") for uid in static)
