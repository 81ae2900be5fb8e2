"""Options and results of the commands in `actions`. Importing this module is cheap."""

from __future__ import annotations

import dataclasses
import datetime
from typing import TYPE_CHECKING

from kubeboot.engine.values import Secret

if TYPE_CHECKING:
    from kubeboot.config.etcd_access import EtcdAccess, EtcdInvitation
    from kubeboot.config.node import Role
    from kubeboot.config.problems import Problem
    from kubeboot.config.spec import ClusterSpec

ADMIN_CONF = "/etc/kubernetes/admin.conf"


@dataclasses.dataclass(frozen=True, kw_only=True)
class RunOptions:
    """How to run a plan. `skip`: step groups or step ids."""

    skip: frozenset[str] = frozenset()
    ignore_preflight: frozenset[str] = frozenset()
    install_packages: bool = False
    dry_run: bool = False
    timeout_scale: float = 1.0


@dataclasses.dataclass(frozen=True)
class RunResult:
    """Steps that made a change, steps that had nothing to do, and the time that the run took."""

    changed: int
    ok: int
    seconds: float


@dataclasses.dataclass(frozen=True)
class InitOptions(RunOptions):
    """`token` None: create one. `token_ttl` zero: it does not expire.

    `etcd`: the client certificate for an external etcd, whose endpoints are in `spec`. `doubts`: mistakes in
    `spec` that count only for a new cluster.
    """

    spec: ClusterSpec
    token: Secret[str] | None = None
    token_ttl: datetime.timedelta = datetime.timedelta(hours=24)
    certificate_key: Secret[str] | None = None
    etcd: EtcdAccess | None = None
    doubts: tuple[Problem, ...] = ()


@dataclasses.dataclass(frozen=True)
class InitResult(RunResult):
    """`join_command` is None if no token was created: in a dry run, or with `token` skipped.

    `lacks_pod_network`: the Node becomes Ready when somebody installs one.
    """

    kubeconfig: str = ADMIN_CONF
    endpoint: str = ""
    join_command: Secret[str] | None = None
    token_expires: datetime.datetime | None = None
    single: bool = False
    control_plane_join_command: Secret[str] | None = None
    load_balancer_join_command: Secret[str] | None = None
    lacks_pod_network: bool = False


@dataclasses.dataclass(frozen=True)
class JoinOptions(RunOptions):
    """`spec` has only this machine's settings: node options and artifact sources."""

    host: str
    port: int
    token: Secret[str]
    ca_pins: tuple[str, ...]
    spec: ClusterSpec
    role: Role = "worker"
    certificate_key: Secret[str] | None = None


@dataclasses.dataclass(frozen=True)
class JoinResult(RunResult):
    """`voters`: etcd's voting members, if this machine became one.

    `lacks_pod_network`: the Node becomes Ready when somebody installs one.
    """

    node: str = ""
    cluster: str = ""
    voters: int = 0
    role: Role = "worker"
    lacks_pod_network: bool = False


@dataclasses.dataclass(frozen=True)
class ResetOptions:
    """`force`: reset even if the cluster cannot be updated, or would lose etcd's quorum."""

    dry_run: bool = False
    timeout_scale: float = 1.0
    force: bool = False


@dataclasses.dataclass(frozen=True)
class ResetResult(RunResult):
    """`failures`: the steps that failed; if there are any, the exit code is 1."""

    failures: tuple[str, ...] = ()
    kept: tuple[str, ...] = ()
    """What stays because other software owns or uses it."""


# Commands that use the cluster's API.


@dataclasses.dataclass(frozen=True)
class TokenCreateOptions:
    """`token` None: create one. `ttl` zero: no expiry. Empty `usages` and `groups`: kubeadm's defaults."""

    token: Secret[str] | None = None
    ttl: datetime.timedelta = datetime.timedelta(hours=24)
    description: str = ""
    usages: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    join_command: bool = False
    certificate_key: Secret[str] | None = None
    kubeconfig: str = ADMIN_CONF


@dataclasses.dataclass(frozen=True)
class TokenCreateResult:
    """`join_command` is None unless it was requested."""

    token: Secret[str]
    expires: datetime.datetime | None = None
    join_command: Secret[str] | None = None


@dataclasses.dataclass(frozen=True)
class NodeRemoveOptions:
    """`force`: do not drain the node first."""

    node: str
    kubeconfig: str = ADMIN_CONF
    force: bool = False
    drain_timeout: datetime.timedelta = datetime.timedelta(minutes=5)
    dry_run: bool = False


@dataclasses.dataclass(frozen=True)
class NodeRemoveResult(RunResult):
    """`voters`: etcd's remaining voting members; 0 if etcd does not run on control planes."""

    voters: int


# Commands that use etcd.


@dataclasses.dataclass(frozen=True)
class EtcdSnapshotSaveOptions:
    """`force`: overwrite an existing file."""

    path: str
    force: bool = False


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
class EtcdRestoreOptions:
    """The snapshot file, and how to run."""

    path: str
    dry_run: bool = False
    timeout_scale: float = 1.0


@dataclasses.dataclass(frozen=True)
class EtcdRecoverOptions:
    """How to run."""

    dry_run: bool = False
    timeout_scale: float = 1.0


@dataclasses.dataclass(frozen=True)
class EtcdRepairResult(RunResult):
    """`backup`: the directory with the old data; `removed_members`: machines that are no longer etcd members.

    `control_plane`: False on a dedicated etcd machine. `lost`, `workers`: the other Nodes of a snapshot that
    does not know this machine; none of them finds it.
    """

    backup: str
    removed_members: tuple[str, ...] = ()
    control_plane: bool = True
    lost: tuple[str, ...] = ()
    workers: tuple[str, ...] = ()


@dataclasses.dataclass(frozen=True)
class EtcdMachineOptions(RunOptions):
    """`invitation` None: this is the first member. `spec` has this machine's settings."""

    spec: ClusterSpec
    invitation: EtcdInvitation | None = None


@dataclasses.dataclass(frozen=True)
class EtcdMachineResult(RunResult):
    """`voters`: the number of voting members now."""

    name: str
    voters: int = 0


@dataclasses.dataclass(frozen=True)
class EtcdRemoveOptions:
    """The name or address of the member to remove."""

    name: str
    dry_run: bool = False


@dataclasses.dataclass(frozen=True)
class RenewOptions:
    """`names` empty: all certificates. `ca_keys`: a directory with keys of authorities, as in the PKI's."""

    names: tuple[str, ...] = ()
    ca_keys: str | None = None
    dry_run: bool = False


@dataclasses.dataclass(frozen=True)
class RenewResult:
    """The paths of the renewed certificates."""

    renewed: tuple[str, ...]
