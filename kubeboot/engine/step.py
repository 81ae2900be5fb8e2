"""The contract of a step: its fields and methods, the results of its check, and what it reads and changes."""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Sequence
from typing import (
    Any,
    ClassVar,
    Literal,
    Protocol,
    TypeGuard,
    TypeVar,
    dataclass_transform,
    runtime_checkable,
)

from kubeboot.base import errors
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Key, Values
from kubeboot.host.api import HostTarget, HostView
from kubeboot.kube.clients.api import Api, ApiView, Object
from kubeboot.kube.etcd.etcd_api import Etcd, EtcdView, NoEtcd

StepRef = str
"""`"id"` on the same host, `"cp-1:id"`, `"control_plane:id"` on every host of a role, `"@cluster:id"`."""

CLUSTER = "@cluster"
"""The host of steps that run once for the whole cluster, through any control plane that responds."""


class Impact(enum.StrEnum):
    """How a step disrupts what is already running on its machine."""

    NONE = "none"
    RESTART = "restart"
    DRAIN = "drain"
    API_GAP = "api-gap"
    DELETE = "delete"


class Part(enum.StrEnum):
    """The parts of a cluster member, which upgrades and other staged runs replace one after the other."""

    PREPARATION = "preparation"
    """Images and executables. Staging them disrupts nothing."""
    PREREQUISITES = "prerequisites"
    """Directories, certificates and timers, which are applied with both the API server and the machine."""
    API_SERVER = "api-server"
    CONTROLLERS = "controllers"
    """The controller manager and the scheduler, which are never newer than an API server."""
    CLUSTER_OBJECTS = "cluster-objects"
    MACHINE = "machine"
    """The kubelet, containerd and everything else for which a Node is drained."""
    ETCD = "etcd"


@dataclasses.dataclass(frozen=True)
class Semaphore:
    """Limits how many steps run at the same time, in the whole cluster or on each host."""

    scope: Literal["cluster", "host"]
    name: str
    capacity: int = 1


@dataclasses.dataclass(frozen=True)
class Ok:
    """The machine is in the desired state."""

    warning: str = dataclasses.field(default="", repr=False)
    """What the step must leave for a later run. The run prints it as a warning."""


class NotCompared(Ok):
    """The desired state is unknown, so the current one stays. A dry run prints the warning too."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Undecided(Ok):
    """A protection is missing, and adding it could stop a workload or lock someone out.

    Nothing changes, and dependent steps run. `up`, `init` and `join` fail last, and `doctor` reports it.
    """

    message: str
    """The harm, without the name of the step's machine."""
    hint: str
    """The commands or settings with which the user decides."""


@dataclasses.dataclass(frozen=True)
class Drift:
    """The machine differs from the desired state."""

    summary: str
    change: Literal["create", "change", "remove"] = "create"
    diff: str | None = None
    """A unified diff; never for a secret."""
    no_impact: bool = False
    """Only a file mode or the like differs: running processes are not affected."""
    objects: tuple[Object, Object] | None = dataclasses.field(default=None, repr=False, compare=False)
    """The live and the desired API object, in which the engine looks for manual edits."""
    alternative: str = dataclasses.field(default="", repr=False, compare=False)
    """How to leave that object to whoever has edited it."""
    if_persistent: Blocked | None = None
    """The error to raise if this difference remains after `apply`, if the step knows what that means."""
    warning: str = ""
    """A consequence of the change, which the run prints as a warning before it makes the change."""
    outage: str = ""
    """What is unavailable because of the change. A dry run shows it."""
    impact: Impact | None = None
    """Set if this change disrupts more than the step usually does."""
    deletes: tuple[str, ...] = ()
    """The API objects that the step deletes, by names such as `Certificate.cert-manager.io team/web`."""
    needs_consent: tuple[str, ...] = ()
    """Those among them that the step deletes only with the user's consent."""


@dataclasses.dataclass(frozen=True)
class Later:
    """The state cannot be read until a prerequisite exists: `Later("the API server")`."""

    prerequisite: str
    error: errors.KubebootError | None = dataclasses.field(default=None, compare=False)
    """The failure of the read, which a run raises. A dry run continues: an earlier step may repair it."""


@dataclasses.dataclass(frozen=True)
class Blocked:
    """The step cannot run on this machine. Steps that depend on it are skipped, all others run."""

    message: str
    hint: str | None = None
    reason: str = "KB_BLOCKED"
    file: str = dataclasses.field(default="", kw_only=True, repr=False)
    """The user's file that is missing or unusable. A dry run goes on if an earlier step may write it."""


Check = Ok | Drift | Later | Blocked


@dataclasses.dataclass(frozen=True)
class ConfiguredUnit:
    """The systemd unit whose service is configured by a step's file."""

    unit: str
    needs_restart: bool = False
    """Whether the unit must be restarted to use a changed file."""


@dataclasses.dataclass(frozen=True)
class View:
    """Read-only access for checks. A dry run has nothing else, so it cannot change anything."""

    host: HostView
    api: ApiView
    etcd: EtcdView = dataclasses.field(default_factory=NoEtcd)


@dataclasses.dataclass(frozen=True)
class Target:
    """Read and write access for `apply`."""

    host: HostTarget
    api: Api
    etcd: Etcd = dataclasses.field(default_factory=NoEtcd)

    @property
    def view(self) -> View:
        """The same machine, read-only."""
        return View(self.host, self.api, self.etcd)


class Condition(Protocol):
    """Something to wait for."""

    @property
    def sentence(self) -> str:
        """The text that completes "waited 30s for …"."""
        ...

    @property
    def deadline(self) -> float:
        """Seconds, before --timeout-scale is applied."""
        ...

    def unmet_reason(self, view: View, values: Values) -> str | None:
        """Return None if the condition holds, or else the current state in one line.

        An error of the API or etcd is raised. A wait reports it as the state, and continues.
        """
        ...

    def explain(self, view: View) -> str:
        """Return the logs of the component that should have met the condition, for the timeout error."""
        ...


class Crashing(errors.KubebootError):
    """A process crashes repeatedly. This ends a wait only if the crashes happened during that wait."""

    age = 0.0
    """Seconds since the start of the earliest run that is evidence of it."""


@runtime_checkable
class NeedsEtcd(Protocol):
    """A condition that cannot be met while the data of the machine's etcd member is damaged."""

    def fix_damaged_etcd(self, view: View) -> str: ...


@runtime_checkable
class GivesUp(Protocol):
    """A condition that can fail before its deadline."""

    def give_up(self, view: View) -> errors.KubebootError | None:
        """Return an error if the condition can definitely no longer be met."""
        ...


class RollbackGuard(Protocol):
    """Decides whether a component still works with its earlier configuration. Its data may have changed."""

    def problem(self, view: View, earlier: bytes) -> str | None:
        """Return why this earlier content of the step's file must not be restored, or None if it can be."""
        ...


class Operation(Protocol):
    """A disruption of a running component. Its rule applies to every plan that has a step with it."""

    @property
    def can_refuse(self) -> bool:
        """Whether a run assesses it before its first change. Otherwise only a dry run does."""
        ...

    def assess(self, view: View, drift: Drift, *, dry_run: bool) -> Drift | Blocked:
        """Return the step's drift with its outage, or a refusal. Raise if it cannot be checked."""
        ...


@dataclass_transform(frozen_default=True, kw_only_default=True, field_specifiers=(dataclasses.field,))
@dataclasses.dataclass(frozen=True, kw_only=True)
class Step:
    """One desired state on one machine. A step is safe to print: it holds no secrets or run-time values.

    Subclasses implement `check` and `apply`, and `undo` if something on the machine changes. Each is
    a frozen dataclass with keyword-only fields, without a decorator of its own.
    """

    id: str
    title: str
    on: str
    """The host, or CLUSTER."""
    requires: frozenset[StepRef] = frozenset()
    """Steps that must succeed first: if one of them fails, this one is skipped."""
    after: frozenset[StepRef] = frozenset()
    """Steps that must have finished first, whether they succeeded or not."""
    triggered_by: frozenset[StepRef] = frozenset()
    """Steps on the same machine whose changes trigger this one, even if its check was Ok before they ran."""
    consumes: frozenset[Key[Any]] = frozenset()
    """Values that other steps produce. Those steps must succeed first."""
    produces: frozenset[Key[Any]] = frozenset()
    """Values that this step produces, with `read`."""
    part: Part | None = None
    """Set if it differs from the part of the step's group (`plans.parts`)."""
    impact: Impact = Impact.NONE
    operation: Operation | None = None
    """Set if the step's changes, other than a first installation, are subject to a safety rule."""
    configures: ConfiguredUnit | None = None
    """Set if the step's file is part of a unit's configuration."""
    rollback_on_failure: bool = False
    """If this step fails, the machine is rolled back to the last working configuration."""
    rollback_guard: RollbackGuard | None = None
    """Decides whether the rollback includes this step's file."""
    settle: Condition | None = None
    """The condition that must hold before the step is finished."""
    is_urgent: bool = True
    """If False, `settle` is polled less often, which leaves the processor to what is starting."""
    semaphores: frozenset[Semaphore] = frozenset()
    cost: float = 0.05
    """Estimated seconds. The steps with the longest remaining path start first."""
    converges: ClassVar[bool] = True
    """Whether the check must find nothing to do after `apply`. False for a wait, and for a step to which
    others may have added work in the meantime."""
    is_wait: ClassVar[bool] = False
    """Whether the check observes `settle`, so that a server that is still starting is no error."""

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        dataclasses.dataclass(frozen=True, kw_only=True)(cls)

    def needed_semaphores(self) -> frozenset[Semaphore]:
        """Return the semaphores that the step holds while it runs."""
        return self.semaphores

    def exact_file(self) -> str | None:
        """Return the file that is known to have no manual edit if the check is Ok."""
        return None

    def may_write(self, path: str) -> bool:
        """Return whether the step may provide this file of the user."""
        return False

    @property
    def follows_secret(self) -> bool:
        """Whether a secret that no plan records can change the step, and so trigger others."""
        return False

    def check(self, view: View, values: Values) -> Check:
        """Compare the machine with the desired state."""
        raise NotImplementedError

    def undo(self, view: View) -> Sequence[Undo]:
        """Return the undos that restore the current state. They are written to the journal before `apply`."""
        return ()

    def undo_without_change(self, view: View) -> Sequence[Undo]:
        """Return undos for `reset` even if nothing changes now, as for a directory that fills up later."""
        return ()

    def apply(self, target: Target, values: Values) -> None:
        """Create the desired state. Must be safe to repeat after an interruption at any point."""
        raise NotImplementedError

    def given_back(self, view: View) -> Sequence[str]:
        """Return the subjects of undos that `apply` has carried out, which the journal then forgets."""
        return ()

    def before_restore(self, target: Target) -> None:
        """Stop whatever must not be running during a rollback to the last working configuration.

        This is called on the steps that have changed something in the same run.
        """

    def read(self, view: View, key: Key[Any]) -> Any:  # noqa: ANN401 - the key carries the type
        """Read a value that this step produces from the machine; None if it does not exist."""
        raise NotImplementedError(f"{self.id} does not implement read() for {key.name}")


class CheckOnly(Step):
    """A step whose check either passes, or keeps the steps that require it from running."""

    def apply(self, target: Target, values: Values) -> None:
        """Do nothing: the check never reports a drift."""


def effective_impact(step: Step, drift: Drift | None) -> str:
    """Return how running a step disrupts its machine. A change that no process notices has no impact."""
    if drift is None:
        return step.impact.value
    impact = drift.impact or step.impact
    if impact is Impact.NONE and (drift.change == "remove" or drift.deletes):
        return Impact.DELETE.value
    return (Impact.NONE if drift.no_impact else impact).value


def disrupts(result: Check) -> TypeGuard[Drift]:
    """Return whether a check has found a change to something that may be running."""
    return isinstance(result, Drift) and result.change != "create" and not result.no_impact


_S = TypeVar("_S", bound=Step)


def recast(step: Step, kind: type[_S]) -> _S:
    """Return a step of this class with the same fields."""
    return kind(**{field.name: getattr(step, field.name) for field in dataclasses.fields(step)})
