"""The events of a run, as frozen values. Reporters in cli/ print them."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from typing import Literal

from kubeboot.base.errors import Symptom

State = Literal["ok", "changed", "failed", "skipped", "later", "drift", "blocked"]


@dataclasses.dataclass(frozen=True)
class RunStarted:
    command: str
    title: str
    steps: int
    hosts: tuple[str, ...]
    fleet: bool = False
    """Whether progress is counted in machines, because the number of steps is not known yet."""


@dataclasses.dataclass(frozen=True)
class StepStarted:
    step: str
    host: str
    title: str


@dataclasses.dataclass(frozen=True)
class StepWaiting:
    """The condition that a step waits for does not hold yet."""

    step: str
    host: str
    sentence: str
    deadline: float
    last: str
    """The last observed state of the condition."""


@dataclasses.dataclass(frozen=True)
class StepFinished:
    """The result of a step, with the summary and diff of the Drift that its check found."""

    step: str
    host: str
    title: str
    state: State
    seconds: float
    """The duration of the step."""
    at: float
    """Seconds since the run began."""
    summary: str = ""
    change: str = ""
    impact: str = "none"
    diff: str | None = None
    reason: str | None = None
    hint: str | None = None
    """In a dry run, the action that the user must take for a blocked step."""
    outage: str = ""
    """In a dry run, what is unavailable because of this step."""
    deletes: tuple[str, ...] = ()
    needs_consent: tuple[str, ...] = ()


@dataclasses.dataclass(frozen=True)
class Notice:
    """A message for the operator that belongs to no step."""

    level: Literal["info", "warning", "error"]
    message: str
    host: str = ""


class DownloadProgress(Notice):
    """How much has been downloaded so far. A later one replaces it, so the output may leave it out."""


class PredictedRefusal(Notice):
    """An error at which a real run would stop. A dry run shows it, and continues."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class UndoneProtection(Notice):
    """A protection that a restore undoes, or may undo. The `commands` need `settings` in the Cluster file."""

    protection: str
    certain: bool
    commands: tuple[str, ...]
    settings: Mapping[str, object] = dataclasses.field(hash=False, repr=False)


@dataclasses.dataclass(frozen=True, kw_only=True)
class Decision(Notice):
    """What the user must decide before a protection can be added. See `engine.step.Undecided`."""

    step: str
    hint: str


CHECKING_STAGES = CONNECTING, CHECKING, INSTALLING_PACKAGES, PREFLIGHT = (
    "connecting", "checking", "installing packages", "preflight",
)  # fmt: skip
"""The stages of a machine whose checks may still add warnings."""
STOPPING = Notice("warning", "stopping after the current steps; press Ctrl-C again to stop at once")
"""The response to the first Ctrl-C or SIGTERM."""
STOPPED = Notice("warning", "stopping at once")
"""The response to the second one, after which the process exits."""


@dataclasses.dataclass(frozen=True)
class RunFinished:
    ok: int
    changed: int
    failed: int
    skipped: int
    seconds: float
    interrupted: bool = False
    cluster: bool = False
    """Whether `changed` counts the cluster's own objects as one entry, in addition to the machines."""
    refused: int = 0
    """In a dry run, how many of the `failed` were examined, but would be refused."""


HostState = Literal["ok", "changed", "failed", "unreachable", "skipped", "drift"]


@dataclasses.dataclass(frozen=True)
class HostStage:
    """The current activity of a machine in a fleet, such as `connecting` or `joining`."""

    host: str
    stage: str


@dataclasses.dataclass(frozen=True)
class HostFinished:
    """The result of one machine of a fleet."""

    host: str
    state: HostState
    ok: int = 0
    """Steps that changed nothing."""
    changed: int = 0
    seconds: float = 0.0
    message: str = ""
    """The error, if it failed."""
    hint: str | None = None
    reason: str | None = None
    symptoms: tuple[Symptom, ...] = dataclasses.field(default=(), compare=False)
    """What the command explains at its end."""


TransferRoute = Literal["site", "workstation"]


@dataclasses.dataclass(frozen=True)
class Transfer:
    """The progress of a binary or an image that a machine gets from a site or from the workstation."""

    host: str
    name: str
    route: TransferRoute
    done: int
    total: int
    """The size in bytes, or 0 if it is unknown."""
    seconds_left: int | None = None
    finished: bool = False
    """Whether the transfer has ended, successfully or not."""


Event = (
    RunStarted
    | StepStarted
    | StepWaiting
    | StepFinished
    | Notice
    | RunFinished
    | HostStage
    | HostFinished
    | Transfer
)

Emit = Callable[[Event], None]
"""Receives events: a reporter, or a function that forwards them."""
