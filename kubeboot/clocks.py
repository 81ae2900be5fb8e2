"""Compares another machine's clock with this computer's."""

from __future__ import annotations


def least_offset(reading: float, start: float, end: float) -> float:
    """Return the seconds by which a clock is certainly ahead (positive) or behind (negative).

    It showed `reading` at some local time between `start` and `end`, so a slow response proves no skew.
    """
    return reading - min(max(reading, start), end)
