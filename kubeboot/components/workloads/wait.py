"""A wait for workloads: its time limit, its progress lines and its error."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from kubeboot.base import errors, timeouts, waiting
from kubeboot.components.workloads import shortfalls
from kubeboot.components.workloads.ledger import Ledger
from kubeboot.components.workloads.shares import Standing

INTERVAL = 0.2
"""Seconds between two updates of the view, each of which watches for a second."""


class Wait:
    """Several threads may share it while they read the view. `tell` prints what it is waiting for."""

    def __init__(self, ledger: Ledger, tell: Callable[[str], None]) -> None:
        self._ledger, self._tell = ledger, tell
        self._deadline = waiting.Deadline(ledger.seconds)
        self._restarted = 0.0
        self._told: set[str] = set()

    @property
    def seconds(self) -> float:
        """The time since the last progress."""
        return self._deadline.elapsed - self._restarted

    @property
    def has_expired(self) -> bool:
        return not self._deadline.remaining

    def restart(self) -> None:
        """Note that the run has made progress."""
        self._restarted = self._deadline.elapsed
        self._deadline.seconds = self._restarted + timeouts.scaled(self._ledger.seconds)

    def report(self, lacking: Sequence[Standing], failed: Sequence[str] = ()) -> None:
        """Print each state once, unless it ends quickly."""
        is_ending = self._told and lacking and all(map(shortfalls.is_settling, lacking))
        if self.seconds >= waiting.QUIET_SECONDS and not is_ending:
            state = shortfalls.summarize(lacking, failed)
            if state not in self._told:
                self._told.add(state)
                self._tell(f"waiting up to {self._deadline.remaining:.0f}s: {state}")

    def until(
        self,
        find_lacking: Callable[[], Sequence[Standing]],
        find_failed: Callable[[], Sequence[str]] = tuple,
        *,
        is_quiet: bool = False,
    ) -> None:
        """Wait until the current view shows no such workloads or Nodes. Raise NotRecovered at the limit."""
        lacking: Sequence[Standing] = ()
        failed: Sequence[str] = ()

        def probe() -> waiting.NotYet | None:
            nonlocal lacking, failed
            with self._ledger.current():
                lacking, failed = find_lacking(), find_failed()
                if not (lacking or failed):
                    return None
                if not is_quiet:
                    self.report(lacking, failed)
                return waiting.NotYet("")

        expired = waiting.poll(
            probe, "the workloads", self._deadline, interval=INTERVAL, report=waiting.silently
        )
        if expired is not None:
            raise expired.error or self.error(lacking, failed)

    def error(self, lacking: Sequence[Standing], failed: Sequence[str] = ()) -> errors.TimedOut:
        return shortfalls.explain(self._ledger.view.api, lacking, failed, self.seconds)
