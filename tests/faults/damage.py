"""Generates damaged clusters: a shape, a history, and what has happened to some of its servers."""

from __future__ import annotations

import dataclasses
import functools
import random
from collections.abc import Mapping

from tests.fakes.datacentre.centre import KILLED
from tests.fakes.datacentre.clusters import NEW, Cluster, created
from tests.fakes.datacentre.machine import Machine

STACKED = "cp-1 cp-2 cp-3 w-1"
SHAPES = ("cp-1 w-1", STACKED, STACKED, STACKED, "cp-1 e-1", "cp-1 e-1 e-2 e-3", "cp-1 e-1 e-2 e-3")
HISTORIES = ("none", "none", "recovery", "restore", "upgrade", "rotation")
SUBJECTS = ("ca", "sa", "encryption", "etcd-ca")
SNAPSHOT = "saved.db"
COLD, OFF = "cold", "off"
DATA = "/var/lib/etcd/member"
_PKI, _MANIFESTS = "/etc/kubernetes/pki", "/etc/kubernetes/manifests"
_DIRECTORIES = (
    DATA, f"{DATA}/wal", "/var/lib/etcd", "/etc/kubernetes", _PKI, f"{_PKI}/etcd", _MANIFESTS,
    "/etc/kubernetes/etcd-data", "/etc/kubernetes/haproxy", "/var/lib/kubeboot", "/var/lib/kubelet",
    "/var/lib/kubelet/pki", "/etc/containerd", "/etc/systemd/system/kubelet.service.d",
)  # fmt: skip
_VITAL = (
    COLD, OFF, DATA, f"{_MANIFESTS}/etcd.yaml", f"{_MANIFESTS}/kube-apiserver.yaml", f"{_PKI}/sa.key",
    f"{_PKI}/ca.key", f"{_PKI}/etcd/ca.key", f"{_PKI}/encryption.yaml",
)  # fmt: skip


@dataclasses.dataclass(frozen=True)
class History:
    """What the operator did before the damage."""

    kind: str = "none"
    place: str = ""
    """The machine of a recovery or restore, or the subject of a rotation."""
    dropped: str = ""
    """What has become of the dropped members: they are `cold` or `off`, or else have joined again."""
    progress: float = 0.0
    """The share of its changes after which an upgrade or rotation was killed."""


@dataclasses.dataclass(frozen=True)
class Case:
    shape: str
    history: History
    damage: Mapping[str, str]
    """By machine: `cold`, `off`, or the path that is removed."""
    reboots: bool = True
    """Whether the machines restart after losing a file, so that no program keeps what it has read."""
    returns: bool = True
    """Whether a machine that is off can be brought back."""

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
    damage: dict[str, str] = {}
    for name in chosen:
        options = _list_damage(lived(shape, history)[name])
        same = [each for each in damage.values() if not is_mixed and any(each in kind for kind in options)]
        damage[name] = same[0] if same else choose.choice(choose.choice(options))
    return dataclasses.replace(case, damage=damage)


def _choose_history(choose: random.Random, shape: str) -> History:
    kind, holders = choose.choice(HISTORIES), members(shape)
    if kind == "restore" or (kind == "recovery" and len(holders) > 1):
        dropped = choose.choice(("", COLD, OFF)) if len(holders) > 1 else ""
        return History(kind, choose.choice(holders[:2]), dropped)
    if kind in ("upgrade", "rotation"):
        subjects = SUBJECTS if "e-1" not in shape else SUBJECTS[:3]
        subject = choose.choice(subjects) if kind == "rotation" else ""
        return History(kind, subject, progress=choose.randint(1, 9) / 10)
    return History()


def _list_damage(machine: Machine) -> list[list[str]]:
    """Return the vital damages, the directories, and all files that the journal or the marker shows."""
    journal = machine.content("/var/lib/kubeboot/journal.jsonl").decode()
    paths = (*machine.files, *machine.symlinks)
    files = sorted(each for each in paths if f'"{each}"' in journal or each.startswith("/var/lib/kubeboot/c"))
    kinds = (_VITAL, _VITAL, _DIRECTORIES, files)
    return [[each for each in kind if each in (COLD, OFF) or machine.stat(each)] for kind in kinds]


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
def _count_changes(shape: str, command: str) -> int:
    return len(created(shape).run(command).require_success().changes)


@functools.cache
def lived(shape: str, history: History) -> Cluster:
    """Return the cluster after its history. It is shared, so fork it."""
    cluster = created(shape)
    if history.progress:
        point = int(history.progress * _count_changes(shape, command_of(history)))
        assert cluster.run(command_of(history), kill_after=point).code == KILLED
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


def inflict(cluster: Cluster, case: Case) -> None:
    for name, damage in case.damage.items():
        machine = cluster[name]
        if damage == COLD:
            make_cold(machine)
        elif damage == OFF:
            machine.power_off()
        else:
            machine.remove_tree(damage) if machine.stat(damage).kind == "dir" else machine.remove(damage)
            if case.reboots:
                machine.power_off()
                machine.power_on()
    cluster.centre.wait()
