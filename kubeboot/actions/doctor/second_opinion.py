"""Decides which machines `doctor` examines again, because it may have caused their timeouts itself.

All checks run at once, and a probe waits only a second or two. That can be too short for a busy machine.
A second examination causes less load, because the reads that have succeeded are not repeated.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import AbstractContextManager

from kubeboot import timeouts
from kubeboot.preflight.model import Finding

_FACTOR = 3.0
_NO_RESPONSE = re.compile(
    r"timed out|Timeout opening channel|server disconnected|wait for .* to respond|status 500: etcd"
)
"""If etcd is slow, an API server reports status 500, and haproxy then closes the connections to it."""


def find_hosts(causes: Iterable[Finding]) -> frozenset[str]:
    """Return the machines that report a timeout which no other finding explains, or its consequences."""
    doubtful = (each for each in causes if each.name != "NotExamined" and _NO_RESPONSE.search(each.message))
    return frozenset(each.host for cause in doubtful for each in (cause, *cause.consequences))


def longer_timeouts() -> AbstractContextManager[None]:
    return timeouts.scaled_by(timeouts.factor() * _FACTOR)
