"""Decides which commands on a machine are run again after a timeout or a lost connection.

Neither error is temporary by itself, because a wait would then repeat a command that changes something.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import TypeVar

from kubeboot.base import errors, retries
from kubeboot.host.api import ConnectionLost

T = TypeVar("T")


def read(machine: Hashable, request: Callable[[], T]) -> T:
    """Run a request that changes nothing, and repeat it if it is too slow or loses its connection."""
    return _call(machine, request, lambda error: True)


def write(machine: Hashable, request: Callable[[], T], *, is_repeatable: bool) -> T:
    """Run a change, and repeat it after a lost connection if it `is_repeatable` or was not sent.

    It is never repeated after a timeout, because it may still be running.
    """
    return _call(
        machine,
        request,
        lambda error: isinstance(error, ConnectionLost) and (is_repeatable or not error.command_sent),
    )


def is_given_up(error: BaseException) -> bool:
    """Return whether this error of `read` or `write` means that the machine has stayed silent."""
    return isinstance(error, errors.TimedOut | ConnectionLost) and error.is_temporary


def _call(machine: Hashable, request: Callable[[], T], is_safe: Callable[[errors.KubebootError], bool]) -> T:
    """A failed login is not repeated here: the connection itself waits for a machine that reboots."""

    def attempt() -> T:
        try:
            return request()
        except errors.KubebootError as error:
            is_silence = isinstance(error, errors.TimedOut | ConnectionLost)
            if is_silence:
                retries.record_response(machine)  # Only a machine that has been reached causes these errors.
            # This also clears the mark on an error of the command's input, which cannot be read twice.
            error.is_temporary = is_silence and is_safe(error)
            raise

    return retries.call(attempt, machine)
