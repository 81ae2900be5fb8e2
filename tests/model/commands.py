"""A command as the operator means it: what it asks for, and how it names its cluster."""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Mapping
from typing import TYPE_CHECKING

from kubeboot.cli.effects import EFFECTS
from tests.model import facts

if TYPE_CHECKING:
    from tests.model.truth import Backup, Cluster

CONTROL_PLANE, WORKER, ETCD, LB = "control-plane", "worker", "etcd", "lb"
WORKSTATION = "workstation"
Inventory = dict[str, str]
"""Roles by machine name. It is never modified."""
_ON_ALL_MACHINES = (
    "up", "down", "adopt", "restore", "upgrade apply", "upgrade abort", "os upgrade", "os reboot",
    "certs rotate-ca",
)  # fmt: skip


class Way(enum.Enum):
    """A way to name a cluster."""

    FILE = "a Cluster file that the operator wrote"
    SAVED = "the Cluster file that `up` saved"
    ANSIBLE = "an Ansible inventory"
    ADDRESSES = "addresses"
    FROM = "a control plane"
    KUBECONFIG = "a kubeconfig"


CLUSTER_FILES = (Way.FILE, Way.SAVED)


@dataclasses.dataclass(frozen=True)
class Source:
    way: Way
    cluster: Cluster
    machines: Inventory
    is_variable: bool = False


class Consent(enum.Enum):
    OPTION = "--yes"
    PLAN = "has a reviewed plan"
    YES = "answers yes"
    NO = "answers no"
    ABSENT = "has no terminal"


class Force(enum.Enum):
    """What an obstacle does to a command."""

    FORBIDS = "it must fail before any change"
    MAY_REFUSE = "it may fail before any change"
    MAY_STOP = "it may fail halfway"


@dataclasses.dataclass(frozen=True)
class Obstacle:
    """A reason why a command need not succeed. It excuses only an error that matches `evidence`."""

    description: str
    evidence: str
    force: Force = Force.MAY_REFUSE


@dataclasses.dataclass(frozen=True, eq=False)
class Command:
    line: str
    cluster: Cluster
    sources: tuple[Source, ...] = ()
    """The first one is meant. Another is a forgotten variable or a mistake."""
    on: str = WORKSTATION
    settings: Mapping[str, object] = dataclasses.field(default_factory=dict)
    consent: Consent = Consent.OPTION
    members: Inventory | None = None
    """The cluster's members afterwards, if they change."""
    wants: Mapping[facts.Fact, object] = dataclasses.field(default_factory=dict)
    restores: Backup | None = None
    begins: Command | None = None
    """The change of which this command does only a part."""
    ends: Command | None = None
    """The unfinished change that this command completes or rolls back."""
    obstacles: tuple[Obstacle, ...] = ()
    """Those that only the rule knows."""

    @classmethod
    def up(cls, cluster: Cluster) -> Command:
        """Return a plain `up` with all members."""
        return cls("up", cluster, (Source(Way.FILE, cluster, cluster.members),), members=cluster.members)

    @property
    def name(self) -> str:
        return name_of(self.line)

    @property
    def requests(self) -> dict[facts.Fact, object]:
        return {**facts.requested_by(self.settings), **self.wants}

    @property
    def way(self) -> Way | None:
        return self.sources[0].way if self.sources else None

    @property
    def listed(self) -> Inventory:
        return self.sources[0].machines if self.sources else {}

    @property
    def is_for_all_machines(self) -> bool:
        return bool(self.sources) and self.name in _ON_ALL_MACHINES

    @property
    def is_confirmed(self) -> bool:
        return self.consent in (Consent.OPTION, Consent.PLAN, Consent.YES)

    @property
    def left_out(self) -> list[str]:
        """The members that a command for all machines neither lists nor removes."""
        members = self.members or self.cluster.intended if self.is_for_all_machines else {}
        return [name for name in members if name not in {*self.listed, *self.cluster.owners_etcd}]


def name_of(line: str) -> str:
    """Return the name of the command in a command line, or "" if it has none."""
    return next((name for name in EFFECTS if f"{line} ".startswith(f"{name} ")), "")
