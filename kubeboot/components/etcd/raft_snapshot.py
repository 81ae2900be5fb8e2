"""The raft snapshot that etcd 3.7 needs on a member that recently ran etcd 3.5.

At its start, etcd replays its write-ahead log from the last raft snapshot. etcd 3.5 logs a request of the v2
API whenever a member starts, and etcd 3.7 panics when it replays one. etcd takes a raft snapshot after
`--snapshot-count` entries and has no request that forces one, so the step adds entries that change nothing.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from kubeboot.components.etcd import data, etcd_version, local_member
from kubeboot.components.etcd.local_member import LocalMember
from kubeboot.engine.step import Blocked, Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.clients.http import CONNECTIONS
from kubeboot.kube.etcd import etcd_log

LAST_MINOR = (3, 6)
"""The last minor version that can replay v2 requests, and the first that logs none."""
MAX_ENTRIES = 110_000
"""This exceeds etcd 3.5's default for --snapshot-count, which some installers set explicitly."""
UNUSED_KEY = "/kubeboot.io/unused"
"""Deleting a key that does not exist adds a log entry, but no revision."""
_BATCH = 200


class EnsureRaftSnapshot(Step):
    """This machine's member replays no v2 request at its next start. etcd keeps running."""

    def check(self, view: View, values: Values) -> Check:
        member = local_member.find_member(view.host)
        if member is None or not _needs_snapshot(view.host, member):
            return Ok()
        if lost := data.find_missing(view.host):
            return Blocked(lost.message, lost.hint, lost.reason)
        missing = Blocked(
            f"the etcd member {member.name} took no raft snapshot within {MAX_ENTRIES:,} log entries, and "
            "etcd 3.7 cannot replay the entries of etcd 3.5; etcd was not restarted",
            hint="check the member with `kubeboot etcd status`. If it is healthy, its --snapshot-count is "
            "higher than that: run the same command again, which adds more entries",
            reason="KB_UPGRADE",
        )
        return Drift("make etcd take a raft snapshot", "change", no_impact=True, if_persistent=missing)

    def apply(self, target: Target, values: Values) -> None:
        member = local_member.find_member(target.host)
        if member is None:
            return
        with ThreadPoolExecutor(CONNECTIONS, thread_name_prefix="etcd") as pool:
            for _ in range(MAX_ENTRIES // _BATCH):
                if not _needs_snapshot(target.host, member):
                    return
                list(pool.map(target.etcd.write_values, [{UNUSED_KEY: None}] * _BATCH))


def _needs_snapshot(host: HostView, member: LocalMember) -> bool:
    """Return whether the log after the member's last raft snapshot may contain v2 requests.

    The cluster version in a snapshot is that of the oldest member. Without such a snapshot, the log is
    complete, and begins with the requests of the version that created or restored the data. A later
    downgrade would have forced a snapshot.
    """
    if etcd_version.minor(etcd_version.version_of_image(member.image)) != LAST_MINOR:
        return False
    snapshots = local_member.list_raft_files(host, member.data_dir, "snap")
    if snapshots and (version := etcd_log.read_cluster_version(host.read(snapshots[-1]) or b"")):
        return etcd_version.minor(version) < LAST_MINOR
    logs = local_member.list_raft_files(host, member.data_dir, "wal")
    head = host.read_part(logs[0], 0, etcd_log.FIRST_REQUESTS) if logs else None
    return head is None or etcd_log.has_v2_request(head)
