"""Tests of connections from a machine, for which one timeout is no result."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from kubeboot import errors, retries
from kubeboot.host.api import HostView

T = TypeVar("T")


class _Silence(errors.Unreachable):
    is_temporary = True


def repeat_timeouts(host: HostView, address: str, port: int, test: Callable[[], T]) -> T:
    """Repeat `test` while it raises TimeoutError, for the short retry period. A refusal is an answer."""

    def attempt() -> T:
        try:
            return test()
        except TimeoutError as error:
            raise _Silence(f"port {port} of {address} does not respond") from error

    try:
        return retries.call(attempt, (address, port, host.dial), is_check=True, is_optional=True)
    except _Silence as silence:
        raise TimeoutError("timed out") from silence


def require_open(host: HostView, address: str, port: int, timeout: float) -> None:
    """Raise OSError unless the port accepts a connection."""
    repeat_timeouts(host, address, port, lambda: host.dial(address, port, timeout).close())
