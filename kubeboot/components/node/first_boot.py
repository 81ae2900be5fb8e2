"""The systemd unit with which the user data of `kubeboot cloud-init` runs `init` or `join`."""

from __future__ import annotations

import posixpath

from kubeboot.base.paths import PKI_DIR
from kubeboot.components.network import metadata_block
from kubeboot.engine.undo import RemoveDir, RemovePath, RemoveTree, RestoreUnit, Undo
from kubeboot.host.api import HostView

UNIT = "kubeboot-first-boot.service"
UNIT_FILE = f"/etc/systemd/system/{UNIT}"
DIRECTORY = "/var/lib/kubeboot-first-boot"
TOKEN, FINISHED = f"{DIRECTORY}/token", f"{DIRECTORY}/finished"
"""The first file exists until the unit has finished, and the second one afterwards."""
CA_MARKER = "ca-installed"
"""This file in DIRECTORY shows that the cluster CA came from the user data."""
_REMOVE_CA: tuple[Undo, ...] = (
    RemovePath(f"{PKI_DIR}/ca.key"),
    RemovePath(f"{PKI_DIR}/ca.crt"),
    RemoveDir(PKI_DIR),
    RemoveDir(posixpath.dirname(PKI_DIR)),
)


def read_undos(host: HostView) -> tuple[tuple[str, Undo], ...]:
    """Return how to undo the user data, which no journal records. Otherwise, the unit could join again."""
    if host.stat(DIRECTORY) is None:
        return ()
    undos: tuple[Undo, ...] = (
        RestoreUnit(UNIT, active=False, enabled=False),
        RemovePath(UNIT_FILE),
        *metadata_block.USER_DATA_REMOVAL,
        *(_REMOVE_CA if host.stat(f"{DIRECTORY}/{CA_MARKER}") else ()),
        RemoveTree(DIRECTORY),
    )
    return tuple(("node/first-boot", undo) for undo in undos)
