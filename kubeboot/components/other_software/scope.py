"""Decides what a reset may undo, by comparing the journal with the current state of the machine.

Every reset is planned from the result of `read`, so this is the one place that protects other software.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.components.node import first_boot, pool_undo
from kubeboot.components.other_software import networks, packages, runtime
from kubeboot.components.other_software.claims import UndoList, narrow
from kubeboot.engine import journal
from kubeboot.host.api import HostView
from kubeboot.steps import pool_files


@dataclasses.dataclass(frozen=True)
class ResetScope:
    """The changes that a reset undoes, and the things that it leaves to other software."""

    undo_list: UndoList = ()
    kept: tuple[str, ...] = ()
    """One sentence for each thing that is kept."""
    keeps_containerd: bool = False
    cri_socket: str = ""
    keeps_slice: bool = False
    shares_cni_plugins: bool = False
    declined_files: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The packages' versions of files that kubeboot created first, by their destination path."""
    user_data_undos: UndoList = ()
    readers: tuple[str, ...] = ()
    """The units that restart because they have read a file of the machine's pools."""


def read(host: HostView) -> ResetScope:
    """Read the journal, and narrow it to what no other software owns or uses."""
    undo_list = packages.without_removed(host, networks.with_flannel_config(journal.read_undos(host)))
    if not undo_list:
        return ResetScope(user_data_undos=first_boot.read_undos(host))
    undos = [undo for _, undo in undo_list]
    cri_socket = host.cri_socket()
    shared = runtime.external(cri_socket) if cri_socket else runtime.find(host, undo_list)
    cni_networks = networks.read_networks(host, undo_list)
    slice_claims = runtime.slice_claims(host)
    in_use = (
        *shared.claims,
        *slice_claims,
        *networks.cni_claims(host, undo_list, cni_networks),
        *networks.namespace_claims(host, undos),
        *networks.sysctl_claims(host, undos, cni_networks),
    )
    claimed = {subject for claim in in_use for subject in claim.subjects}
    files = packages.read_files(host, undos)
    owned = tuple(packages.find_claims(host, files, undos))
    declined = packages.find_declined(host, [file for file in files if file.path not in claimed], undos)
    claimed = claimed.union(declined, *(claim.subjects for claim in owned))
    narrowed = ((step, part) for step, undo in undo_list for part in narrow(undo, claimed))
    return ResetScope(
        undo_list=(*narrowed, *(("runtime/shared", undo) for undo in shared.last_undos)),
        kept=tuple(claim.message for claim in (*in_use, *owned)),
        keeps_containerd=shared.keeps_running,
        cri_socket=cri_socket,
        keeps_slice=bool(slice_claims),
        shares_cni_plugins=bool(cni_networks),
        declined_files=declined,
        readers=_find_readers(host, undo_list),
        user_data_undos=first_boot.read_undos(host),
    )


def _find_readers(host: HostView, undo_list: UndoList) -> tuple[str, ...]:
    changed = {
        f"/{step.removeprefix(pool_undo.FILE)}" for step, _ in undo_list if step.startswith(pool_undo.FILE)
    }
    record = pool_files.read_record(host) if changed else {}
    return tuple(sorted({unit for path in changed & record.keys() for unit in record[path].units}))
