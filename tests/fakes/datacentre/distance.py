"""Puts a distance between the workstation and a data centre, and counts sequential round trips.

Each exchange takes one unit of virtual time, so a command's duration is its longest chain of exchanges.
kubeboot's own SSH views decide what is sent and when, while the simulated machine supplies the values.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import inspect
import threading
import traceback
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from kubeboot.base import installation
from kubeboot.fleet.access import login
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.host.command import Result
from kubeboot.host.shell import read
from kubeboot.host.ssh import directories, many, sessions
from kubeboot.host.ssh.batch import BatchView
from kubeboot.host.ssh.host import SshView
from kubeboot.kube.clients import http
from tests.fakes.datacentre import boundary, threads
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.machine import Machine

TRIP = 2.0**-10
"""Seconds; too short for any timeout."""
LOGIN = 5
"""TCP, the versions and algorithms, the key exchange, the service request, and the authentication."""
SHELL = 2
"""A channel, and the start of sudo."""
_READS = {name for name, member in vars(HostView).items() if inspect.isfunction(member)} - {"dial"}


@dataclasses.dataclass
class Trips:
    """The exchanges of a command, as their start, their number of round trips, and a description."""

    exchanges: list[tuple[float, int, str]] = dataclasses.field(default_factory=list)
    commands: list[tuple[str, tuple[str, ...]]] = dataclasses.field(default_factory=list)
    """Each command with its machine, whether it ran alone or in a batch."""
    output: str = ""

    @property
    def sequential(self) -> int:
        return len({round(at / TRIP) + each for at, count, _ in self.exchanges for each in range(count)})

    def __str__(self) -> str:
        return "\n".join(f"{(at - self.exchanges[0][0]) / TRIP:.0f} {text}" for at, _, text in self.exchanges)

    def take(self, count: int, text: str) -> None:
        codes = [frame.f_code for frame, _ in traceback.walk_stack(None)]
        callers = [f"{Path(each.co_filename).stem}.{each.co_name}" for each in codes if _is_caller(each)]
        self.exchanges.append((threads.monotonic(), count, f"{text} for {' < '.join(callers[:3])}"))
        threads.Threads.active.note_progress()
        threads.sleep(count * TRIP)
        threads.Threads.active.note_progress()


def _is_caller(code: Any) -> bool:
    path = code.co_filename.removeprefix(str(installation.PACKAGE))
    return path.startswith(("/oper", "/cl", "/fleet", "/comp", "/pre", "/steps", "/kube/o", "/kube/r"))


class _Lanes:
    """Shells or connections. Each serves one exchange at a time, and is kept once it has been opened."""

    def __init__(self, limit: int, open_one: Callable[[], None]) -> None:
        self._free, self._open, self._idle = threading.Semaphore(limit), open_one, 0

    def add(self) -> None:
        self._open()
        self._idle += 1

    @contextlib.contextmanager
    def use(self) -> Iterator[None]:
        with self._free:
            if self._idle:
                self._idle -= 1
            else:
                self._open()
            yield
            self._idle += 1


class _Connection:
    def __init__(self, machine: Machine, trips: Trips) -> None:
        self.machine, self.name, self.trips = machine, machine.name, trips
        self._log_in = functools.cache(lambda: trips.take(LOGIN, f"{self.name}: login"))
        self._shells = _Lanes(sessions.CHANNELS, lambda: trips.take(SHELL, f"{self.name}: shell"))

    def spare_view(self) -> _Distant:
        self._shells.add()
        return _Distant(BatchView(self))

    def run(self, argv: tuple[str, ...], *_: object) -> Result:
        return self.run_each([argv])[0]

    def run_each(self, commands: Sequence[tuple[str, ...]], *_: object) -> list[Any]:
        self._log_in()
        self.trips.commands += ((self.name, argv) for argv in commands)
        words = (word for argv in commands for word in argv[3 * (argv[0] == "sh") :] if "\n" not in word)
        with self._shells.use():
            self.trips.take(1, f"{self.name}: {' '.join(words)[:150]}")
        return [self.machine if argv[3:4] == ("entries",) else _empty_answer(argv) for argv in commands]


def _empty_answer(argv: tuple[str, ...]) -> Result:
    """systemctl prints a block even for an unknown unit. Without it, each unit would be read again."""
    if read.UNIT_MANY not in argv:
        return Result(0, b"", b"")
    separator, _, *units = argv[4:]
    blocks = "\n".join("LoadState=not-found\n" for _ in units)
    return Result(0, "\n".join((*units, separator, blocks)).encode(), b"")


class _Distant:
    """A machine whose reads take as long as those of an SSH view."""

    def __init__(self, view: Any) -> None:
        self._view, self.connection = view, view.connection
        if isinstance(view, BatchView):
            self.fetch = view.fetch

    def __getattr__(self, name: str) -> Any:
        member = getattr(self.connection.machine, name)
        if name not in _READS:
            return member

        def delayed(*arguments: object, **options: object) -> object:
            with contextlib.suppress(CommandFailed):
                getattr(self._view, name)(*arguments, **options)
            return member(*arguments, **options)

        return delayed

    def dial(self, address: str, port: int, timeout: float = 5.0) -> Any:
        if not _is_in_session.value:
            self.connection.trips.take(2, f"{self.name}: a connection to port {port}, and its first reply")
        return self.connection.machine.dial(address, port, timeout)


class _Flag(threading.local):
    value = False


_is_in_session = _Flag()


def _copy(paths: tuple[str, ...], machine: Any, _: Result) -> directories.Directories:
    entries = {path: dict.fromkeys(machine.listdir(path), b"0 0 0 0\n") for path in paths}
    return directories.Directories(
        entries, {f"{path}/{name}": b"" for path in paths for name in entries[path]}
    )


def _delayed(request: Callable[..., http.Response], trips: Trips) -> Callable[..., http.Response]:
    def handshake() -> None:
        trips.take(2, "a tunnel and its TLS handshake")

    def send(session: Any, method: str, path: str, *more: object, **options: object) -> http.Response:
        with vars(session).setdefault("lanes", _Lanes(http.CONNECTIONS, handshake)).use():
            trips.take(1, f"{method} {path}")
        _is_in_session.value = True
        try:
            return request(session, method, path, *more, **options)
        finally:
            _is_in_session.value = False

    return send


def measure(centre: DataCentre, line: str) -> Trips:
    """Run a command, and return its round trips."""
    trips, connected = Trips(), boundary.connected

    @contextlib.contextmanager
    def distant(*arguments: Any) -> Iterator[None]:
        with connected(*arguments):
            find = login.open_host
            with boundary.replacing(
                (login, "open_host", lambda *given: _Distant(SshView(_Connection(find(*given), trips)))),
                (ConnectedMachine, "view", lambda each: _Distant(BatchView(each.host.connection))),
                (ConnectedMachine, "spare_view", lambda each: each.host.connection.spare_view()),
                (many, "run_each", _Connection.run_each),
                (directories, "parse", _copy),
                (http.Session, "request", _delayed(http.Session.request, trips)),
                (threads, "_READING_POOLS", ()),
                (functools.cached_property, "__get__", _get_in_turn),
            ):
                yield

    with boundary.replacing((boundary, "connected", distant)):
        trips.output = centre.run(line).text
    return trips


def _get_in_turn(descriptor: Any, instance: Any, _: object = None) -> Any:
    """A cached_property as in Python 3.11, whose one lock for all instances here waits in virtual time."""
    if instance is None:
        return descriptor
    with vars(descriptor).setdefault("turn", threading.Semaphore()):
        if descriptor.attrname not in vars(instance):
            vars(instance)[descriptor.attrname] = descriptor.func(instance)
        return vars(instance)[descriptor.attrname]
