"""Every display shows the bytes and the remaining time of a transfer."""

from __future__ import annotations

import json
from unittest import mock

from kubeboot.cli.output import json_lines, live, plain
from kubeboot.engine.events import Event, HostStage
from kubeboot.fleet.runs.transfers import Transfers

MIB = 1 << 20
FIRST = "1.0/40.0 MiB, 1m18s left: receiving kubelet"


def upload() -> list[tuple[float, Event]]:
    """Send 40 MiB at half a MiB per second."""
    now = 0.0
    events: list[tuple[float, Event]] = []
    transfers = Transfers("w-1", lambda event: events.append((now, event)), lambda: now)
    for _ in transfers.sending("kubelet", [bytes(MIB)] * 40, 40 * MIB):
        now += 2
    return events


def test_plain_output_has_a_line_now_and_then() -> None:
    times, events = zip(*upload(), strict=True)
    formatter = plain.LineFormatter(mock.Mock(), False, iter(times).__next__)
    lines = [line for event in events for line in formatter.format_event(event)]
    assert (lines[0], len(lines)) == (f"w-1  {FIRST}", 5)


def test_the_live_row_shows_a_transfer_until_it_ends() -> None:
    board, events = live.FleetBoard(mock.Mock(), lambda: 0.0), upload()
    board.update(HostStage("w-1", "preparing"))
    board.update(events[0][1])
    assert board.rows(120)[0].endswith(FIRST)
    board.update(events[-1][1])
    assert "MiB" not in board.rows(120)[0]


def test_json_has_the_numbers() -> None:
    console = mock.Mock()
    json_lines.JsonReporter(console).show(upload()[0][1])
    wanted = {"kind": "Transfer", "bytes": MIB, "totalBytes": 40 * MIB, "remainingSeconds": 78}
    assert json.loads(console.print_data.call_args.args[0]).items() >= wanted.items()
