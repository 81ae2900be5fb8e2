"""Parses CronJob-style schedules (five cron fields, in UTC) and converts them to systemd's OnCalendar=."""

from __future__ import annotations

import dataclasses
import datetime
import itertools
import re
from collections.abc import Iterator

_MACROS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_WEEKDAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
_FIELDS = (
    ("minute", 0, 59),
    ("hour", 0, 23),
    ("day of the month", 1, 31),
    ("month", 1, 12),
    ("weekday", 0, 7),
)
_PART = re.compile(r"(?:(\*|\?)|(\w+)(?:-(\w+))?)(?:/(\d{1,4}))?", re.ASCII)
_UNRESTRICTED = re.compile(r"[*?](?:/0*1)?")
_SATURDAY = 6
"""A range of weekdays without an end stops here, as in a CronJob, although 7 is accepted for Sunday."""
_YEARS = 9
"""Every span of this many years contains a leap day, even across a century."""


@dataclasses.dataclass(frozen=True)
class Schedule:
    """The values of each field. Sunday is 0. `day` and `weekday` are true if that field is restricted."""

    minutes: tuple[int, ...]
    hours: tuple[int, ...]
    days: tuple[int, ...]
    months: tuple[int, ...]
    weekdays: tuple[int, ...]
    day: bool
    weekday: bool

    def runs_on(self, date: datetime.date) -> bool:
        """Return whether the schedule runs on a date. If both day fields are restricted, either suffices."""
        on_day, on_weekday = date.day in self.days, date.isoweekday() % 7 in self.weekdays
        on = on_day or on_weekday if self.day and self.weekday else on_day and on_weekday
        return on and date.month in self.months


def parse(text: str) -> Schedule:
    """Parse a schedule. The message of a ValueError continues a sentence about the schedule."""
    words = _MACROS.get(text.strip().lower(), text).split()
    if len(words) != len(_FIELDS):
        raise ValueError("does not have the five fields of a cron schedule")
    values = [_field(word, *field) for word, field in zip(words, _FIELDS, strict=True)]
    minutes, hours, days, months, weekdays = values
    weekdays = tuple(sorted({number % 7 for number in weekdays}))
    restricted = [not any(map(_UNRESTRICTED.fullmatch, word.split(","))) for word in words]
    schedule = Schedule(minutes, hours, days, months, weekdays, restricted[2], restricted[4])
    if next(_dates(schedule), None) is None:
        raise ValueError("specifies a date that never occurs")
    return schedule


def _field(text: str, name: str, low: int, high: int) -> tuple[int, ...]:
    numbers: set[int] = set()
    for part in text.split(","):
        match = _PART.fullmatch(part)
        if match is None:
            raise ValueError(f"has the invalid {name} `{part}`")
        anything, first, last, step = match.groups()
        begin = low if anything else _number(first, name)
        open_end = max(begin, _SATURDAY) if name == "weekday" else high
        end = open_end if anything or (step and not last) else _number(last or first, name)
        if not low <= begin <= end <= high or step == "0" * len(step or "-"):
            raise ValueError(f"has the invalid {name} `{part}`; valid values are {low} to {high}")
        numbers.update(range(begin, end + 1, int(step or 1)))
    return tuple(sorted(numbers))


def _number(text: str, name: str) -> int:
    names = {"month": ("", *_MONTHS), "weekday": _WEEKDAYS}.get(name, ())
    if text.isdigit():
        return int(text.lstrip("0")[:4] or 0)
    if text and text.lower() in names:
        return names.index(text.lower())
    raise ValueError(f"has the invalid {name} `{text}`")


def to_calendar(schedule: Schedule, offset: int = 0) -> tuple[str, ...]:
    """Return the schedule as OnCalendar= values, delayed by `offset` minutes but within the same hour."""
    later = offset % (60 - schedule.minutes[-1])
    minutes = _join((minute + later for minute in schedule.minutes), 60)
    time = f"{_join(schedule.hours, 24)}:{minutes}:00 UTC"
    months, days = _join(schedule.months, 12), _join(schedule.days, 31)
    weekdays = ",".join(_WEEKDAYS[number].capitalize() for number in schedule.weekdays)
    if schedule.day and schedule.weekday:
        return (f"*-{months}-{days} {time}", f"{weekdays} *-{months}-* {time}")
    return (f"{weekdays} *-{months}-{days} {time}" if schedule.weekday else f"*-{months}-{days} {time}",)


def _join(numbers: Iterator[int] | tuple[int, ...], count: int) -> str:
    texts = [f"{number:02}" for number in numbers]
    return "*" if len(texts) == count else ",".join(texts)


def longest_pause(schedule: Schedule) -> datetime.timedelta:
    """Return the longest time between two runs."""
    minutes = [60 * hour + minute for hour in schedule.hours for minute in schedule.minutes]
    within_day = max((b - a for a, b in itertools.pairwise(minutes)), default=0)
    nights = ((b - a).days * 1440 - minutes[-1] + minutes[0] for a, b in itertools.pairwise(_dates(schedule)))
    return datetime.timedelta(minutes=max(within_day, *nights, 0))


def _dates(schedule: Schedule) -> Iterator[datetime.date]:
    first = datetime.date(2024, 1, 1)
    dates = (first + datetime.timedelta(days=number) for number in range(_YEARS * 366))
    return filter(schedule.runs_on, dates)
