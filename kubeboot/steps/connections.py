"""Tests of connections from a machine."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import TypeVar

from kubeboot.base import errors, retries, unknown
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import ApiTimeout
from kubeboot.kube.clients.http import Response, Session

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


def dial_error(host: HostView, address: str, port: int, timeout: float = 5.0) -> OSError | None:
    """Connect once, and return the error, or None if the port accepts the connection."""
    try:
        host.dial(address, port, timeout).close()
    except OSError as error:
        return error
    return None


def read_version(session: Session, timeout: float) -> Response | unknown.Unknown:
    """Ask an API server that may not exist. /version needs no etcd, and only a timeout is repeated."""

    def attempt() -> Response | unknown.Unknown:
        answer = unknown.attempt(lambda: session.request("GET", "/version", timeout=timeout))
        if isinstance(answer, unknown.Unknown) and isinstance(answer.error, ApiTimeout):
            raise answer.error
        return answer

    with contextlib.closing(session):
        return unknown.attempt(lambda: retries.call(attempt, (read_version, session.route), is_optional=True))
