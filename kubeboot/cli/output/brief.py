"""The default, brief output: one line per phase, and only the waits that last a few seconds."""

from __future__ import annotations

import dataclasses

from kubeboot.engine.events import DownloadProgress, Notice, StepFinished, StepStarted, StepWaiting


@dataclasses.dataclass(frozen=True)
class Phase:
    """Steps that share one line of output, selected by the part of their id before the first slash.

    Steps run concurrently, and events do not announce which steps are still to come. A phase therefore counts
    as complete when its `milestone` step has succeeded and none of its own steps is running. If the plan has
    no such step, the phase is complete at the end of the run.
    """

    title: str
    groups: tuple[str, ...]
    milestone: str = ""


PHASES = (
    Phase(
        "Machine and container runtime",
        (
            "trees",
            "kernel",
            "pool",
            "packet-rules",
            "ports",
            "artifacts",
            "runtime",
            "crictl",
            "images",
            "cleanup",
            "identity",
        ),
        "kubelet/service",
    ),
    Phase(
        "Certificates and kubeconfig files", ("pki", "kubeconfig", "renewal", "approver"), "kubelet/service"
    ),
    Phase("etcd", ("etcd", "defrag", "snapshots"), "control-plane/ready"),
    Phase("Control plane", ("control-plane", "cluster", "token"), "control-plane/kube-scheduler-ready"),
    Phase("API server load balancer", ("load-balancer", "virtual-ip"), "load-balancer/ready"),
    Phase("kubelet and Node", ("kubelet", "node"), "node/ready"),
    Phase("Pod network and DNS", ("network", "proxy", "dns", "network-policies"), "dns/answers"),
    Phase("Addons", ("addons",)),
    Phase("Removal of services, files and network settings", ("reset", "sweep", "undo")),
)
_PHASE_OF_GROUP = {group: phase for phase in PHASES for group in phase.groups}

WAIT_THRESHOLD = 5.0
"""Seconds that a wait must last before it is reported."""
_FIRST_PAUSE, _LONGEST_PAUSE = 30.0, 120.0


def phase_of(step: str) -> Phase | None:
    """Return the phase of a step, or None if the step gets a line of its own."""
    return _PHASE_OF_GROUP.get(step.partition("/")[0])


@dataclasses.dataclass
class _Progress:
    """The state of one phase in the current run."""

    began: float
    ended: float
    running: set[tuple[str, str]] = dataclasses.field(default_factory=set)
    has_changes: bool = False
    is_closed: bool = False
    """The phase gets no further line, because it has been reported or one of its steps did not succeed."""


class PhaseTracker:
    """Follows the steps of one run, and finds the phases that are complete and have changed something."""

    def __init__(self) -> None:
        self._progress: dict[Phase, _Progress] = {}
        self._succeeded: set[str] = set()

    def record(self, event: StepStarted | StepFinished, now: float) -> None:
        """Record that a step has started or finished."""
        if isinstance(event, StepFinished) and event.state in ("ok", "changed"):
            self._succeeded.add(event.step)
        if (phase := phase_of(event.step)) is None:
            return
        progress = self._progress.setdefault(phase, _Progress(now, now))
        if isinstance(event, StepStarted):
            progress.running.add((event.host, event.step))
            return
        progress.running.discard((event.host, event.step))
        progress.ended = now
        progress.has_changes |= event.state == "changed"
        progress.is_closed |= event.state in ("failed", "skipped")

    def take_complete(self, *, at_end: bool = False) -> list[tuple[str, float]]:
        """Return the title and duration of each complete phase that has not been returned before."""
        complete = []
        for phase in PHASES:
            progress = self._progress.get(phase)
            if progress is None or progress.is_closed or not progress.has_changes:
                continue
            if at_end or (phase.milestone in self._succeeded and not progress.running):
                progress.is_closed = True
                complete.append((phase.title, progress.ended - progress.began))
        return complete


@dataclasses.dataclass
class Schedule:
    """The time at which a line may be printed next. The pause doubles with every line, up to a limit."""

    due: float
    pause: float = _FIRST_PAUSE

    def take(self, now: float) -> bool:
        """Return whether a line is due, and if so, schedule the next one."""
        if now < self.due:
            return False
        self.due, self.pause = now + self.pause, min(2 * self.pause, _LONGEST_PAUSE)
        return True


class WaitTracker:
    """Selects the waits and the download progress that are worth a line.

    Many steps wait for the same cause at once, so only the oldest wait of each machine is reported. When that
    wait ends, the next one gets a few more seconds, because it usually ends right afterwards. A wait gets
    another line only for a state that it has not reported yet.
    """

    def __init__(self) -> None:
        self._waits: dict[str, dict[str, tuple[StepWaiting, float]]] = {}
        self._schedules: dict[str, Schedule] = {}
        self._reported: dict[tuple[str, str], set[StepWaiting]] = {}
        self._downloads = Schedule(float("-inf"))

    def record(self, event: StepWaiting | StepFinished, now: float, machine: str) -> None:
        """Record the latest state of a wait on `machine`, or the end of a step."""
        waits, key = self._waits.setdefault(machine, {}), f"{event.host} {event.step}"
        if isinstance(event, StepWaiting):
            waits[key] = (event, waits[key][1] if key in waits else now)
            self._schedules.setdefault(machine, Schedule(now + WAIT_THRESHOLD))
            return
        was_oldest = key == next(iter(waits), None)
        waits.pop(key, None)
        self._reported.pop((event.host, event.step), None)
        if not was_oldest:
            return
        was_reported = self._schedules.pop(machine).pause > _FIRST_PAUSE
        if waits:
            _, since = next(iter(waits.values()))
            self._schedules[machine] = Schedule((now if was_reported else since) + WAIT_THRESHOLD)

    def take_due(self, now: float) -> list[StepWaiting]:
        """Return the waits that should be reported now."""
        due = []
        for machine, schedule in self._schedules.items():
            wait, _ = next(iter(self._waits[machine].values()))
            reported = self._reported.setdefault((wait.host, wait.step), set())
            if wait not in reported and schedule.take(now):
                reported.add(wait)
                due.append(wait)
        return due

    def should_print(self, notice: Notice, now: float) -> bool:
        """Return whether a notice gets a line. Only download progress is ever left out."""
        return not isinstance(notice, DownloadProgress) or self._downloads.take(now)
