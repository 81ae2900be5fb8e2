"""Options and results of the commands that run on a machine. Importing this module is cheap."""

from __future__ import annotations

import dataclasses
import datetime
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from kubeboot.base import timeouts
from kubeboot.base.paths import ADMIN_CONF, SUPER_ADMIN_CONF
from kubeboot.engine.values import Secret

if TYPE_CHECKING:
    from kubeboot.config.etcd_access import EtcdAccess, EtcdInvitation
    from kubeboot.config.node import Role
    from kubeboot.config.problems import Problem
    from kubeboot.config.spec import ClusterSpec
    from kubeboot.kube.clients.api import ApiView, Object

ADMIN_KUBECONFIGS = (SUPER_ADMIN_CONF, ADMIN_CONF)
"""The first one is authorised before the API server has its RBAC roles."""
PackageOffer = Callable[[str, tuple[str, ...]], bool]
"""Asks whether to install these packages on the named machine."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class RunOptions:
    """How to run a plan. `skip`: step groups or step ids."""

    skip: frozenset[str] = frozenset()
    ignore_preflight: frozenset[str] = frozenset()
    install_packages: bool = False
    offer_packages: PackageOffer | None = None
    health_check: str = dataclasses.field(default="", repr=False)
    dry_run: bool = False


@dataclasses.dataclass(frozen=True)
class RunResult:
    """Steps that made a change, steps that had nothing to do, and the time that the run took."""

    changed: int
    ok: int
    seconds: float


@dataclasses.dataclass(frozen=True)
class InitOptions(RunOptions):
    """Options of `init`. A token is created if `token` is None; it never expires if `token_ttl` is zero.

    `etcd`: the client certificate for an external etcd, whose endpoints are in `spec`.
    `default_conflicts`: problems in `spec` that are errors only for a new cluster.
    """

    spec: ClusterSpec
    token: Secret[str] | None = None
    token_ttl: datetime.timedelta = timeouts.TOKEN_LIFETIME
    certificate_key: Secret[str] | None = None
    etcd: EtcdAccess | None = None
    default_conflicts: tuple[Problem, ...] = ()


@dataclasses.dataclass(frozen=True)
class InitResult(RunResult):
    """The result of `init`. `join_command` is None in a dry run, if `token` was skipped, or if `is_full`.

    `is_full`: the pod subnet holds only this Node.
    `lacks_pod_network`: the Node becomes Ready only after the user installs a pod network.
    """

    kubeconfig: str = ADMIN_CONF
    endpoint: str = ""
    join_command: Secret[str] | None = None
    token_expires: datetime.datetime | None = None
    single: bool = False
    control_plane_join_command: Secret[str] | None = None
    load_balancer_join_command: Secret[str] | None = None
    lacks_pod_network: bool = False
    endpoint_problem: str = ""
    """Why the control plane endpoint does not work, if it was tested."""
    unchecked: str = ""
    """Why pod traffic and DNS could not be confirmed."""
    is_full: bool = False
    lacks_worker: bool = False
    """Whether this Node is the only one, and its taint keeps workloads away."""


@dataclasses.dataclass(frozen=True)
class JoinOptions(RunOptions):
    """Options of `join`. `spec` has only this machine's settings: node options and artifact sources."""

    host: str
    port: int
    token: Secret[str]
    ca_pins: tuple[str, ...]
    spec: ClusterSpec
    role: Role = "worker"
    certificate_key: Secret[str] | None = None
    wait: datetime.timedelta = datetime.timedelta(0)
    awaits_token: bool = False


@dataclasses.dataclass(frozen=True)
class JoinResult(RunResult):
    """The result of `join`. `voters`: the number of voting etcd members, if this machine became one.

    `lacks_pod_network`: the Node becomes Ready only after the user installs a pod network.
    """

    node: str = ""
    cluster: str = ""
    voters: int = 0
    role: Role = "worker"
    lacks_pod_network: bool = False
    endpoint_problem: str = ""
    """Why the control plane endpoint does not work, if it was tested."""
    unchecked: str = ""
    """Why pod traffic and DNS could not be confirmed."""


@dataclasses.dataclass(frozen=True)
class ResetOptions:
    """Options of `reset`. `force`: reset even if the cluster cannot be updated or etcd would lose quorum."""

    dry_run: bool = False
    force: bool = False
    precedes_question: bool = False
    """Whether this dry run is shown for a confirmation, which is pointless if the reset will refuse."""
    force_unmount: bool = False
    ignore_preflight: frozenset[str] = frozenset()


@dataclasses.dataclass(frozen=True)
class ResetResult(RunResult):
    """The result of `reset`. `failures`: the steps that failed; if there are any, the exit code is 1."""

    failures: tuple[str, ...] = ()
    kept: tuple[str, ...] = ()
    """The things that were kept because other software owns or uses them."""


# Commands that use the cluster's API.


@dataclasses.dataclass(frozen=True)
class TokenCreateOptions:
    """Options of `token create`.

    A token is generated if `token` is None, and never expires if `ttl` is zero. Empty `usages` and `groups`
    select kubeadm's defaults.
    """

    token: Secret[str] | None = None
    ttl: datetime.timedelta = timeouts.TOKEN_LIFETIME
    description: str = ""
    usages: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    join_command: bool = False
    certificate_key: Secret[str] | None = None


@dataclasses.dataclass(frozen=True)
class TokenCreateResult:
    """The result of `token create`. `join_command` is None unless it was requested."""

    token: Secret[str]
    expires: datetime.datetime | None = None
    join_command: Secret[str] | None = None


@dataclasses.dataclass(frozen=True)
class WorkloadOptions:
    """How a command protects the applications on the machines that it disrupts."""

    seconds: float = timeouts.WORKLOAD_SECONDS
    """The limit of each wait, before --timeout-scale is applied."""
    waits: bool = True
    health_check: str = dataclasses.field(default="", repr=False)
    """A shell command that must succeed before each machine."""
    stops: bool = True
    """Whether a wait that expires stops the run, which a later run then resumes."""
    needs_checks: bool = True
    """Whether the health checks of pools apply."""
    has_default_limit: bool = True
    """Whether --max-unavailable is unset, so that a pool's larger `maxUnavailable` counts."""


NO_WAIT = WorkloadOptions(waits=False, needs_checks=False, has_default_limit=False)
"""The options of rollbacks and repairs."""


@dataclasses.dataclass(frozen=True)
class NodeRemoveOptions:
    """Options of `node remove`. `force`: do not drain the node first."""

    node: str
    kubeconfig: str = ADMIN_CONF
    force: bool = False
    drain_timeout: datetime.timedelta = datetime.timedelta(seconds=timeouts.DRAIN_SECONDS)
    dry_run: bool = False
    workloads: WorkloadOptions = WorkloadOptions()
    ignore_preflight: frozenset[str] = frozenset()
    read_pools: Callable[[ApiView, Object], Iterable[str]] = lambda api, node: ()
    """Reads the pools that a Node's machine has by name."""


@dataclasses.dataclass(frozen=True)
class NodeRemoveResult(RunResult):
    """The result of `node remove`. `voters`: the remaining voting etcd members; 0 with an external etcd."""

    voters: int


# Commands that use etcd.


@dataclasses.dataclass(frozen=True)
class EtcdSnapshot:
    """A snapshot file. `size` is in bytes, `members` are names, `server` is the member that it came from."""

    path: str
    sha256: str
    revision: int
    size: int
    members: tuple[str, ...] = ()
    server: str = ""


@dataclasses.dataclass(frozen=True)
class EtcdRepairResult(RunResult):
    """The result of an etcd recovery or restore.

    `backup`: the directory with the old data. `removed_members`: machines that are no longer etcd members.
    `control_plane`: False on a dedicated etcd machine. `lost`, `workers`: the other control planes and the
    workers, if the snapshot does not know this machine, so that none of them can reach it.
    """

    backup: str
    removed_members: tuple[str, ...] = ()
    control_plane: bool = True
    lost: tuple[str, ...] = ()
    workers: tuple[str, ...] = ()


@dataclasses.dataclass(frozen=True)
class EtcdMachineOptions(RunOptions):
    """Options of `etcd init` and, with an `invitation`, `etcd join`. `spec` has this machine's settings."""

    spec: ClusterSpec
    invitation: EtcdInvitation | None = None


@dataclasses.dataclass(frozen=True)
class EtcdMachineResult(RunResult):
    """The result of `etcd init`, `join` or `remove`. `voters`: the current number of voting members."""

    name: str
    voters: int = 0
