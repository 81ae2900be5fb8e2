"""Makes kubeboot's own requests to the API and to etcd, and its reads over SSH, fail temporarily.

A `Call` is a kind of request together with the two functions that made it. A `Plan` decides which ones fail.
It also has the faults in which every request succeeds: torn reads of etcd's file, and a lagging watch cache.
"""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import functools
import inspect
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import kubeboot
from kubeboot.base import errors
from kubeboot.fleet.access import login
from kubeboot.host import command
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.host.ssh import many
from kubeboot.host.ssh.host import SshView
from kubeboot.kube.clients import http
from tests.fakes.datacentre import boundary, threads, torn_reads, watches
from tests.fakes.datacentre.machine import Machine

_PACKAGE = f"{Path(kubeboot.__file__).parent}/"
_PLUMBING = (
    "kube/clients/", "kube/etcd/etcd_client", "host/", "engine/execute", "read_only",
    "retries", "waiting", "unknown",
)  # fmt: skip
_READS = {name for name, member in vars(HostView).items() if inspect.isfunction(member)} - {"dial"}
SSH_READ = "SSH read"
STALL, STALL_PERIOD = 12.0, 60.0


class Fault(enum.Enum):
    BEFORE = "times out before the server's work"
    AFTER = "times out after the server's work"
    BUSY = "is answered with an error of etcd"


class Call(NamedTuple):
    what: str
    callers: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.what} of {' < '.join(self.callers)}"

    @property
    def faults(self) -> tuple[Fault, ...]:
        """A read leaves no trace, so it does not matter when it times out."""
        if self.what == "readiness check":
            return Fault.BEFORE, Fault.BUSY
        return (Fault.BEFORE,) if self.what in ("GET", SSH_READ) else (Fault.BEFORE, Fault.AFTER)


@dataclasses.dataclass
class Plan:
    """Fails the first request of each chosen call, or all of them. It records what happens."""

    fault: Fault = Fault.BEFORE
    chooses: Callable[[Call], bool] = lambda _: False
    is_permanent: bool = False
    longest_timeout: float = 60.0
    stalls_from: float | None = None
    """No request is answered for STALL seconds from this moment of the command, and so in every period."""
    lags_from: float | None = None
    """No event reaches the watch caches for `lag` seconds from this moment, and so in every period."""
    lag: float = STALL
    torn_reads: float = 0
    """After each of so many reads of its file, a member with a quorum commits several transactions."""
    database_reads: Counter[str] = dataclasses.field(default_factory=Counter)
    """How often each of these files was read."""
    has_ssh: bool = False
    """Whether reads over SSH are calls too."""
    calls: dict[Call, None] = dataclasses.field(default_factory=dict)
    failed: list[Call] = dataclasses.field(default_factory=list)
    given_up: list[str] = dataclasses.field(default_factory=list)
    """The errors of the requests that kubeboot has repeated in vain."""
    _start: float = 0.0

    def takes(self, what: str) -> bool:
        """Return whether the calling thread's request fails."""
        call = Call(what, _callers())
        self.calls[call] = None
        if not self.chooses(call) or (call in self.failed and not self.is_permanent):
            return False
        self.failed.append(call)
        return True

    def stall(self) -> float:
        """Return the seconds until the current stall ends."""
        since = -1.0 if self.stalls_from is None else threads.monotonic() - self._start - self.stalls_from
        return max(STALL - since % STALL_PERIOD, 0.0) if since >= 0 else 0.0

    def lag_from_now(self, centre: Any) -> None:
        self.lags_from = centre.now - self._start

    def lags_since(self, server: Any) -> float | None:
        """Return the time at which the current lag began."""
        now, first = server.machine.centre.now, self._start + (self.lags_from or 0.0)
        if self.lags_from is None or now < first:
            return None
        began = first if self.lag >= STALL_PERIOD else first + (now - first) // STALL_PERIOD * STALL_PERIOD
        return began if now < began + self.lag else None


def _callers() -> tuple[str, ...]:
    found: list[str] = []
    frame: Any = sys._getframe(2)
    while frame and len(found) < 2:
        code, frame = frame.f_code, frame.f_back
        path = code.co_filename.removeprefix(_PACKAGE)
        if path != code.co_filename and not path.startswith(_PLUMBING) and not code.co_name.startswith("<"):
            found.append(f"{path}:{code.co_qualname}")
    return tuple(found)


def _disturbed(request: Callable[..., http.Response], plan: Plan) -> Callable[..., http.Response]:
    def send(
        session: Any,
        method: str,
        path: str,
        body: Any = None,
        headers: Any = None,
        timeout: float = http.ANSWER,
        *_: object,
        **__: object,
    ) -> http.Response:
        is_check, is_etcd = path.startswith("/readyz"), path.startswith("/v3/")
        stall = 0.0 if is_etcd or session.endpoint.server.startswith("http:") else plan.stall()
        if plan.takes("readiness check" if is_check else path if is_etcd else method):
            if plan.fault is Fault.BUSY:
                return http.Response(500, b"[-]etcd failed" if is_check else _LEADER_CHANGED)
            if plan.fault is Fault.AFTER:
                request(session, method, path, body, headers)
        elif stall < timeout:
            if stall:
                threads.sleep(stall)
            return request(session, method, path, body, headers)
        _pass(min(timeout, plan.longest_timeout))
        with session._named_errors():
            raise TimeoutError

    return send


_LEADER_CHANGED = b'{"message": "etcdserver: leader changed"}'


class _SlowConnection:
    """Lets one command time out, or all of them. The others print nothing."""

    def __init__(self, name: str, plan: Plan) -> None:
        self.name, self._plan, self._is_slow = name, plan, True

    def run(self, argv: tuple[str, ...], *_: object) -> command.Result:
        if not self._is_slow:
            return command.Result(0, b"", b"")
        self._is_slow = self._plan.is_permanent
        _pass(min(30.0, self._plan.longest_timeout))
        raise command.timeout_error(argv, 30.0, self.name)

    def run_each(self, batch: list[tuple[str, ...]], *_: object) -> list[command.Result]:
        return [self.run(argv) for argv in batch]


class _SlowMachine:
    """A failing read passes through kubeboot's own SSH view, and then takes its value from the machine."""

    def __init__(self, machine: Any, plan: Plan) -> None:
        self._machine, self._plan = machine, plan

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._machine, name)

        def read(*arguments: object, **options: object) -> object:
            if self._plan.takes(SSH_READ):
                view = SshView(_SlowConnection(self._machine.name, self._plan))
                with contextlib.suppress(CommandFailed, ValueError):  # it cannot parse the empty output
                    getattr(view, name)(*arguments, **options)
            return member(*arguments, **options)

        return read if name in _READS else member


def _read_part(machine: Machine, writers: torn_reads.Writers, *arguments: Any) -> bytes | None:
    return writers.read_part(machine, *arguments)


def _pass(seconds: float) -> None:
    threads.Threads.active.note_progress()
    threads.sleep(seconds)


@contextlib.contextmanager
def injected(plan: Plan) -> Iterator[Plan]:
    """Apply the plan to the commands that a data centre runs within the block."""
    connected, record_attempts = boundary.connected, errors.KubebootError.record_attempts

    def give_up(error: errors.KubebootError, seconds: float) -> None:
        record_attempts(error, seconds)
        plan.given_up.append(f"{' < '.join(_callers())}: {error.message}")

    @contextlib.contextmanager
    def disturbed(centre: Any, here: Any) -> Iterator[None]:
        plan._start = centre.now
        with connected(centre, here):
            find = functools.cache(lambda machine: _SlowMachine(machine, plan) if plan.has_ssh else machine)
            open_host, writers = login.open_host, torn_reads.Writers(plan.torn_reads, Machine.read_part)
            plan.database_reads = writers.requests
            with boundary.replacing(
                (http.Session, "request", _disturbed(http.Session.request, plan)),
                (login, "open_host", lambda *given: find(open_host(*given))),
                (Machine, "read_part", functools.partialmethod(_read_part, writers)),
                (watches, "lags_since", plan.lags_since),
                (many, "run_each", _SlowConnection.run_each),
                (errors.KubebootError, "record_attempts", give_up),
            ):
                yield

    with boundary.replacing((boundary, "connected", disturbed)):
        yield plan
