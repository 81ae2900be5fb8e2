"""The errors that kubeboot raises deliberately, and their exit codes.

KubebootError                 exit 1    a step failed, or something unexpected
├── UsageProblem              exit 2    the command line is not valid (click's exit code)
├── PreflightFailed           exit 3    the machine does not meet the requirements; nothing was changed
├── ConfigInvalid             exit 4    the configuration is not valid; nothing was changed
├── Unreachable               exit 5    a machine or an API cannot be reached, or refuses the credentials
├── TimedOut                  exit 6    a condition was not met in time
├── Occupied                  exit 7    another run holds the lock, or the machine belongs to another cluster
└── Interrupted               exit 130  Ctrl-C

The message states what failed and where. `hint` is the command or the change that fixes the problem.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import NamedTuple

EXIT_WOULD_CHANGE = 10
"""The exit code of `plan` and `upgrade plan` when there are changes to apply. It is not an error."""


class Symptom(NamedTuple):
    """What has failed for an unknown cause, for which `doctor`'s checks then look."""

    name: str
    """A row of `operations/doctor/symptoms.py`."""
    nodes: tuple[str, ...] = ()
    """The machines that are involved; none if it concerns the whole cluster."""
    guess: str = ""
    """What may be the cause. It is printed only if no check finds one."""
    skipped: frozenset[tuple[str, str]] = frozenset()
    """The machine and id of each step that the failed run has not reached."""


class KubebootError(Exception):
    """A failure with its reason id, its host and step, and a hint. It never contains a secret."""

    exit_code = 1
    reason = "KB_FAILED"
    is_temporary = False
    """Whether the same request may succeed soon, so that `retries` and `waiting` repeat it."""
    may_last = True
    """Whether this temporary error can continue for minutes on a working server."""
    retry_after = 0.0
    """The seconds for which the server has asked not to be asked again."""
    symptoms: tuple[Symptom, ...] = ()

    def __init__(
        self,
        message: str,
        *,
        hint: str | None = None,
        reason: str | None = None,
        host: str | None = None,
        step: str | None = None,
        output: str | None = None,
        symptoms: tuple[Symptom, ...] = (),
    ) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint
        self.host = host
        self.step = step
        self.output = output
        self.symptoms = symptoms or self.symptoms
        if reason is not None:
            self.reason = reason
        self._bare_message = message

    def record_attempts(self, seconds: float) -> None:
        """Add to the message for how long the request was repeated."""
        self.message = f"{self._bare_message} (tried for {seconds:.0f}s)"
        self.args = (self.message,)


class UsageProblem(KubebootError):
    exit_code = 2
    reason = "KB_USAGE"


class PreflightFailed(KubebootError):
    exit_code = 3
    reason = "KB_PREFLIGHT"


class ConfigInvalid(KubebootError):
    exit_code = 4
    reason = "KB_CONFIG"


class Unreachable(KubebootError):
    exit_code = 5
    reason = "KB_UNREACHABLE"


class TimedOut(KubebootError):
    exit_code = 6
    reason = "KB_TIMEOUT"


class Occupied(KubebootError):
    exit_code = 7
    reason = "KB_OCCUPIED"


class Interrupted(KubebootError):
    exit_code = 130
    reason = "KB_INTERRUPTED"


def causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an exception and the chain of exceptions that caused it, each once: the chain may be a cycle."""
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ or error.__context__


@contextlib.contextmanager
def after_changes(done: str) -> Iterator[None]:
    """Let an error in the block admit what the command has already `done`, if that is not empty."""
    try:
        yield
    except KubebootError as error:
        if done:
            claim = "nothing was changed"
            admitted = error.message.replace(claim, f"{done}, but nothing else was changed")
            error.message = admitted if claim in error.message else f"{error.message} ({done})"
            error.args = (error.message,)
        raise


@contextlib.contextmanager
def writing(path: object, hint: str) -> Iterator[None]:
    """Report an OSError in the block as a file of the user that cannot be written."""
    try:
        yield
    except OSError as error:
        message = f"{path} cannot be written: {(error.strerror or str(error)).lower()}"
        raise KubebootError(message, hint=hint, reason="KB_OUTPUT") from None
