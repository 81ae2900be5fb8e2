"""The bytes and the remaining time of each machine's running transfers."""

from __future__ import annotations

from kubeboot.engine.events import Transfer

_VERBS = {"site": "downloading", "workstation": "receiving"}
_LINE_INTERVAL = 15.0
"""Seconds between two lines about one machine."""
_MIB = 1 << 20


class TransferTracker:
    """Sums up the running transfers of each machine."""

    def __init__(self) -> None:
        self._running: dict[str, dict[str, Transfer]] = {}
        self._due: dict[str, float] = {}

    def record(self, event: Transfer) -> None:
        """Record the latest state of a transfer."""
        running = self._running.setdefault(event.host, {})
        running[event.name] = event
        if event.finished:
            del running[event.name]

    def describe(self, host: str) -> str:
        """Return the machine's progress, with the numbers first, because a row may be cut off."""
        running = list(self._running.get(host, {}).values())
        if not running:
            return ""
        size = f"{sum(each.done for each in running) / _MIB:.1f}"
        if all(each.total for each in running):
            size += f"/{sum(each.total for each in running) / _MIB:.1f}"
        estimates = [each.seconds_left for each in running if each.seconds_left is not None]
        minutes, seconds = divmod(max(estimates, default=0), 60)
        left = f", {f'{minutes}m' if minutes else ''}{seconds}s left" if estimates else ""
        files = ", ".join(f"{_VERBS[each.route]} {each.name.rpartition('/')[2]}" for each in running)
        return f"{size} MiB{left}: {files}"

    def take_lines(self, event: Transfer, now: float, machine: str | None = None) -> list[str]:
        """Record the event, and return its line if one is due. Several hosts can count as one `machine`."""
        self.record(event)
        machine = event.host if machine is None else machine
        if event.finished or not event.done or event.seconds_left == 0 or now < self._due.get(machine, now):
            return []
        self._due[machine] = now + _LINE_INTERVAL
        return [f"{event.host}  {self.describe(event.host)}"]
