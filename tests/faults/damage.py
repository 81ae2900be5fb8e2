"""Generates damaged clusters: a shape, a history, and what has happened to some of its servers."""

from __future__ import annotations

import dataclasses
import functools
import random
from collections.abc import Callable, Mapping

from tests.fakes.datacentre import disks
from tests.fakes.datacentre.centre import KILLED
from tests.fakes.datacentre.clusters import NEW, Cluster, created
from tests.fakes.datacentre.etcd import DATABASE, LOG
from tests.fakes.datacentre.machine import Machine

STACKED = "cp-1 cp-2 cp-3 w-1"
SHAPES = ("cp-1 w-1", STACKED, STACKED, STACKED, "cp-1 e-1", "cp-1 e-1 e-2 e-3", "cp-1 e-1 e-2 e-3")
HISTORIES = ("none", "none", "recovery", "restore", "upgrade", "rotation", "rotation")
SUBJECTS = ("ca", "sa", "encryption", "front-proxy-ca", "etcd-ca")
SNAPSHOT = "saved.db"
COLD, OFF, ROLLED_BACK = "cold", "off", "rolled back"
REMOVED, TRUNCATED, OVERWRITTEN = "removed", "truncated", "overwritten"
FOREIGN = "foreign"
"""The file, and the other half of its pair, are those of another cluster."""
DATA = "/var/lib/etcd/member"
ETCD_FILES = (f"/var/lib/etcd/{DATABASE}", f"/var/lib/etcd/{LOG}")
PKI, _MANIFESTS = "/etc/kubernetes/pki", "/etc/kubernetes/manifests"
_PAIRS = (
    ("ca.crt", "ca.key"), ("front-proxy-ca.crt", "front-proxy-ca.key"), ("etcd/ca.crt", "etcd/ca.key"),
    ("sa.pub", "sa.key"), ("encryption.yaml",),
)  # fmt: skip
SHARED = {f"{PKI}/{name}": tuple(f"{PKI}/{each}" for each in pair) for pair in _PAIRS for name in pair}
"""The files that belong together, by each one's path."""
_DIRECTORIES = (
    DATA, f"{DATA}/wal", "/var/lib/etcd", "/etc/kubernetes", PKI, f"{PKI}/etcd", _MANIFESTS,
    "/etc/kubernetes/etcd-data", "/etc/kubernetes/haproxy", "/var/lib/kubeboot", "/var/lib/kubelet",
    "/var/lib/kubelet/pki", "/etc/containerd", "/etc/systemd/system/kubelet.service.d",
)  # fmt: skip
_VITAL = (f"{_MANIFESTS}/etcd.yaml", f"{_MANIFESTS}/kube-apiserver.yaml", *ETCD_FILES, *SHARED)


@dataclasses.dataclass(frozen=True)
class History:
    """What the operator did before the damage."""

    kind: str = "none"
    place: str = ""
    """The machine of a recovery or restore, or the subject of a rotation."""
    dropped: str = ""
    """What has become of the dropped members: they are `cold` or `off`, or else have joined again."""
    progress: float = 0.0
    """The share of its changes after which an upgrade or rotation was killed. With 0, it has finished."""


@dataclasses.dataclass(frozen=True)
class Harm:
    """What happens to a machine, or to one of its files or directories."""

    kind: str
    path: str = ""


@dataclasses.dataclass(frozen=True)
class Case:
    shape: str
    history: History
    damage: Mapping[str, Harm]
    reboots: bool = True
    """Whether the machines restart after losing a file, so that no program keeps what it has read."""
    returns: bool = True
    """Whether a machine that is off can be brought back."""
    kills: Mapping[int, float] = dataclasses.field(default_factory=dict)
    """The share of its changes after which a command is killed, by its number among the operator's."""
    returns_meanwhile: bool = False
    """Whether the machines that went off come back by themselves after a command was killed."""
    choice: int = 0
    """Selects the side that the operator keeps if two clusters serve."""

    @property
    def dropped(self) -> frozenset[str]:
        has_dropped = self.history.kind in ("recovery", "restore") and self.history.dropped
        return frozenset(members(self.shape) if has_dropped else ()) - {self.history.place}


def servers(shape: str) -> list[str]:
    return [name for name in shape.split() if not name.startswith("w-")]


def members(shape: str) -> list[str]:
    return [name for name in shape.split() if name.startswith("e-" if "e-1" in shape else "cp-")]


def generate(seed: int) -> Case:
    choose = random.Random(seed)  # noqa: S311
    shape = choose.choice(SHAPES)
    history = _choose_history(choose, shape)
    case = Case(shape, history, {}, reboots=choose.random() < 0.7, returns=choose.random() < 0.5)
    names = [name for name in servers(shape) if name not in case.dropped]
    chosen, is_mixed = choose.sample(names, choose.randint(1, len(names))), choose.random() < 0.3
    damage: dict[str, Harm] = {}
    for name in chosen:
        options = _list_harm(lived(shape, history)[name])
        is_one_of_three = name in members(shape) and len({*members(shape)} - case.dropped) > 2
        if is_one_of_three and Harm(ROLLED_BACK) not in damage.values():
            options += [[Harm(ROLLED_BACK)]] * (4 if history.kind == "rotation" else 2)
        same = [each for each in damage.values() if not is_mixed and any(each in kind for kind in options)]
        damage[name] = same[0] if same else choose.choice(choose.choice(options))
    kills = {number: choose.random() for number in range(3) if choose.random() < 0.3}
    return dataclasses.replace(
        case, damage=damage, kills=kills, returns_meanwhile=choose.random() < 0.7, choice=choose.randrange(6)
    )


def _choose_history(choose: random.Random, shape: str) -> History:
    kind, holders = choose.choice(HISTORIES), members(shape)
    if kind == "restore" or (kind == "recovery" and len(holders) > 1):
        dropped = choose.choice(("", COLD, OFF)) if len(holders) > 1 else ""
        return History(kind, choose.choice(holders[:2]), dropped)
    if kind in ("upgrade", "rotation"):
        subjects = SUBJECTS if "e-1" not in shape else SUBJECTS[:-1]
        subject = choose.choice(subjects) if kind == "rotation" else ""
        return History(kind, subject, progress=choose.choice((0, choose.randint(1, 9) / 10)))
    return History()


def _list_harm(machine: Machine) -> list[list[Harm]]:
    """Return groups of equal weight. The files are those that the journal or the marker shows."""
    journal = machine.content("/var/lib/kubeboot/journal.jsonl").decode()
    paths = (*machine.files, *machine.symlinks)
    files = sorted(each for each in paths if f'"{each}"' in journal or each.startswith("/var/lib/kubeboot/c"))
    groups = (
        ((REMOVED,), (DATA, *_VITAL)),
        ((REMOVED,), _DIRECTORIES),
        ((TRUNCATED, OVERWRITTEN), _VITAL),
        ((FOREIGN,), SHARED),
        ((REMOVED, TRUNCATED, OVERWRITTEN), files),
    )
    harms = ([Harm(kind, path) for kind in kinds for path in paths] for kinds, paths in groups)
    possible = [[each for each in group if _is_possible(each, machine)] for group in harms]
    return [[Harm(COLD), Harm(OFF), Harm(OFF)], *filter(None, possible)]


def _is_possible(harm: Harm, machine: Machine) -> bool:
    return bool(machine.stat(harm.path)) if harm.kind == REMOVED else harm.path in machine.files


def make_cold(machine: Machine) -> None:
    """Let the machine boot with its kubelet disabled."""
    machine.disable("kubelet.service")
    machine.power_off()
    machine.power_on()


def command_of(history: History) -> str:
    return (
        f"upgrade apply {NEW} --yes"
        if history.kind == "upgrade"
        else f"certs rotate-ca {history.place} --yes"
    )


@functools.cache
def _finished(shape: str, command: str) -> tuple[Cluster, int]:
    """Return the cluster after the command, and the number of its changes."""
    cluster = _saved(shape)[0].fork()
    return cluster, len(cluster.run(command).require_success().changes)


@functools.cache
def _saved(shape: str) -> tuple[Cluster, dict[str, Machine]]:
    """Return a new cluster, and a copy of each member's disk."""
    cluster = created(shape)
    return cluster, {name: disks.save(cluster[name]) for name in members(shape)}


def first_disk(shape: str, name: str) -> Machine:
    """Return a member's disk from before any history."""
    return _saved(shape)[1][name]


@functools.cache
def _stranger(shape: str) -> Cluster:
    return created(shape, clusterName="another")


@functools.cache
def lived(shape: str, history: History) -> Cluster:
    """Return the cluster after its history. It is shared, so fork it."""
    cluster = _saved(shape)[0].fork()
    if history.progress:
        point = int(history.progress * _finished(shape, command_of(history))[1])
        assert cluster.run(command_of(history), kill_after=point).code == KILLED
    elif history.kind in ("upgrade", "rotation"):
        cluster = _finished(shape, command_of(history))[0].fork()
    elif history.kind != "none":
        _repair(cluster, history)
    cluster.centre.wait()
    return cluster


def _repair(cluster: Cluster, history: History) -> None:
    centre, others = cluster.centre, [name for name in members(cluster.machines) if name != history.place]
    centre.run("etcd snapshot save history.db", on=history.place).require_success()
    for name in others:
        cluster[name].power_off() if history.dropped == OFF else make_cold(cluster[name])
    centre.wait()
    command = "etcd recover" if history.kind == "recovery" else "etcd snapshot restore history.db"
    centre.run(f"{command} --yes", on=history.place).require_success()
    if others and not history.dropped:
        for name in others:
            centre.run("reset --force", on=name).require_success()
        cluster.run("up").require_success()
        centre.run_timers()


_CONTENTS: Mapping[str, Callable[[bytes], bytes]] = {
    TRUNCATED: lambda data: data[: len(data) // 2],
    OVERWRITTEN: lambda data: random.Random(0).randbytes(len(data)),  # noqa: S311
}


def inflict(cluster: Cluster, case: Case) -> None:
    for name, harm in case.damage.items():
        if harm.kind == COLD:
            make_cold(cluster[name])
        elif harm.kind == OFF:
            cluster[name].power_off()
        elif harm.kind == ROLLED_BACK:
            disks.roll_back(cluster.centre, first_disk(case.shape, name))
        else:
            _change_files(cluster[name], harm, case)
    cluster.centre.wait()


def _change_files(machine: Machine, harm: Harm, case: Case) -> None:
    if harm.kind == REMOVED:
        is_directory = machine.stat(harm.path).kind == "dir"
        machine.remove_tree(harm.path) if is_directory else machine.remove(harm.path)
    for path in machine.files.keys() & SHARED[harm.path] if harm.kind == FOREIGN else ():
        machine.files[path] = _stranger(case.shape)[machine.name].files[path]
    if change := _CONTENTS.get(harm.kind):
        data = change(machine.read(harm.path))
        if harm.kind == TRUNCATED and harm.path.endswith(".wal"):
            data = data[:12]  # etcd repairs a log of which only the end is torn.
        machine.files[harm.path] = dataclasses.replace(machine.files[harm.path], data=data)
    if case.reboots or harm.path in ETCD_FILES:  # A running etcd would crash by itself.
        machine.power_off()
        machine.power_on()
    machine.centre.invalidate()
