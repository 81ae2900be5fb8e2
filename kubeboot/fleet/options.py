"""Options and results of commands for a fleet."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from kubeboot.base import timeouts
from kubeboot.base.paths import ADMIN_CONF
from kubeboot.cluster.options import PackageOffer, WorkloadOptions

if TYPE_CHECKING:
    from kubeboot.artifacts.api import Catalog
    from kubeboot.config.problems import Problem
    from kubeboot.config.spec import ClusterSpec
    from kubeboot.engine.events import HostFinished
    from kubeboot.host.api import HostTarget
    from kubeboot.inventory.model import Inventory


@dataclasses.dataclass(frozen=True)
class FleetOptions:
    """Options of `up`, `plan` and `down`."""

    spec: ClusterSpec
    inventory: Inventory
    limit: tuple[str, ...] = ()
    """Machines, groups or roles; all by default."""
    removable: frozenset[str] = frozenset()
    """The machines that the user has named for removal or demotion."""
    confirm_reset: Callable[[tuple[str, ...], str, bool], bool] = lambda names, cluster, is_many: False
    """Asks whether to reset these machines of the named cluster, which may be more than --yes covers."""
    confirm_upgrade: Callable[[str, str, str], bool] = lambda cluster, source, target: False
    """Asks whether to upgrade the named cluster from one version to another."""
    confirm_ipv6: Callable[[str], bool] = lambda cluster: False
    """Asks whether to add IPv6 to the named IPv4 cluster, which cannot be undone."""
    confirm_start: Callable[[tuple[str, ...], str], bool] = lambda names, risk: False
    """Asks whether to start a stopped majority without these members, despite the described risk."""
    confirm_deletion: Callable[[tuple[str, ...]], bool] = lambda names: False
    """Asks whether to delete these objects, which have left an addon. See `Drift.needs_consent`."""
    keys_from: tuple[str, ...] = ()
    """The machines whose shared keys count where the evidence does not decide."""
    skip: frozenset[str] = frozenset()
    ignore_preflight: frozenset[str] = frozenset()
    install_packages: bool = False
    offer_packages: PackageOffer | None = None
    catalogs: Mapping[str, Catalog] = dataclasses.field(default_factory=dict)
    """With --from: binaries and images of the cluster's machines, by architecture."""
    default_conflicts: tuple[Problem, ...] = ()
    """Problems of `spec` that only matter for a new cluster."""
    requests_dry_run: bool = False
    """Whether a kubeadm file in the configuration has `dryRun: true`."""
    from_addresses: bool = False
    """Whether the machines were given on the command line. Such a run never removes one."""
    before_changes: Callable[[str], None] = lambda cluster_id: None
    """Called with the cluster's ID when `up` or `restore` is about to change machines."""
    before_creation: Callable[[HostTarget, str], None] = lambda lead, cluster_id: None
    """Called before that, with the first control plane and the ID, if the cluster is being created."""
    after_removal: Callable[[str], None] = lambda cluster_id: None
    """Called with the cluster's ID when `down` has reset all of its machines."""
    drain_seconds: float = timeouts.DRAIN_SECONDS
    """How long budgets may block the drain of one Node."""
    workloads: WorkloadOptions = dataclasses.field(default_factory=WorkloadOptions)
    force_unmount: bool = False
    """Whether a reset gives up the unsent writes of a volume that cannot be unmounted."""

    @property
    def selected(self) -> tuple[str, ...]:
        """The names of the machines that `limit` selects."""
        return tuple(machine.name for machine in self.inventory.select(self.limit))


@dataclasses.dataclass(frozen=True)
class UpgradeOptions:
    """Options of `upgrade`."""

    fleet: FleetOptions
    drains: bool = True
    """Whether to drain a Node before a kubelet of another minor version starts."""
    max_unavailable: str | None = None
    """How many workers to upgrade at once after the first one: a number or a percentage."""

    is_local: bool = False
    """Whether to upgrade only this machine, without an inventory."""

    def batch_size(self, workers: int) -> int:
        """Return how many workers are upgraded at once, which is at least one."""
        return share_of(self.max_unavailable or "10%", workers)


def share_of(share: str, machines: int) -> int:
    """Return a number, or a percentage of the machines, as a number that is at least one."""
    return max(1, machines * int(share[:-1]) // 100 if share.endswith("%") else int(share))


@dataclasses.dataclass(frozen=True)
class RotateOptions:
    """Options of `certs rotate-ca`."""

    fleet: FleetOptions
    subject: str
    """The CA or key to rotate, as in `components.rotation.rotation_steps.SUBJECTS`."""
    until: str = "distrust"
    """The last stage of this run."""
    undo: bool = False


@dataclasses.dataclass(frozen=True)
class NextCommand:
    """A command that the user has to run on each of these machines, or for all of them on a `workstation`."""

    command: str
    machines: tuple[str, ...]
    workstation: bool = False


@dataclasses.dataclass(frozen=True)
class FleetResult:
    """The outcome of each machine, in the inventory's order."""

    hosts: tuple[HostFinished, ...]
    seconds: float
    kept: Mapping[str, tuple[str, ...]] = dataclasses.field(default_factory=dict)
    """The items that `down` left on each machine because other software owns or uses them."""
    endpoint_problem: str = ""
    """Why the control plane endpoint does not work, if it was tested."""
    next_commands: tuple[NextCommand, ...] = ()
    """What a successful run without an inventory has left to do, in order."""
    administrators: str = ""
    """The group of admin.conf after `up`, unless it is still the first one."""
    refused: frozenset[str] = frozenset()
    """In a dry run, the `failed` machines that were examined, but that a real run would refuse."""

    @property
    def failed(self) -> tuple[HostFinished, ...]:
        """Machines that are not finished."""
        return tuple(host for host in self.hosts if host.state in ("failed", "unreachable", "skipped"))

    @property
    def clean(self) -> bool:
        """Whether every machine responded and nothing had to change."""
        return all(host.state == "ok" for host in self.hosts)


@dataclasses.dataclass(frozen=True)
class ExecOptions:
    """Options of `exec`."""

    inventory: Inventory
    argv: tuple[str, ...]
    limit: tuple[str, ...] = ()
    root: bool = False
    """Use sudo, unless the login is root's."""
    deadline: float = 3600.0
    """Seconds for a command on this machine."""


@dataclasses.dataclass(frozen=True)
class MergeOptions:
    """Options of `kubeconfig --merge`."""

    target: str
    """The user's kubeconfig."""
    inventory: Inventory | None = None
    """The inventory with the control planes, or None if this machine is a control plane."""
    path: str = ADMIN_CONF
    server: str | None = None
    context: str | None = None
    """The name of the new context; by default the cluster's."""
    cluster_file: str = ""
    """The saved Cluster file, in which `doctor` finds the machines while the API is down."""
