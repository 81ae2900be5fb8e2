"""The workstation's records of completed runs of `down`, which outlast the machines' own (`succession`).

A record permits one creation on machines that were reinstalled since. It is forgotten as soon as a successor
may exist, because empty machines would then mean that this successor is lost.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
from collections.abc import Iterator
from pathlib import Path

from kubeboot.base import user_files
from kubeboot.cli.runtime import Runtime
from kubeboot.components.cluster import succession

_DIRECTORY = "removed_clusters"
"""No cluster's name has an underscore, so this cannot be the directory of its host keys."""
_MAX_BYTES = 1 << 16


@dataclasses.dataclass(frozen=True)
class Place:
    """Where a cluster runs. Copies of a Cluster file have the same ID, so only this tells them apart."""

    listing: str
    """The absolute path of the file that lists the machines, or empty if there is none."""
    control_planes: tuple[str, ...]

    def matches(self, other: Place) -> bool:
        """Recreated machines keep their addresses, or get new ones in the same file."""
        is_same_file = bool(self.listing) and self.listing == other.listing
        return is_same_file or not set(self.control_planes).isdisjoint(other.control_planes)


class RemovedClusters:
    """The records in the user's state directory. A failure to change one causes only a warning."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime, self._directory = runtime, runtime.state_directory / _DIRECTORY
        self._unforgotten: set[Path] = set()

    @property
    def is_empty(self) -> bool:
        return not any(self._read_all())

    def remember(self, cluster_id: str, place: Place) -> None:
        """Record that `down` has reset all machines of this cluster."""
        text = f"{json.dumps(dataclasses.asdict(place))}\n"
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            user_files.replace(self._directory / cluster_id, text.encode(), 0o600)
        except OSError as error:
            self._runtime.say(
                f"warning: the removal cannot be recorded in {self._directory}: {_describe(error)}; if you "
                "reinstall the machines, `kubeboot up` needs --new-cluster"
            )

    def permits_creation(self, saved_id: str, place: Place) -> bool:
        """Return whether the file's cluster was removed here. A record that cannot be deleted is void."""
        return os.access(self._directory, os.W_OK) and any(
            succession.stands_for(saved_id, path.name) and recorded.matches(place)
            for path, recorded in self._read_all()
        )

    def forget(self, existing_id: str) -> None:
        """Delete the records that the cluster with this ID contradicts or succeeds."""
        for path, _ in self._read_all():
            if succession.stands_for(path.name, existing_id) and path not in self._unforgotten:
                try:
                    path.unlink(missing_ok=True)
                except OSError as error:
                    self._unforgotten.add(path)
                    self._runtime.say(
                        f"warning: {path} cannot be deleted: {_describe(error)}; delete it, or `up` may "
                        "replace a lost cluster with an empty one"
                    )

    def _read_all(self) -> Iterator[tuple[Path, Place]]:
        """Yield the records that are intact. Each file has the ID of its cluster as its name."""
        paths: list[Path] = []
        with contextlib.suppress(OSError):
            paths = [path for path in self._directory.iterdir() if path.is_file()]
        for path in paths:
            if not path.name.startswith(".") and (place := _read(path)):
                yield path, place


def _read(path: Path) -> Place | None:
    try:
        data = json.loads(user_files.read(path, _MAX_BYTES))
        return Place(str(data["listing"]), tuple(map(str, data["control_planes"])))
    except (OSError, ValueError, KeyError, TypeError, RecursionError):
        return None


def _describe(error: OSError) -> str:
    return (error.strerror or str(error)).lower()
