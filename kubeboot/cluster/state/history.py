"""What a machine's journal says about its etcd member and about upgrades."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from kubeboot.components.etcd import joining_member, local_member, repair, set_aside, stacked_etcd

Entry = Mapping[str, Any]
_REPAIRS = {"etcd-snapshot-restore": "etcd snapshot restore", "etcd-recover": "etcd recover"}
"""The commands that drop all other members, by the names of their runs."""
_MANIFEST = local_member.manifest_path(local_member.ETCD)


@dataclasses.dataclass(frozen=True)
class Repair:
    """The machine's latest `etcd snapshot restore` or `etcd recover`. `at` is a time in ISO format."""

    command: str
    at: str
    has_restored_data: bool = False
    """Whether the present data comes from a restore. An empty etcd may have the same IDs and members."""
    has_rejoined: bool = False
    """Whether the machine has since got its data from other members."""


def find_repair(entries: Iterable[Entry]) -> Repair | None:
    """Return the latest repair that got as far as stopping etcd, and was neither abandoned nor set aside."""
    found = before = None
    for run, entry in _with_runs(entries):
        step = str(entry.get("step"))
        if run in _REPAIRS and (step.endswith("/note") or _writes_manifest(entry)):
            before = found if step.endswith("/note") else before
            found = Repair(_REPAIRS[run], entry.get("at", ""))
        elif step == "undo/begun":
            found = before
        elif step == set_aside.STEP:
            found = before = None
        elif found and step == joining_member.LEARNER:
            found = dataclasses.replace(found, has_rejoined=True)
    return found


def confirm(found: Repair | None, revision: int) -> Repair | None:
    """Add to a journalled repair whether the data has the revision to which a restore raises it."""
    return found and dataclasses.replace(found, has_restored_data=revision >= repair.UNSEEN_REVISIONS)


def configured_at(entries: Iterable[Entry]) -> str:
    """Return when etcd's manifest was last written, or "" if the journal does not say."""
    times = (each.get("at", "") for each in entries if _writes_manifest(each))
    return str(max(times, default=""))


def was_adopted(entries: Iterable[Entry]) -> bool:
    return any("before" in entry for entry in entries)


def was_upgraded(entries: Iterable[Entry], path: str, settings: str) -> bool | None:
    """Return whether the last upgrade that changed the file `settings` has changed `path`, or None."""
    current = before = upgraded = None
    has_upgrade = False
    for run, entry in _with_runs(entries):
        written: Mapping[str, Sequence[Sequence[object]]] = entry.get("wrote", {})
        if run == "upgrade" and settings in written:
            has_upgrade, before, upgraded = True, current, current
        if len(written.get(path, ())) == 1:  # It has no version while paused, and two during a write.
            current = written[path][0][0]
            upgraded = current if run == "upgrade" else upgraded
    return upgraded != before if has_upgrade else None


def _writes_manifest(entry: Entry) -> bool:
    return entry.get("step") == stacked_etcd.MANIFEST or _MANIFEST in entry.get("wrote", ())


def _with_runs(entries: Iterable[Entry]) -> Iterator[tuple[str, Entry]]:
    run = ""
    for entry in entries:
        yield (run := entry.get("run", run)), entry
