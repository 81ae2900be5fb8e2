"""Closes the directories that hold local-path's volumes to the users of a machine.

Pods of any user must be able to write a volume, so only its parent can protect it. The addon's setup script
applies the same rule before it creates a volume. `reset` keeps the volumes, and therefore the mode.
"""

from __future__ import annotations

import dataclasses
import fnmatch
import posixpath
from collections.abc import Iterator

from kubeboot.base.quoting import arg
from kubeboot.base.unknown import Unknown
from kubeboot.config import addons
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Ok, Part, Step, Target, Undecided, View
from kubeboot.engine.values import Values
from kubeboot.host.model import Stat
from kubeboot.kube.clients.api import Object, if_permitted
from kubeboot.kube.objects.names import shortened
from kubeboot.steps import files
from kubeboot.steps.objects import ApiStep

_ADDON = "local-path"
_MODE = 0o700
_VOLUME = "pvc-*_*_*"
"""The provisioner joins the names of the volume, the claim's namespace and the claim."""


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return a Node's step, if kubeboot manages the addon."""
    if not (addons.is_enabled(spec, _ADDON) and addons.is_managed(spec, _ADDON)):
        return ()
    step = CloseDirectories(
        id="node/volume-directories",
        title="Close the directory of local-path's volumes",
        on=node.name,
        requires=frozenset({"node/registered"}),
        part=Part.PREREQUISITES,
        path=addons.shipped()[_ADDON].options(spec.addons[_ADDON])["path"],
    )
    return (step,)


@dataclasses.dataclass(frozen=True)
class _Directory:
    """A directory that is not closed. `others`: its entries that are no volumes."""

    path: str
    stat: Stat
    others: tuple[str, ...]


def _location(volume: Object) -> tuple[str, str]:
    """Return the directory and the name of a volume of the addon's class."""
    spec = volume.get("spec") or {}
    source = spec.get("local") or spec.get("hostPath") or {}
    return posixpath.split(source.get("path", "") if spec.get("storageClassName") == _ADDON else "")


class CloseDirectories(ApiStep):
    """Only its owner can enter the directory for new volumes, or an earlier one that still has volumes."""

    path: str

    def _check(self, view: View) -> Check:
        found = tuple(self._open_directories(view))
        if own := [
            f"{each.path}/: mode {each.stat.mode:04o} → {_MODE:04o}" for each in found if not each.others
        ]:
            return Drift(", ".join(own), "change", no_impact=True)
        if not (shared := [each for each in found if each.stat.mode & 0o007]):
            return Ok()
        listed = (f"{each.path}, which also holds {shortened(each.others)}" for each in shared)
        return Undecided(
            message=f"every local user can change local-path's volumes in {', and in '.join(listed)}",
            hint="move the other entries elsewhere; or, if only the directory's owner and group need them,"
            f" run `sudo chmod o= {arg(*(each.path for each in shared))}` there",
        )

    def _open_directories(self, view: View) -> Iterator[_Directory]:
        listed = if_permitted(lambda: view.api.list("v1", "PersistentVolume", keep=_location))
        known = dict[str, str]() if isinstance(listed, Unknown) else {name: parent for parent, name in listed}
        current = files.resolve_links(view.host, posixpath.normpath(self.path))
        paths = {current, *(files.resolve_links(view.host, path) for path in set(known.values()) if path)}
        for path in sorted(filter(posixpath.isabs, paths)):
            stat = view.host.stat(path)
            if stat is None or stat.kind != "dir" or not stat.mode & 0o077:
                continue
            names = view.host.listdir(path)
            volumes = [name for name in names if name in known or fnmatch.fnmatchcase(name, _VOLUME)]
            if path == current or volumes:
                stats = view.host.stats(tuple(f"{path}/{name}" for name in (*volumes, "lost+found")))
                own = {
                    posixpath.basename(entry) for entry, each in stats.items() if each and each.kind == "dir"
                }
                yield _Directory(path, stat, tuple(name for name in names if name not in own))

    def apply(self, target: Target, values: Values) -> None:
        for each in tuple(self._open_directories(target.view)):
            if not each.others:
                target.host.chmod(each.path, _MODE, f"{each.stat.uid}:{each.stat.gid}")
