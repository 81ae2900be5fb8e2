"""The link and the report of tests/bench/distant."""

from __future__ import annotations

import pytest

from tests.bench import distant_main
from tests.bench.distant_main import Sample
from tests.bench.link import Direction

FRAME = bytes(1250)


def test_a_frame_waits_for_earlier_ones_and_then_for_the_distance() -> None:
    uplink = Direction(delay=0.025, bits_per_second=1e6)
    uplink.send(FRAME, now=1.0)
    uplink.send(FRAME, now=1.0)
    assert [len(list(uplink.arrived(now))) for now in (1.034, 1.036, 1.044, 1.046)] == [0, 1, 0, 1]


@pytest.mark.parametrize("offered_megabits", [5, 20, 80])
def test_the_link_carries_what_is_offered_up_to_its_rate(offered_megabits: int) -> None:
    uplink, per_second = Direction(delay=0.025, bits_per_second=20e6), offered_megabits * 100
    for number in range(10 * per_second):
        uplink.send(FRAME, now=number / per_second)
    assert sum(map(len, uplink.arrived(10.2))) == uplink.carried
    assert uplink.carried * 8 / 10e6 == pytest.approx(min(offered_megabits, 20), rel=0.02)


def runs(*seconds: float, uploaded: float = 0.1) -> list[Sample]:
    return [Sample(each, uploaded, 1.0) for each in seconds]


def test_the_report_compares_medians_and_names_each_missed_bar() -> None:
    found = {
        "kubeboot": {"up": runs(100, uploaded=21), "status": runs(1, 9, 3), "verify": runs(15)},
        "a4b2c445": {"up": runs(500, uploaded=900), "status": runs(6, 5, 7)},
    }
    assert list(distant_main.missed(found)) == [
        "FAILED status: the ratio is 0.5, and the bar is 0.4",
        "FAILED up: it uploaded 21.0 MB, and the bar is 20 MB",
    ]
    shown = [" ".join(line.split()) for line in distant_main.table(found)]
    assert {"up a4b2c445 500.00 900.00 1.00 0.20", "verify a4b2c445 does not have this command"} < {*shown}
