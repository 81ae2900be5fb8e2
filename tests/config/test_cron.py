"""Cron schedules: parsing of the five fields, and conversion to systemd calendar events."""

from __future__ import annotations

import datetime
import itertools

import pytest

from kubeboot.config import cron


@pytest.mark.parametrize(
    ("text", "offset", "calendar"),
    [
        ("0 */12 * * *", 0, ["*-*-* 00,12:00:00 UTC"]),
        ("0 */12 * * *", 27, ["*-*-* 00,12:27:00 UTC"]),
        ("@hourly", 3, ["*-*-* *:03:00 UTC"]),
        ("*/15 * * * *", 18, ["*-*-* *:03,18,33,48:00 UTC"]),
        ("59 23 * * *", 6, ["*-*-* 23:59:00 UTC"]),
        ("* * * * *", 6, ["*-*-* *:*:00 UTC"]),
        ("30 2 * * mon-FRI", 0, ["Mon,Tue,Wed,Thu,Fri *-*-* 02:30:00 UTC"]),
        ("0 0 * * 7", 0, ["Sun *-*-* 00:00:00 UTC"]),
        ("0 3 * * 1/2", 0, ["Mon,Wed,Fri *-*-* 03:00:00 UTC"]),
        ("0 3 * * 7/2", 0, ["Sun *-*-* 03:00:00 UTC"]),
        ("0 3 * * 5-7", 0, ["Sun,Fri,Sat *-*-* 03:00:00 UTC"]),
        ("0 3 1 * ?/1", 0, ["*-*-01 03:00:00 UTC"]),
        ("0 3 5,* * mon", 0, ["Mon *-*-* 03:00:00 UTC"]),
        ("00005 3 * * *", 0, ["*-*-* 03:05:00 UTC"]),
        ("0 0 1,15 jan-mar/2 ?", 0, ["*-01,03-01,15 00:00:00 UTC"]),
        ("0 0 1 * 1", 0, ["*-*-01 00:00:00 UTC", "Mon *-*-* 00:00:00 UTC"]),
    ],
)
def test_a_schedule_is_converted_to_systemd_calendar_events(
    text: str, offset: int, calendar: list[str]
) -> None:
    assert list(cron.to_calendar(cron.parse(text), offset)) == calendar


@pytest.mark.parametrize(
    ("text", "pause"),
    [
        ("0 */12 * * *", datetime.timedelta(hours=12)),
        ("*/20 * * * *", datetime.timedelta(minutes=20)),
        ("0 8,20,22 * * *", datetime.timedelta(hours=12)),
        ("0 0 * * 1-5", datetime.timedelta(days=3)),
        ("0 0 1 * *", datetime.timedelta(days=31)),
        ("0 0 29 2 *", datetime.timedelta(days=1461)),
    ],
)
def test_the_longest_interval_between_runs_is_calculated(text: str, pause: datetime.timedelta) -> None:
    assert cron.longest_pause(cron.parse(text)) == pause


@pytest.mark.parametrize(
    ("text", "wrong"),
    [
        ("", "five fields"),
        ("12h", "five fields"),
        ("60 * * * *", "invalid minute `60`; valid values are 0 to 59"),
        ("5-1 * * * *", "invalid minute"),
        ("*/0 * * * *", "invalid minute"),
        ("*/00 * * * *", "invalid minute"),
        ("0 0 0 * *", "invalid day of the month"),
        ("0 0 * foo *", "invalid month `foo`"),
        ("0 0 * * mon/", "invalid weekday `mon/`"),
        ("0 ٣ * * *", "invalid hour"),
        ("0 0 31 2 *", "never occurs"),
    ],
)
def test_an_invalid_schedule_is_refused_with_the_reason(text: str, wrong: str) -> None:
    with pytest.raises(ValueError, match=wrong):
        cron.parse(text)


def test_a_step_from_any_weekday_ends_on_saturday_as_in_a_cronjob() -> None:
    for first, step in itertools.product(range(7), range(1, 9)):
        assert cron.parse(f"0 3 * * {first}/{step}") == cron.parse(f"0 3 * * {first}-6/{step}")
