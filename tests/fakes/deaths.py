"""Failpoint callbacks for in-memory runs: one records the failpoints, the other kills the run at one."""

from __future__ import annotations

import threading

from kubeboot.engine.failpoints import LeavePartialState

Place = tuple[str, str]


class Killed(BaseException):
    """Simulates SIGKILL: no handler catches this exception, and the run changes nothing afterwards."""


class Recorder:
    """Records the failpoints of a run in the order in which they are reached."""

    def __init__(self) -> None:
        self.places: list[Place] = []

    def __call__(self, step: str, operation: str, leave: LeavePartialState) -> None:
        self.places.append((step, operation))


class Killer:
    """Kills the run at one failpoint."""

    def __init__(self, place: Place, stop: threading.Event) -> None:
        self._place = place
        self._stop = stop
        self.done = False

    def __call__(self, step: str, operation: str, leave: LeavePartialState) -> None:
        if self.done:
            raise Killed
        if (step, operation) == self._place:
            leave()
            self.done = True
            self._stop.set()
            raise Killed
