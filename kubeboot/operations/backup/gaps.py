"""What a restore needs in addition to a backup. Every command that writes or reads a backup reports it."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator

from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.components.backup import archive, saved_files
from kubeboot.fleet.discovery import record
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.backup.contents import Backup

_CAUSES = {
    "dir": "directories are not saved",
    "other": "sockets and devices are not saved",
}
_LIMIT = f"only regular files of up to {archive.MAX_FILE_BYTES >> 20} MiB are saved"


def find(backup: Backup) -> tuple[str, ...]:
    """Describe what the backup lacks."""
    return (*_keys(backup), *_paths(backup), *_unsaved_pods(backup))


def describe(backup: Backup) -> tuple[str, ...]:
    """Return what the backup lacks, and what is left for the user to do."""
    return (*find(backup), *_saved_pods(backup), *_provided_keys(backup))


def _keys(backup: Backup) -> Iterator[str]:
    if backup.missing_keys:
        yield (
            f"the backup lacks {', '.join(backup.missing_keys)}; `kubeboot restore` needs --ca-keys with the "
            "directory in which you keep offline CA keys"
        )
    if backup.unreadable:
        yield (
            "the backup lacks the encryption key of these objects, so a restore needs the cluster's own "
            f"encryption configuration: {shortened(backup.unreadable)}"
        )


def _provided_keys(backup: Backup) -> Iterator[str]:
    if backup.provided_keys:
        yield (
            f"the new control planes get {', '.join(backup.provided_keys)} from --ca-keys; to keep a key "
            "offline, remove it from them after the restore"
        )


def _paths(backup: Backup) -> Iterator[str]:
    stored = ((each.name, each.value) for each in record.read_node_options(backup.api).kubelet_extra_args)
    node = saved_files.any_control_plane((*stored, *backup.kubelet_arguments))
    needed = {each.path: each for each in saved_files.needed(backup.spec, node)}
    for path, each in needed.items():
        if path not in backup.files:
            has_part = any(saved.startswith(f"{path}/") for saved in backup.files)
            what = f"has only the files in {path} that flags name" if has_part else f"lacks {path}"
            cause = "" if has_part else f" ({_CAUSES.get(each.kind, _LIMIT)})"
            yield (
                f"the backup {what}{cause}; {each.component} uses that path for {each.setting}, so provide "
                "it on new machines before a restore"
            )


def _unsaved_pods(backup: Backup) -> Iterator[str]:
    saved = saved_files.static_pods(backup.files).values()
    if names := [name for name in backup.static_pods if name not in saved]:
        yield (
            f"the backup lacks the manifests of these static pods: {', '.join(names)}; after a restore, put "
            f"them in {MANIFEST_DIR} on the new control planes"
        )


def _saved_pods(backup: Backup) -> Iterator[str]:
    for path, name in saved_files.static_pods(backup.files).items():
        restored = f"{saved_files.RESTORED_MANIFESTS}/{posixpath.basename(path)}"
        yield (
            f"a restore does not start the static pod {name}, which may depend on the former machine's "
            f"address or interface; on each new control plane, check {restored} and move it to {MANIFEST_DIR}"
        )
