"""Finds the snapshots that a machine has saved, from its files alone."""

from __future__ import annotations

import dataclasses
import datetime
import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence

from kubeboot.base.paths import PKI_DIR
from kubeboot.base.quoting import arg
from kubeboot.components.cluster import cluster_description
from kubeboot.components.etcd import etcd_machine, local_member, own_snapshots
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.undo import RemovePath, Undo
from kubeboot.host.api import HostView

UNFINISHED = ".unfinished.db"
"""The suffix of a snapshot's file name until the snapshot has been verified."""
_NAME = re.compile(r"etcd-(\d{6,})-(\d{8}T\d{6})Z(?:-(.+)-([\da-f]+)(?:\.\d+)?)?\.db", re.ASCII)
_OF_UPGRADE = re.compile(r"before-(v[\d.]+|adopt)(-\d+)?\.db")


@dataclasses.dataclass(frozen=True)
class SavedSnapshot:
    """A snapshot in the directory. `number` defines the order, because the clock may have been wrong.

    `cluster` is the start of the cluster's UID. A name may have neither it nor the machine.
    """

    name: str
    number: int
    time: datetime.datetime
    machine: str = ""
    cluster: str = ""


def find_spec(view: HostView) -> ClusterSpec | None:
    """Return the recorded settings of this machine, or None if it has none or etcd is external."""
    spec = etcd_machine.read_description(view) or cluster_description.read_description(view)
    return None if spec is None or spec.etcd.external is not None else spec


def list_snapshots(view: HostView, directory: str) -> tuple[SavedSnapshot, ...]:
    """Return the snapshots with this machine's name, newest first. The directory may be shared.

    Those after the last recorded one are left out, because they are from another cluster's machine.
    """
    member, recorded = local_member.find_member(view), own_snapshots.read_scheduled(view)
    named = _of_machine(_read_names(view, directory), member.name if member else "")
    return named[next((index for index, saved in enumerate(named) if saved.name in recorded), 0) :]


def format_age(age: datetime.timedelta) -> str:
    """Format an age as kubectl does: `45m`, `12h`, `3d`. A time in the future counts as now."""
    minutes = max(0, int(age.total_seconds() // 60))
    return (
        f"{minutes}m" if minutes < 120 else f"{minutes // 60}h" if minutes < 2880 else f"{minutes // 1440}d"
    )


def _read_names(view: HostView, directory: str) -> tuple[SavedSnapshot, ...]:
    found = filter(None, map(_parse_name, view.listdir(directory)))
    return tuple(sorted(found, key=lambda saved: saved.number, reverse=True))


def _of_machine(saved: Iterable[SavedSnapshot], machine: str) -> tuple[SavedSnapshot, ...]:
    return tuple(one for one in saved if not machine or one.machine in ("", machine))


def _parse_name(name: str) -> SavedSnapshot | None:
    match = _NAME.fullmatch(name)
    if match is None:
        return None
    try:
        time = datetime.datetime.strptime(f"{match[2]}+0000", "%Y%m%dT%H%M%S%z")
    except ValueError:
        return None
    return SavedSnapshot(name, int(match[1]), time, match[3] or "", match[4] or "")


def describe_remaining(view: HostView, undos: Iterable[tuple[str, Undo]]) -> str | None:
    """Describe the snapshots that a reset with these undo records leaves, or return None if none remain."""
    unfinished = (undo.path for _, undo in undos if isinstance(undo, RemovePath))
    machines: dict[str, str] = {}
    for path in sorted(path for path in unfinished if path.endswith(UNFINISHED)):
        directory, name = posixpath.split(path)
        machines[directory] = name.removesuffix(UNFINISHED).removeprefix(".") or machines.get(directory, "")
    remaining = ((directory, _list_remaining(view, directory, name)) for directory, name in machines.items())
    left = {directory: names for directory, names in remaining if names}
    if not left:
        return None
    places = ", ".join(f"{directory} ({len(names)})" for directory, names in left.items())
    return (
        f"etcd snapshots remain in {places} and contain the cluster's Secrets. They can be restored only "
        f"with the keys in {PKI_DIR}, which are lost with the last control plane unless you first run "
        f"`kubeboot backup create FILE`. {' '.join(_advise_removal(view, left))}"
    )


def _list_remaining(view: HostView, directory: str, machine: str) -> tuple[str, ...]:
    of_upgrades = filter(_OF_UPGRADE.fullmatch, view.listdir(directory))
    return (*(saved.name for saved in _of_machine(_read_names(view, directory), machine)), *of_upgrades)


def _advise_removal(view: HostView, left: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Name the files, and give a command that removes only the recorded ones."""
    scheduled = own_snapshots.read_scheduled(view)
    recorded = scheduled | {posixpath.basename(entry.path) for entry in own_snapshots.read_upgrades(view)}
    if unknown := [name for names in left.values() for name in names if name not in recorded]:
        yield f"This machine has no record of saving {', '.join(unknown)}."
    commands = []
    for directory, names in left.items():
        backups = {f"{name.removesuffix('.db')}.backup" for name in names if name in scheduled}
        if own := sorted(recorded.intersection(names) | backups.intersection(view.listdir(directory))):
            commands.append(f"cd {arg(directory)} && rm {arg(*own)}")
    if commands:
        yield f"When you no longer need this machine's snapshots, run: {'; '.join(commands)}"
