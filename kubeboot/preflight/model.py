"""The types of preflight findings and of the input of the checks."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Literal, TypeVar

from kubeboot.artifacts.api import Catalog
from kubeboot.base.errors import Symptom
from kubeboot.components.network import flannel_backends, providers
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.host.model import Facts, Stat
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.steps.packages import Requirement

Level = Literal["error", "warning"]
OnMember = Literal["same", "adapt", "report", "skip", "only"]
"""What a check does on a machine that kubeboot has set up. `checks.run_checks` enforces it.

same: The findings and their advice are right for every machine.
adapt: The check has other conditions there, or its findings have a `member_hint`.
report: Like `adapt`, but its errors never stop a command that could repair the machine.
skip: The check does not run, because it would find the cluster itself, or a choice that is final.
only: The check runs nowhere else.
"""
T = TypeVar("T")

CONNECT_TIMEOUT = 3.5
"""Seconds until a machine counts as unreachable. Linux retransmits a lost SYN after 1 and 3 seconds."""


@dataclasses.dataclass(frozen=True)
class Finding:
    """A problem that a check has found on a machine."""

    name: str
    """The argument of --ignore-preflight-errors."""
    message: str
    hint: str
    level: Level = "error"
    host: str = ""
    member_hint: str = dataclasses.field(default="", kw_only=True, compare=False)
    """Replaces a `hint` that would harm a member of a cluster, or that a member cannot follow."""
    about: str = dataclasses.field(default="", kw_only=True, compare=False)
    """The name or address of the machine that has the problem, if that may be another than `host`."""
    symptoms: tuple[Symptom, ...] = dataclasses.field(default=(), kw_only=True, compare=False)
    """What a command that this finding stops then explains with `doctor`'s checks."""
    consequences: tuple[Finding, ...] = dataclasses.field(default=(), kw_only=True, compare=False)
    """The findings that `doctor` attributes to this one."""
    can_be_ignored: bool = dataclasses.field(default=True, kw_only=True, compare=False)

    def __str__(self) -> str:
        return f"[{self.level.upper()} {self.name}] {self.message}"


@dataclasses.dataclass(frozen=True)
class MachineInUse(Finding):
    """The machine is part of another cluster, which would be harmed by fixing the other findings."""


@dataclasses.dataclass(frozen=True)
class MissingPath(Finding):
    """A path that the user provides does not exist. If a hook may create it, it is checked after the hook."""


@dataclasses.dataclass(frozen=True)
class Missing(Finding):
    """The machine lacks something that a package of its distribution may provide."""

    requirement: Requirement = dataclasses.field(kw_only=True)
    is_installable: bool = dataclasses.field(kw_only=True)


@dataclasses.dataclass(frozen=True)
class ClusterToJoin:
    """The cluster that a machine joins."""

    peers: tuple[NodeInfo, ...] = ()
    control_planes: tuple[tuple[str, int], ...] = ()
    """Host and port of each API server."""
    version: str = ""
    clock_skew: float | None = None
    """Seconds by which the machine's clock is ahead of the cluster's."""
    addons: Mapping[str, Mapping[str, Any]] = dataclasses.field(default_factory=dict)
    """The options of the addons that a machine can read by name, although it cannot list addons."""
    joining: int = 0
    """The number of Nodes that the same run adds before this machine, and that are not among `peers`."""


@dataclasses.dataclass(frozen=True)
class PreflightContext:
    """The input of the checks."""

    spec: ClusterSpec
    node: NodeSettings
    facts: Facts
    host: HostView
    """The machine, read-only."""
    is_managed: bool = False
    """Whether kubeboot has set up this machine before, according to its journal."""
    environ: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The environment of the command."""
    cluster: ClusterToJoin | None = None
    """None if the cluster does not exist yet."""
    new_files: Mapping[str, bytes] = dataclasses.field(default_factory=dict, repr=False)
    """Files that the run will write, by path."""
    planned_nodes: int = 1
    """The number of nodes after this run."""
    downloads_artifacts: bool = False
    """The machine downloads binaries and images with its own tools."""
    existing: ClusterToJoin = dataclasses.field(default_factory=ClusterToJoin)
    """The Nodes and addons when `init` runs again, which has no `cluster` to join."""
    is_diagnosis: bool = False
    """The command only reports its findings, so an error stops nothing."""
    catalog: Catalog | None = dataclasses.field(default=None, repr=False)
    """What the run installs, if its source is already known."""

    @property
    def is_member(self) -> bool:
        """Whether the setup got far enough that the machine's name, subnets and data are in use."""
        has_node = any(peer.name == self.node.name for peer in (self.cluster or self.existing).peers)
        return self.is_managed and (self.facts.joined or has_node or not self.node.is_node)

    @property
    def runs_etcd(self) -> bool:
        """Whether this machine will be an etcd member."""
        is_stacked = self.node.role == "control_plane" and self.spec.etcd.external is None
        return is_stacked or self.node.role == "etcd"

    @property
    def backend(self) -> flannel_backends.Backend | None:
        """The pod network's backend, or None if it has none or this machine is not a Node."""
        return providers.of(self.spec).backend() if self.node.is_node else None

    @property
    def coming_files(self) -> frozenset[str]:
        """The files that count as present, because the run writes them or a pool declares them."""
        return frozenset({*self.new_files, *(each.path for each in self.node.pools.files)})

    def file(self, path: str) -> bytes | None:
        """Return the content that the run will write to a file, or else the file's current content."""
        declared = next((each.data for each in self.node.pools.files if each.path == path), None)
        return declared or self.new_files.get(path) or self.host.read(path)

    def text(self, path: str) -> str:
        """Return the content of a file, or an empty string if it does not exist."""
        return (self.host.read(path) or b"").decode(errors="replace")

    def texts(self, paths: Iterable[str]) -> dict[str, str]:
        """Return the content of each file, by path."""
        return read_each(self.text, paths)

    def stats(self, paths: Iterable[str]) -> dict[str, Stat | None]:
        """Return the stat of each path, or None for a path that does not exist."""
        return read_each(self.host.stat, paths)

    def listings(self, directories: Iterable[str]) -> dict[str, tuple[str, ...]]:
        """Return the names in each directory."""
        return read_each(self.host.listdir, directories)


Find = Callable[[PreflightContext], Iterable[Finding]]


@dataclasses.dataclass(frozen=True)
class Check:
    """A function that finds problems, and what it does on a member. The runner accepts nothing else."""

    find: Find
    on_member: OnMember

    @property
    def name(self) -> str:
        return self.find.__name__

    def __call__(self, context: PreflightContext) -> Iterable[Finding]:
        """Return the unprocessed findings, for a check that builds on this one."""
        return self.find(context)


def on_member(behaviour: OnMember) -> Callable[[Find], Check]:
    """Turn a function into a check."""
    return lambda find: Check(find, behaviour)


def read_each(read: Callable[[str], T], names: Iterable[str]) -> dict[str, T]:
    """Call a read method for each name. Over SSH, all calls share one round trip."""
    names = tuple(names)
    results = batch_reads.read_together(functools.partial(read, name) for name in names)
    return dict(zip(names, results, strict=True))
