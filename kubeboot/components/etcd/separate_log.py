"""Restored data for a member with `wal-dir`. etcdutl creates the log in the default directory."""

from __future__ import annotations

import posixpath

from kubeboot.components.etcd import local_member
from kubeboot.host.api import HostTarget


def install(host: HostTarget, restored: str, data_dir: str, log_dir: str, kept: str) -> None:
    """Replace the log in `log_dir` with that of `restored`, which is about to become the member's directory.

    A former log is first copied to `kept`. This can be repeated, and does nothing without `wal-dir`.
    Files are copied one by one, because the directory may be a mount point.
    """
    logs = local_member.list_files(host, f"{restored}/wal")
    if not logs or log_dir == local_member.default_log_directory(data_dir):
        return
    host.write(local_member.SEPARATE_LOG, local_member.encode_separate_log(data_dir, log_dir), 0o600)
    former = local_member.list_files(host, log_dir)
    if former and host.stat(kept) is None:
        host.remove_tree(f"{kept}.partial")
        host.copy_tree(log_dir, f"{kept}.partial")
        host.rename(f"{kept}.partial", kept)
    for path in former:
        host.remove(path)
    if host.stat(log_dir) is None:
        host.mkdir(log_dir, 0o700)
    for path in logs:
        host.copy_file(path, f"{log_dir}/{posixpath.basename(path)}", host.sha256(path) or "", 0o600)
    host.remove_tree(f"{restored}/wal")
