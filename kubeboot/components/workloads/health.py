"""Whether a pod is ready, starting or failing, as a function of what a run has seen of it."""

from __future__ import annotations

import enum
import math
from typing import NamedTuple

from kubeboot.components.workloads.replicas import CRASH_LOOP, Replica

STEADY = 2.0
"""Seconds for which a pod must stay ready. Without a probe, even a crashing container is ready briefly."""
DOUBTFUL = 20.0
"""The same for a pod that has crashed, or whose status may be older than its kubelet."""
OUTLASTS = 1.5
"""A container is flapping until it has run this many times as long as before its crash."""


class Health(enum.Enum):
    READY = enum.auto()
    STARTING = enum.auto()
    LEAVING = enum.auto()
    CRASHED = enum.auto()
    FAILING = enum.auto()


class Sighting(NamedTuple):
    """A pod at one moment. Times are in seconds."""

    pod: Replica
    report_age: float = math.inf
    """For how long the kubelet's report has been the same. It is infinite if the run has seen no other."""
    uptime: float = math.inf
    """For how long its container has run since a crash that no reboot explains."""
    is_late: bool = False
    """Whether it has been unready for longer than a pod may take to start."""
    is_taken: bool = False
    """Whether the run is evicting it."""
    is_doubted: bool = False
    """Whether its report may be out of date, because its kubelet restarts."""
    is_awaited: bool = False
    """Whether the run has waited for it to become ready, so far in vain."""
    is_cut_off: bool = False
    """Whether its Node is down."""
    is_given_up: bool = False
    """Whether the run does not wait for that Node's return."""


def judge(seen: Sighting, min_ready: float = 0) -> Health:
    """Return the health of a pod whose controller has this minReadySeconds."""
    pod, uptime = seen.pod, seen.uptime
    if seen.is_taken and not pod.is_terminating:
        return Health.LEAVING
    if seen.is_doubted:
        return Health.STARTING
    if seen.is_cut_off and not pod.is_pending:
        return Health.FAILING
    if pod.crash and uptime < (pod.crash.seconds * OUTLASTS if pod.is_ready else CRASH_LOOP):
        return Health.CRASHED
    if pod.is_ready:
        needed = max(DOUBTFUL if uptime < CRASH_LOOP else STEADY, min_ready)
        is_steady = min(seen.report_age, uptime) >= needed
        return Health.READY if is_steady else Health.CRASHED if uptime < DOUBTFUL else Health.STARTING
    if seen.is_late:
        return Health.FAILING
    return Health.LEAVING if pod.is_terminating else Health.STARTING
