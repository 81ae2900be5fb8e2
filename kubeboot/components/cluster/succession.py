"""Decides which cluster a saved ID stands for, so that no file has to change when its cluster is replaced.

* A cluster that is created or restored in the place of another is its successor. It has its own ID, which
  shows this relation. A saved ID stands for its cluster and for that cluster's successors.
* Empty control planes get a successor from `up` or `init` only if they have a `Vacancy`, or if the
  workstation remembers their removal. Otherwise, the cluster may be lost, and an empty one would hide that.
"""

from __future__ import annotations

import dataclasses
import json
import uuid
from collections.abc import Mapping
from typing import Literal

from kubeboot.base import malformed
from kubeboot.host.api import HostTarget, HostView

PATH = "/var/lib/kubeboot-cluster-state"
"""No journal has this file, because it must outlast a reset. It is removed when the machine records an ID."""
_VERSION_DIGIT, _SUCCESSOR = 14, "8"
"""RFC 9562 leaves the content of a UUID of version 8 to the application."""


def _line(cluster_id: str) -> str:
    return cluster_id.rpartition("-")[2]


def new_id(predecessor: str = "") -> str:
    """Return the ID of a new cluster. A successor's has version 8, and its predecessor's last group."""
    fresh = str(uuid.uuid4())
    if not predecessor:
        return fresh
    start = fresh.removesuffix(_line(fresh))
    return f"{start[:_VERSION_DIGIT]}{_SUCCESSOR}{start[_VERSION_DIGIT + 1 :]}{_line(predecessor)}"


def stands_for(saved_id: str, cluster_id: str) -> bool:
    """Return whether the cluster is the one whose ID was saved, or a successor."""
    is_successor = cluster_id[_VERSION_DIGIT:].startswith(_SUCCESSOR) and _line(cluster_id) == _line(saved_id)
    return bool(saved_id) and (saved_id == cluster_id or is_successor)


@dataclasses.dataclass(frozen=True)
class Vacancy:
    """A control plane's record of why it has no cluster. `machines` are all that were given this record."""

    state: Literal["creating", "removed"]
    cluster_id: str
    machines: tuple[str, ...]

    def write(self, host: HostTarget) -> None:
        host.write(PATH, f"{json.dumps(dataclasses.asdict(self))}\n".encode(), 0o644)


def read(host: HostView) -> Vacancy | None:
    """Return the machine's record, or None if it is missing or damaged."""
    try:
        data = malformed.load_json(host.read(PATH) or b"")
        found = Vacancy(data["state"], str(data["cluster_id"]), tuple(map(str, data["machines"])))
    except (ValueError, KeyError, TypeError):
        return None
    return found if found.state in ("creating", "removed") else None


def find_vacancy(saved_id: str, planes: Mapping[str, Vacancy | None]) -> Vacancy | None:
    """Return the record that explains why these control planes do not have the cluster.

    A record is void if one of its machines no longer has it: a successor may have run there since.
    """
    own = {name: each for name, each in planes.items() if each and _line(each.cluster_id) == _line(saved_id)}
    without = planes.keys() - own.keys()
    return next((each for each in own.values() if without.isdisjoint(each.machines)), None)
