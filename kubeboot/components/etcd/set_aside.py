"""Takes a member's data out of use without deleting it, so that its machine can join etcd again."""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.etcd import data, local_member
from kubeboot.engine.step import Check, Drift, Impact, Ok, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostTarget, HostView
from kubeboot.steps import restarts, units

COMMAND = "sudo kubeboot etcd set-aside"
STEP = "set-aside/data"
_PODS = api_server_pause.OTHERS | {api_server_pause.NAME}


def has_data(host: HostView, data_dir: str) -> bool:
    return bool(host.stat(f"{data_dir}/member") or local_member.list_raft_files(host, data_dir, "wal"))


def destination(host: HostView, data_dir: str) -> str:
    """Return the directory to which the data moves. Earlier copies stay."""
    paths = (f"{data_dir}/set-aside{f'-{n}' if n > 1 else ''}" for n in itertools.count(1))
    return next(path for path in paths if host.stat(path) is None)


def move(host: HostTarget, data_dir: str) -> None:
    """Move the data to its `destination`, and a separate log beside it. This can be repeated.

    etcd's manifest goes first, because that of a former first member would found a cluster.
    """
    kept, log_dir = destination(host, data_dir), local_member.find_log_directory(host, data_dir)
    is_separate = not log_dir.startswith(f"{data_dir}/member/")
    if is_separate:
        host.write(local_member.SEPARATE_LOG, local_member.encode_separate_log(data_dir, log_dir), 0o600)
    host.remove(local_member.manifest_path(local_member.ETCD))
    if is_separate and local_member.list_files(host, log_dir):
        _move_log(host, log_dir, f"{kept}-wal")
    if host.stat(f"{data_dir}/member"):
        host.rename(f"{data_dir}/member", kept)
    else:
        host.mkdir(kept, 0o700)


def _move_log(host: HostTarget, log_dir: str, kept: str) -> None:
    """The directory may be a mount point, so it is copied and emptied."""
    if host.stat(kept) is None:
        host.remove_tree(f"{kept}.partial")
        host.copy_tree(log_dir, f"{kept}.partial")
        host.rename(f"{kept}.partial", kept)
    markers = [f"{log_dir}/{name}" for name in host.listdir(log_dir) if name.startswith(data.MARKER)]
    for path in (*markers, *local_member.list_files(host, log_dir)):
        host.remove(path)


class SetDataAside(Step):
    """Stops the kubelet, etcd and the control plane, whose caches hold the former data, and moves the data.

    The kubelet stays stopped until the machine joins again.
    """

    data_dir: str
    impact: Impact = Impact.API_GAP

    def check(self, view: View, values: Values) -> Check:
        if not has_data(view.host, self.data_dir):
            return Ok()
        return Drift(f"stop etcd, and move its data to {destination(view.host, self.data_dir)}", "change")

    def undo(self, view: View) -> Sequence[Undo]:
        return units.undo_unit(view, restarts.KUBELET_UNIT)

    def apply(self, target: Target, values: Values) -> None:
        api_server_pause.end_static_pods(target.host, _PODS)
        move(target.host, self.data_dir)
