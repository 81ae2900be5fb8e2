"""This computer's clock, the times that another machine reports, and the difference between them."""

from __future__ import annotations

import datetime
from collections.abc import Callable

Clock = Callable[[], datetime.datetime]


def utc_now() -> datetime.datetime:
    """Return the current time in UTC. This is the default clock."""
    return datetime.datetime.now(datetime.UTC)


def parse(timestamp: str | None) -> datetime.datetime | None:
    """Return an RFC 3339 time in UTC, or None if it is missing or malformed.

    An API server accepts the year 0, and prints years below 0 and above 9999, none of which Python has.
    """
    try:
        time = datetime.datetime.fromisoformat(timestamp or "")
        return time.astimezone(datetime.UTC) if time.tzinfo else None
    except (ValueError, OverflowError):
        return None


def seconds_of(timestamp: str | None) -> float | None:
    """Like `parse`, in seconds since the epoch."""
    time = parse(timestamp)
    return time.timestamp() if time else None


def least_offset(reading: float, start: float, end: float) -> float:
    """Return the seconds by which a clock is certainly ahead (positive) or behind (negative).

    It showed `reading` at some local time between `start` and `end`, so a slow response proves no skew.
    """
    return reading - min(max(reading, start), end)
