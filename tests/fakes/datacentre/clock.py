"""The calendar of a data centre, in which its API servers and kubelets express the virtual time."""

from __future__ import annotations

import datetime
import functools

EPOCH = datetime.datetime(2026, 11, 20, tzinfo=datetime.UTC).timestamp()


def timestamp(now: float) -> str:
    return _format(int(now))


@functools.lru_cache(4096)
def _format(second: int) -> str:
    return f"{datetime.datetime.fromtimestamp(EPOCH + second, datetime.UTC):%Y-%m-%dT%H:%M:%SZ}"


def micro_timestamp(now: float) -> str:
    return f"{timestamp(now)[:-1]}.{int(now % 1 * 1e6):06}Z"


def seconds(stamp: str) -> float:
    return datetime.datetime.fromisoformat(stamp).timestamp() - EPOCH
