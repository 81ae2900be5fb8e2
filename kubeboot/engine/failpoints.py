"""Failpoints: places where a test can make a run fail, with KUBEBOOT_FAIL=STEP:OPERATION:MODE.

The target of each step is wrapped, so every call that changes something is a failpoint, even in new steps.
OPERATION is one of

    journal    the undo is on disk, nothing is changed yet
    before-N   before the step's N-th change (of a file, a unit, an object …)
    between-N  the new file is written under its temporary name and not renamed yet
    after-N    the change is made, but the step has not received the result yet
    settle     everything is done, and the step waits

MODE is `kill` (SIGKILL), `error` or `hang`. Of several comma-separated failpoints, the first one reached
fires and is printed on stderr. `KUBEBOOT_FAIL=record:FILE` appends every failpoint that a run passes to
FILE, as STEP:OPERATION. Nothing is wrapped unless the variable is set.
"""

from __future__ import annotations

import dataclasses
import itertools
import os
import posixpath
import re
import signal
import threading
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, Literal, Protocol, cast

from kubeboot.base import errors
from kubeboot.engine.step import Target
from kubeboot.host import transfer
from kubeboot.host.api import HOST_WRITES, HostTarget, write_methods
from kubeboot.kube.clients.api import Api, WatchableApi
from kubeboot.kube.etcd.etcd_api import Etcd, EtcdView

VARIABLE = "KUBEBOOT_FAIL"
MODES = ("kill", "error", "hang")
_OPERATION = re.compile(r"journal|settle|(before|between|after)-[1-9]\d*")
_RECORD = "record:"
MESSAGE_PREFIX = "KUBEBOOT_FAIL: at "
_HINT = f"{VARIABLE}=STEP:OPERATION:MODE, as in {VARIABLE}=kubelet/config:between-1:kill"


@dataclasses.dataclass(frozen=True)
class Failpoint:
    """Where to fail, and how."""

    step: str
    operation: str
    mode: Literal["kill", "error", "hang"]

    def fail(self, leave: LeavePartialState) -> None:
        """Print the failpoint on stderr, unbuffered, and fail."""
        leave()
        os.write(2, f"{MESSAGE_PREFIX}{self.step}:{self.operation}\n".encode())
        if self.mode == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        if self.mode == "error":
            raise errors.KubebootError(
                f"failing at {self.operation}, as requested by {VARIABLE}", reason="KB_FAILPOINT"
            )
        threading.Event().wait()


@dataclasses.dataclass(frozen=True)
class Failpoints:
    """Fails at the first of these failpoints that the run reaches."""

    points: tuple[Failpoint, ...]

    def reach(self, step: str, operation: str, leave: LeavePartialState) -> None:
        for point in self.points:
            if (step, operation) == (point.step, point.operation):
                point.fail(leave)


@dataclasses.dataclass(frozen=True)
class Recorder:
    """Appends each failpoint that a run passes to a file."""

    path: str

    def reach(self, step: str, operation: str, leave: LeavePartialState) -> None:
        """Write one line with a single short append, so that the lines of several threads do not mix."""
        with Path(self.path).open("a", encoding="utf-8") as file:
            file.write(f"{step}:{operation}\n")


def parse(text: str) -> Failpoints | Recorder:
    """Parse the value of the variable. Raise UsageProblem if it is invalid."""
    if text.startswith(_RECORD) and len(text) > len(_RECORD):
        return Recorder(text.removeprefix(_RECORD))
    return Failpoints(tuple(_parse_failpoint(entry, text) for entry in text.split(",")))


def _parse_failpoint(entry: str, text: str) -> Failpoint:
    step, operation, mode = ("", "", *entry.rsplit(":", 2))[-3:]  # a step's id may have colons
    if not step or not _OPERATION.fullmatch(operation) or mode not in MODES:
        problem = (
            f"{mode!r} is not one of {', '.join(MODES)}"
            if step and mode not in MODES
            else "no such failpoint"
        )
        raise errors.UsageProblem(f"{VARIABLE}={text}: {problem}", hint=_HINT, reason="KB_FAILPOINT")
    return Failpoint(step, operation, cast(Literal["kill", "error", "hang"], mode))


def parse_environment(environ: Mapping[str, str]) -> Failpoints | Recorder | None:
    """Return the failpoints in the environment, if any. Raise UsageProblem if the variable is invalid."""
    text = environ.get(VARIABLE)
    return parse(text) if text else None


def create_hook(environ: Mapping[str, str], steps: Iterable[str] | None = None) -> FailpointHook:
    """Return the hook for a run with these steps. Raise UsageProblem if a failpoint refers to another step.

    In a fleet, a failpoint may refer to a step of another machine, so `steps` is omitted there.
    """
    failpoints = parse_environment(environ)
    if failpoints is None:
        return NO_FAILPOINTS
    known = frozenset(steps or ())
    points = failpoints.points if isinstance(failpoints, Failpoints) and steps is not None else ()
    if unknown := [point.step for point in points if point.step not in known]:
        raise errors.UsageProblem(
            f"{VARIABLE}: the plan has no step {', '.join(unknown)}", hint=_HINT, reason="KB_FAILPOINT"
        )
    return FailpointCallback(failpoints.reach)


# The failpoints of a run: around each change that a step makes, and between the phases of the engine.

LeavePartialState = Callable[[], object]
"""Creates the partial state of a failpoint, such as a temporary file, before the run fails there."""
PlaceCallback = Callable[[str, str, LeavePartialState], None]
"""Called at each failpoint, with the step's id and the operation."""
API_WRITES = write_methods(Api, WatchableApi)
ETCD_WRITES = write_methods(Etcd, EtcdView) - {"exclusively"}
_ATOMIC_WRITES = frozenset({"write", "put", "symlink"})
"""Methods that write a temporary file and rename it."""


class FailpointHook(Protocol):
    """The interface that the engine calls at each failpoint of a run."""

    def reached(self, step: str, operation: str) -> None: ...
    def wrap(self, step: str, target: Target) -> Target:
        """Return the target for `apply`, wrapped if there are failpoints."""
        ...


class _NoFailpoints:
    def reached(self, step: str, operation: str) -> None:
        pass

    def wrap(self, step: str, target: Target) -> Target:
        return target


NO_FAILPOINTS = _NoFailpoints()


@dataclasses.dataclass(frozen=True)
class FailpointCallback:
    """Calls a function at every failpoint of every step."""

    reach: PlaceCallback

    def reached(self, step: str, operation: str) -> None:
        self.reach(step, operation, lambda: None)

    def wrap(self, step: str, target: Target) -> Target:
        """Wrap the target. Changes to the machine, the API and etcd share one counter."""
        count = itertools.count(1)
        return Target(
            cast(HostTarget, _Wrapper(target.host, HOST_WRITES, step, count, self.reach)),
            cast(Api, _Wrapper(target.api, API_WRITES, step, count, self.reach)),
            cast(Etcd, _Wrapper(target.etcd, ETCD_WRITES, step, count, self.reach)),
        )


class _Wrapper:
    """Forwards to another object, with a failpoint before and after each method in `writes`."""

    def __init__(
        self,
        inner: HostTarget | Api | Etcd,
        writes: frozenset[str],
        step: str,
        count: Iterable[int],
        reach: PlaceCallback,
    ) -> None:
        self._inner = inner
        self._writes = writes
        self._step = step
        self._count = iter(count)
        self._reach = reach

    def __getattr__(self, name: str) -> object:
        attribute = getattr(self._inner, name)
        return self._wrap(name, attribute) if name in self._writes else attribute

    def _wrap(self, name: str, change: Callable[..., object]) -> Callable[..., object]:
        def call(*args: Any, **options: Any) -> object:  # noqa: ANN401 - passed on unchanged
            number = next(self._count)
            self._reach(self._step, f"before-{number}", lambda: None)
            if name in _ATOMIC_WRITES:
                self._reach(
                    self._step, f"between-{number}", lambda: self._write_temporary(name, *args, **options)
                )
            result = change(*args, **options)
            self._reach(self._step, f"after-{number}", lambda: None)
            return result

        return call

    def _write_temporary(self, name: str, path: str, content: object, *_: object, **__: object) -> None:
        """Create the temporary file as it is before its rename. A streamed file is still empty."""
        directory, base = posixpath.split(path)
        temporary = posixpath.join(directory, transfer.temporary_name(base, "0" * 8))
        host = cast(HostTarget, self._inner)
        if name == "symlink":
            host.symlink(temporary, str(content))
        else:
            host.write(temporary, content if isinstance(content, bytes) else b"", 0o600)
