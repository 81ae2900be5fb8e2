"""Commands as data: an argument list in, bytes out.

A read-only command and one that changes something are different types, and a view accepts only the first.
Both are made by the tables in `commands` and `scripts` alone.
"""

from __future__ import annotations

import dataclasses
import re
import signal
import struct
from collections.abc import Callable, Iterable
from typing import Generic, Protocol, TypeVar

from kubeboot.base import errors, malformed
from kubeboot.host.api import CommandFailed

T = TypeVar("T")

NOT_FOUND_STATUS = 127
"""The exit status of a shell, and of our runners, for a command that is not installed."""


@dataclasses.dataclass(frozen=True)
class Result:
    """The exit status and output of a command."""

    status: int
    out: bytes
    err: bytes


@dataclasses.dataclass(frozen=True)
class Query(Generic[T]):
    """A read-only command."""

    argv: tuple[str, ...]
    parse: Callable[[bytes], T]
    if_absent: tuple[T, ...] = ()
    """The result for "does not exist", if that is possible."""
    absent_statuses: tuple[int, ...] = ()
    """Exit statuses that mean "does not exist"."""
    absent_messages: tuple[bytes, ...] = ()
    """Messages on stderr that mean "does not exist"."""
    stdin: bytes = b""
    deadline: float = 30.0
    is_change: bool = False
    """Whether it has an effect besides its output, so that it must not be repeated like a read."""

    def parse_result(self, result: Result, host: str) -> T:
        """Return the parsed output. Raises CommandFailed if the command failed for another reason."""
        if result.status == 0:
            try:
                return self.parse(result.out)
            except (*malformed.SYMPTOMS, struct.error) as err:
                raise CommandFailed(
                    f"`{describe(self.argv)}` printed unexpected output: {malformed.describe(err)}", host=host
                ) from err
        if self.if_absent and (
            result.status in self.absent_statuses or _mentions(result, self.absent_messages)
        ):
            return self.if_absent[0]
        raise command_error(self.argv, result, host)


@dataclasses.dataclass(frozen=True)
class Command:
    """A command that changes something."""

    argv: tuple[str, ...]
    done_messages: tuple[bytes, ...] = ()
    """Messages on stderr of a command that had nothing to do."""
    done_statuses: tuple[int, ...] = ()
    """Exit statuses of a command that had nothing to do."""
    deadline: float = 120.0
    repeatable: bool = True
    """Whether a second run changes nothing more, so that it may follow a lost connection without a check."""

    def verify(self, result: Result, host: str) -> None:
        """Raise CommandFailed unless it succeeded, or had nothing to do."""
        if (
            result.status != 0
            and result.status not in self.done_statuses
            and not _mentions(result, self.done_messages)
        ):
            raise command_error(self.argv, result, host)


class Runner(Protocol):
    """Runs a command to completion. Raises errors.Unreachable if the machine does not respond."""

    def __call__(self, argv: tuple[str, ...], stdin: Iterable[bytes], deadline: float) -> Result:
        """Raises errors.TimedOut after `deadline` seconds; status 127 if the command is not installed."""
        ...


DISK_FULL = "free up space on that file system (see `df -h`), then run the same command again"
_CHECK_LOAD = "check the machine's load and its disk"
_SYSTEMD_TIMEOUT = re.compile(r"Failed to (get properties|list units|connect to .*bus).*timed out")
_NO_SPACE = re.compile(r"^(?!.*watch).*no space left on device", re.IGNORECASE)
"""inotify reports its limit on watches with the same error number."""
NFT_CRASH_FIX = (
    "upgrade the package nftables; if `sudo nft list sets` still crashes, stop the workload that has created "
    "the set, such as Istio's CNI or fail2ban in a container, then drain the Node if it has pods, and reboot"
)
_SEGMENTATION_FAULT = (-signal.SIGSEGV, 128 + signal.SIGSEGV)
"""The status as Python reports it, and as a shell does."""


class NftCrashed(CommandFailed):
    """nft ended with a segmentation fault."""


def command_error(argv: tuple[str, ...], result: Result, host: str) -> CommandFailed:
    """Return the error for a command that failed."""
    if argv[0] == "nft" and result.status in _SEGMENTATION_FAULT:
        cause = "as older versions do once a newer nft (1.1.2 or later) has created a named set"
        return NftCrashed(f"`{describe(argv)}` crashed, {cause}", host=host, hint=NFT_CRASH_FIX)
    lines = result.err.decode(errors="replace").strip().splitlines() or ["no output"]
    message = f"`{describe(argv)}` exited with status {result.status}: {lines[-1].strip()}"
    hint = DISK_FULL if _NO_SPACE.search(lines[-1]) else None
    return CommandFailed(message, host=host, hint=hint, output="\n".join(lines[-20:]))


def timeout_error(argv: tuple[str, ...], deadline: float, host: str) -> errors.TimedOut:
    """Return the error for a command that did not finish in time."""
    message = f"`{describe(argv)}` did not finish within {deadline:g} s"
    return errors.TimedOut(message, host=host, hint=_CHECK_LOAD)


def output_error(argv: tuple[str, ...], why: object, host: str) -> CommandFailed:
    """Return the error for a command whose output does not end."""
    return CommandFailed(
        f"`{describe(argv)[:120]}` was stopped, because it printed {why}",
        host=host,
        hint="look for a file or a program on that machine that has been replaced or damaged",
    )


def require_answer(argv: tuple[str, ...], result: Result, host: str) -> Result:
    """Return the result, or raise TimedOut if it only says that systemd has not answered in time."""
    if result.status and (line := _SYSTEMD_TIMEOUT.search(result.err.decode(errors="replace"))):
        message = f"`{describe(argv)}` got no answer from systemd: {line[0]}"
        raise errors.TimedOut(message, host=host, hint=_CHECK_LOAD)
    return result


def describe(argv: tuple[str, ...]) -> str:
    """Format a command for messages. A script is shown by its name and arguments only."""
    arguments = argv[3:] if argv[:2] == ("sh", "-c") else argv
    return " ".join(argument if len(argument) <= 80 else argument[:77] + "..." for argument in arguments)


def _mentions(result: Result, texts: tuple[bytes, ...]) -> bool:
    return any(text in result.err for text in texts)
