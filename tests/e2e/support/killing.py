"""Kill a command and rerun it once. The result must match a clean run, and a reset must remove all of it."""

from __future__ import annotations

import concurrent.futures
import dataclasses
import os
import queue
import random
import re
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TypeVar

from kubeboot.engine.failpoints import MESSAGE_PREFIX
from tests.e2e.support.harness import Machine, difference, snapshot
from tests.e2e.support.picture import picture

T = TypeVar("T")
RESET = ("kubeboot", "reset", "--yes")
PLACES = "/tmp/kubeboot-places"
SURVIVES = ("sh", "-c", '"$@"; exit $?', "sh")
"""When its command is killed, sudo dies from the same signal and sshd reports no exit code. A shell does."""
UNKNOWN_STEPS = re.compile(r"KUBEBOOT_FAIL: the plan has no step (.+)")
TRIES = 3
"""Attempts to hit a failure point. A run can skip one, since an already satisfied wait is a no-op."""
QUIET = 5.0
SETTLES = 60.0
"""Seconds allowed for the controllers to catch up after a run on a machine was killed."""


@dataclasses.dataclass(frozen=True)
class Trial:
    """A command on a machine, with the results of a clean run and its reset. `cp` is used for API queries."""

    machine: Machine
    argv: Sequence[str]
    cp: Machine
    forget: Callable[[], object]
    bare: dict[str, str]
    made: dict[str, str]
    places: Sequence[str]
    seconds: float
    reset_seconds: float

    @classmethod
    def clean(cls, machine: Machine, argv: Sequence[str], cp: Machine, forget: Callable[[], object]) -> Trial:
        """Run the command and a reset once without interruption, and record the results."""
        bare = snapshot(machine)
        places, seconds = timed(lambda: recorded(machine, *argv))
        nothing_to_do(machine, argv)
        made = settled(machine, cp)
        _, reset_seconds = timed(lambda: machine.run(*RESET))
        trial = cls(machine, argv, cp, forget, bare, made, places, seconds, reset_seconds)
        trial.back()
        return trial

    def case(self, kill: Callable[[], object], reset: float) -> None:
        """Kill the command, rerun it and compare. Then kill a reset partway, rerun it and compare."""
        kill()
        self.again()
        killed_after(self.machine, reset * self.reset_seconds, *RESET)
        self.back()

    def again(self) -> None:
        """Rerun the command once, and assert that the result matches a clean run."""
        self.machine.run(*self.argv)
        self.expect_clean_result()

    def expect_clean_result(self) -> None:
        """Assert that the machine and the cluster match the result of a clean run."""
        nothing_to_do(self.machine, self.argv)
        found = self.differs()
        assert not found, "not as after a clean run:\n" + "\n".join(found)

    def back(self) -> None:
        """Reset the machine, and assert that nothing is left behind."""
        self.machine.run(*RESET)
        left = difference(self.bare, snapshot(self.machine))
        assert not left, "not as before:\n" + "\n".join(left)
        self.forget()

    def differs(self, apart: str = "\n") -> list[str]:
        """Return the differences from a clean run after the controllers have caught up.

        Lines that match the regular expression `apart` are ignored.
        """
        end = time.monotonic() + SETTLES
        while True:
            lines = difference(self.made, picture(self.machine, self.cp))
            found = [line for line in lines if not re.search(apart, line)]
            if not found or time.monotonic() > end:
                return found
            time.sleep(1)


@dataclasses.dataclass(frozen=True)
class Case:
    """A way to kill a trial, and the fraction of the reset's duration after which the reset is killed."""

    name: str
    kill: Callable[[Trial], object]
    reset: float


def at_places(trial: Trial, seed: int) -> list[Case]:
    """Return cases that kill at one randomly chosen failure point of each step."""
    draw = random.Random(seed)  # noqa: S311
    return [Case(place, _at(place), draw.random()) for place in one_of_each(trial.places, seed)]


def _at(place: str) -> Callable[[Trial], object]:
    def kill(trial: Trial) -> None:
        for _ in range(TRIES):
            if killed(trial.machine, [place], *trial.argv):
                return
            trial.back()
        raise AssertionError(f"no run passed {place}")

    return kill


def at_times(trial: Trial, seed: int, number: int) -> list[Case]:
    """Return cases that kill a run at random times."""
    draw = random.Random(seed)  # noqa: S311
    times = [draw.uniform(0.1, trial.seconds) for _ in range(number)]
    return [Case(f"after {seconds:.2f} s", _after(seconds), draw.random()) for seconds in times]


def _after(seconds: float) -> Callable[[Trial], object]:
    return lambda trial: killed_after(trial.machine, seconds, *trial.argv)


def mine(cases: Sequence[Case]) -> list[Case]:
    """Return the cases selected by KUBEBOOT_SLICE (2/5 is the second of five) and KUBEBOOT_ONLY (a regex)."""
    number, of = map(int, os.environ.get("KUBEBOOT_SLICE", "1/1").split("/"))
    only = re.compile(os.environ.get("KUBEBOOT_ONLY", ""))
    return [case for case in cases[number - 1 :: of] if only.search(case.name)]


def side_by_side(makes: Sequence[Callable[[], Trial]]) -> list[Trial]:
    """Create trials on independent machines in parallel."""
    with concurrent.futures.ThreadPoolExecutor(len(makes)) as pool:
        return list(pool.map(lambda make: make(), makes))


def failures(trials: Sequence[Trial], cases: Iterable[Case]) -> list[str]:
    """Run each case on whichever trial's machine is free, and return a message for each failure."""
    left: queue.SimpleQueue[Case] = queue.SimpleQueue()
    for case in cases:
        left.put(case)
    with concurrent.futures.ThreadPoolExecutor(len(trials)) as pool:
        lanes = pool.map(lambda trial: list(_lane(trial, left)), trials)
        return [wrong for lane in lanes for wrong in lane]


def _lane(trial: Trial, left: queue.SimpleQueue[Case]) -> Iterator[str]:
    while not left.empty():
        try:
            case = left.get_nowait()
        except queue.Empty:
            return
        began = time.monotonic()
        wrong = _wrong(lambda case=case: trial.case(lambda: case.kill(trial), case.reset))  # type: ignore[misc]
        told = f"{trial.machine.name}: {case.name}, reset at {case.reset:.2f}: {wrong or 'as a clean run'}"
        print(f"{told} ({time.monotonic() - began:.0f} s, {left.qsize()} left)", flush=True)
        if wrong:
            yield told
            if stuck := _wrong(trial.back):
                yield f"{trial.machine.name} could not be used any more: {stuck}"
                return


def _wrong(target: Callable[[], object]) -> str:
    try:
        target()
    except Exception as error:
        return f"{type(error).__name__}: {error}"
    return ""


def killed(machine: Machine, places: Sequence[str], *command: str) -> str | None:
    """Run a command and kill it at one of these failure points. Return that point, or None if it finished.

    The plan of a rerun lacks the steps that only a first run has, so their failure points are omitted.
    """
    wanted = ",".join(f"{place}:kill" for place in places)
    done = machine.run(*SURVIVES, "env", f"KUBEBOOT_FAIL={wanted}", *command, check=False)
    if unknown := UNKNOWN_STEPS.search(done.err):
        steps = unknown[1].split(", ")
        return killed(machine, [place for place in places if place.rpartition(":")[0] not in steps], *command)
    died = [
        line.removeprefix(MESSAGE_PREFIX) for line in done.err.splitlines() if line.startswith(MESSAGE_PREFIX)
    ]
    assert died or done.code == 0, f"{wanted}: {done.code}\n{done.out}\n{done.err}"
    return died[0] if died else None


def killed_after(machine: Machine, seconds: float, *command: str) -> None:
    """Run a command, and kill it after this many seconds unless it has finished."""
    machine.run(*SURVIVES, "timeout", "-s", "KILL", f"{seconds:.2f}", *command, check=False)


def recorded(machine: Machine, *command: str) -> list[str]:
    """Run a command to completion, and return every failure point that it passed."""
    machine.run("env", f"KUBEBOOT_FAIL=record:{PLACES}", *command)
    found = machine.run("cat", PLACES).out.split()
    machine.run("rm", PLACES)
    return list(dict.fromkeys(found))


def timed(target: Callable[[], T]) -> tuple[T, float]:
    """Call `target`, and return its result and its duration in seconds."""
    began = time.monotonic()
    return target(), time.monotonic() - began


def settled(machine: Machine, cp: Machine) -> dict[str, str]:
    """Wait until the state of the machine and the cluster stops changing, and return that state."""
    before: dict[str, str] = {}
    while (now := picture(machine, cp)) != before:
        before = now
        time.sleep(QUIET)
    return now


def nothing_to_do(machine: Machine, command: Sequence[str]) -> None:
    """Assert that a dry run of the command reports no changes."""
    done = machine.run(*command, "--dry-run")
    assert "nothing would change" in (done.out + done.err).lower(), done.out + done.err


def one_of_each(places: Iterable[str], seed: int) -> list[str]:
    """Pick one random failure point of each step. The choice depends on the seed, not on the input order."""
    steps: dict[str, list[str]] = {}
    for place in sorted(places):
        steps.setdefault(place.rpartition(":")[0], []).append(place)
    draw = random.Random(seed)  # noqa: S311
    return [draw.choice(found) for found in steps.values()]
