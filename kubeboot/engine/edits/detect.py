"""Finds manual edits, by comparing files and objects with the journal's record of what kubeboot wrote."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence

from kubeboot.engine.edits import fingerprints, places
from kubeboot.engine.journal import Version, Written
from kubeboot.engine.step import Drift, Step, View
from kubeboot.engine.undo import RestoreFile, RestoreLink, RestoreMode
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import describe_object
from kubeboot.kube.objects import edited_fields
from kubeboot.kube.records import addon_records


@dataclasses.dataclass(frozen=True)
class Edit:
    """A manual change. `has_content` means that the description is not enough, so a copy is needed."""

    description: str
    advice: str
    has_content: bool = True
    needs_warning: bool = True


def of_content(path: str) -> Edit:
    """Return the edit of a file whose content is not what kubeboot wrote."""
    return Edit(f"{path} was edited outside of kubeboot", places.advice(path))


def in_file(host: HostView, path: str, written: Sequence[Version], new: Version | None = None) -> Edit | None:
    """Return how a file differs from the versions that kubeboot wrote, if writing `new` would lose that."""
    stat, known = host.stat(path), (*written, *filter(None, [new]))
    if stat is not None and stat.kind == "link":
        return Edit(f"{path} was replaced by a link to {stat.target}", places.advice(path), has_content=False)
    if stat is None or stat.kind != "file" or not stat.size:  # a power loss leaves empty files
        return None
    if fingerprints.of_file(host, path) not in {version.fingerprint for version in known}:
        return of_content(path)
    if stat.mode not in {version.mode for version in known}:
        description = f"the mode of {path} was changed to {stat.mode:04o} outside of kubeboot"
        return Edit(description, "give other users a copy of the file instead", has_content=False)
    return None


def in_object(drift: Drift, written: Written) -> Edit | None:
    """Return the manually set or removed fields of an object that applying it would revert.

    A removed field has no manager. The record of the last applied version distinguishes it from a new field.
    """
    if drift.objects is None:
        return None
    live, wanted = drift.objects
    name, changed = describe_object(wanted), edited_fields.describe(live, wanted)
    parts = [changed] if changed else []
    is_applied = Version(fingerprints.of_object(wanted, live)) in written.get(name, ())
    if is_applied and (removed := edited_fields.find_missing(live, wanted)):
        parts.append(f"{', '.join(removed)} removed")
    if not parts:
        return None
    addon = (wanted["metadata"].get("labels") or {}).get(addon_records.LABEL, "")
    advice = "; ".join(filter(None, (places.advice(name, addon), drift.alternative)))
    return Edit(f"{name} was edited outside of kubeboot ({'; '.join(parts)})", advice)


def in_step(step: Step, drift: Drift, view: View, written: Written) -> Iterator[Edit]:
    """Yield the edits that a step would overwrite. The step's undo lists the files that it changes."""
    if edit := in_object(drift, written):
        yield edit
    undos = step.undo(view) if written else ()
    paths = (undo.path for undo in undos if isinstance(undo, RestoreFile | RestoreLink | RestoreMode))
    for path in dict.fromkeys(paths):
        if written.get(path) and (edit := in_file(view.host, path, written[path])):
            yield edit
