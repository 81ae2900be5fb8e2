"""Rules for the fields of pools that maintenance obeys."""

from __future__ import annotations

import re
from collections.abc import Iterator

from kubeboot.config.problems import Problem, quote_value
from kubeboot.config.spec import ClusterSpec

_SHARE = re.compile(r"[1-9][0-9]{0,3}|([1-9][0-9]?|100)%")


def check(spec: ClusterSpec) -> Iterator[Problem]:
    """Yield the problems of `maxUnavailable` and `healthCheck`. A command is never shown."""
    for name, pool in spec.pools.items():
        if pool.max_unavailable is not None and not _SHARE.fullmatch(text := str(pool.max_unavailable)):
            message = f"{quote_value(text)} is neither a number of machines nor a percentage"
            yield Problem(("pools", name, "maxUnavailable"), message, "use at least 1, or 1% to 100%")
        if (command := pool.health_check) is not None and (not command.strip() or "\0" in command):
            yield Problem(
                ("pools", name, "healthCheck"), "this is not a command", "write one, or omit the field"
            )
