"""Prints a warning that applies to several machines once, with their names."""

from __future__ import annotations

import dataclasses
import textwrap
import threading
import time
from collections.abc import Callable

from kubeboot.cli.output import text
from kubeboot.cli.output.api import Reporter
from kubeboot.engine.events import (
    CHECKING_STAGES,
    PREFLIGHT,
    STOPPING,
    Event,
    HostFinished,
    HostStage,
    Notice,
    RunFinished,
    RunStarted,
)

DELAY = 2.0
"""Seconds for which a warning is held, so that machines that work in parallel can report it too."""
PREFLIGHT_DELAY = 20.0
"""The longest delay of a preflight warning while other machines have not been checked yet."""
_POLL_INTERVAL = 0.25
_REMINDER_WIDTH = 60


@dataclasses.dataclass
class _Warning:
    """The machines that have reported one message."""

    since: float
    is_from_preflight: bool
    held: set[str] = dataclasses.field(default_factory=set)
    printed: set[str] = dataclasses.field(default_factory=set)


class WarningGrouper:
    """Passes events on to a reporter, but holds a machine's warning while others may still report it.

    Machines that report it after it was printed, as in a rolling change, share one short line at the end.
    Nothing is held beyond a prompt, Ctrl-C or the end of the run. A plan changes nothing, so its warnings
    have no time limit and appear above its summary.
    """

    def __init__(
        self, reporter: Reporter, *, is_plan: bool = False, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._reporter = reporter
        self._is_plan = is_plan
        self._clock = clock
        self._warnings: dict[str, _Warning] = {}
        self._general: set[Notice] = set()  # printed warnings that name no machine
        self._hosts: frozenset[str] = frozenset()
        self._unchecked: dict[str, str] = {}  # the stages of machines that may still reach preflight
        self._is_stopping = False
        self._lock = threading.RLock()  # a signal handler may emit an event while its thread prints one
        self._stop: threading.Event | None = None

    def show(self, event: Event) -> None:
        """Hold a machine's warning, or pass the event on."""
        with self._lock:
            if isinstance(event, Notice) and event.level == "warning":
                if event.host:
                    self._hold(event)
                    return
                if event in self._general:
                    return
                self._general.add(event)
            self._follow(event)
            self._reporter.show(event)

    def close(self) -> None:
        """Print all held warnings, and close the reporter."""
        with self._lock:
            try:
                self._print_all()
            finally:
                self._reporter.close()

    def _hold(self, notice: Notice) -> None:
        new = _Warning(self._clock(), self._unchecked.get(notice.host) == PREFLIGHT)
        warning = self._warnings.setdefault(notice.message, new)
        warning.held |= {notice.host} - warning.printed
        is_complete = bool(self._hosts) and self._hosts <= warning.held | warning.printed
        if self._is_stopping or len(self._hosts) == 1 or (is_complete and not self._is_plan):
            self._print(notice.message, warning)
        elif self._stop is None and not self._is_plan:
            self._stop = threading.Event()
            threading.Thread(target=self._watch, args=(self._stop,), name="warnings", daemon=True).start()

    def _follow(self, event: Event) -> None:
        match event:
            case RunStarted():
                self._print_all()
                self._hosts, self._unchecked = frozenset(event.hosts), dict.fromkeys(event.hosts, "")
            case RunFinished():
                self._print_all()
            case HostStage() if event.stage in CHECKING_STAGES:
                self._unchecked[event.host] = event.stage
            case HostStage() | HostFinished():
                self._unchecked.pop(event.host, None)
                if isinstance(event, HostStage):
                    self._print_due(delay=0.0)  # the machine is about to change
            case Notice() if event == STOPPING:
                self._is_stopping = True  # a second Ctrl-C exits without closing the reporter
                self._print_all()
            case _:
                pass

    def _watch(self, stop: threading.Event) -> None:
        while not stop.wait(_POLL_INTERVAL):
            with self._lock:
                self._print_due(DELAY)

    def _print_due(self, delay: float) -> None:
        for message, warning in () if self._is_plan else tuple(self._warnings.items()):
            if warning.printed:
                continue
            expects_more = warning.is_from_preflight and self._unchecked.keys() - warning.held
            if self._clock() - warning.since >= (PREFLIGHT_DELAY if expects_more else delay):
                self._print(message, warning)

    def _print_all(self) -> None:
        stop, self._stop = self._stop, None
        if stop is not None:
            stop.set()
        for message, warning in tuple(self._warnings.items()):
            self._print(message, warning)

    def _print(self, message: str, warning: _Warning) -> None:
        hosts, warning.held = warning.held, set()
        if not hosts:
            return
        if warning.printed:
            message = f"as above ({textwrap.shorten(message, _REMINDER_WIDTH, placeholder=' ...')})"
        warning.printed |= hosts
        self._reporter.show(Notice("warning", message, text.format_hosts(hosts)))
