"""The purpose of a run, which is all that the shared code needs to know about the calling command."""

from __future__ import annotations

import dataclasses

from kubeboot.fleet.discovery.discover import ReadForeign


@dataclasses.dataclass(frozen=True)
class Purpose:
    """The command that a run carries out."""

    command: str
    """The command's key in `kube.unfinished_changes.ALLOWED_DURING`."""
    name: str
    """The name of the run in events and locks."""
    changes_settings: bool = False
    """Whether the machines get the requested settings. Otherwise they keep those of the cluster."""
    changes_version: bool = False
    read_foreign: ReadForeign | None = None
    """Reads a cluster that another installer created. If this is None, such a cluster is refused."""


UP = Purpose("up", "up", changes_settings=True)
PLAN = Purpose("plan", "plan", changes_settings=True)
UPGRADE_PLAN = Purpose("upgrade plan", "upgrade", changes_version=True)
UPGRADE = Purpose("upgrade apply", "upgrade", changes_version=True)
UPGRADE_ROLLBACK = Purpose("upgrade abort", "upgrade", changes_version=True)
ROTATION = Purpose("certs rotate-ca", "rotate-ca")
