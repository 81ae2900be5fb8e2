"""Whether a member's data keeps it from starting. No other cause is a reason to replace a member."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Sequence

from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.etcd import live_database, local_member, stored_members
from kubeboot.config.versions import numbers
from kubeboot.host import last_words, pod_logs
from kubeboot.host.api import HostView
from kubeboot.host.cri.logs import parse_line
from kubeboot.kube.etcd import etcd_snapshot
from kubeboot.steps import restarts

Run = Sequence[tuple[str, str]]
"""The timestamp and the text of each line that one container has logged."""
_SERVES = "ready to serve client requests"
_STARTING_LINES = 200
"""A start logs fewer than 100 lines. A longer log may have lost its beginning."""
LINES = 2
"""The lines up to each fatal message. etcd has survived what it logged before."""
_POD = re.compile(r"kube-system_etcd-.+_[0-9a-f]{32}")
"""Only the UID of a static pod has no hyphens."""
_MEMBER = re.compile(r'"local-member-id":"([0-9a-f]+)"')
_CORRUPT = re.compile(
    r"(wal|walpb|snap): crc mismatch|wal: (max entry size limit|file not found|snapshot (not found|mismatch)|"
    r"slice bounds out of range|conflicting metadata)|failed to read WAL, cannot be repaired|"
    r"failed to recover v3 backend|does not match with snapshot|freepages: failed|invalid freelist page|"
    r"assertion failed: [Pp]age |panic: (invalid page type|page \d+ already freed)|invalid database|"
    r"checksum error|\[signal SIGBUS|failed to unmarshal mvccpb\.KeyValue|state\.commit \d+ is out of range"
)
_DISAGREES = re.compile(r"tocommit(\(\d+\))? is out of range|found data inconsistency with peers")
"""raft panics at a heartbeat if the leader knows that the member has stored entries which it now lacks."""
_TOO_OLD = re.compile(r'invalid downgrade;.*"determined-cluster-version":"([\d.]+)"')
"""etcd panics before it stores a version that is newer than its own."""
_SURROUNDINGS = re.compile(
    r"no space left|disk quota|permission denied|read-only file system|too many open files|"
    r"cannot allocate memory|input/output error"
)
"""These can be the cause inside one of the messages above."""


@dataclasses.dataclass(frozen=True)
class Damage:
    """Why a member cannot start with its data. The ID is empty if its log does not tell."""

    cause: str
    member_id: str = ""
    is_relative: bool = False
    """The files are intact, but conflict with the leader's. Without a leader, the member starts."""


def find(host: HostView, data_dir: str) -> Damage | None:
    """Judge the data of a member that does not run."""
    if not local_member.list_raft_files(host, data_dir, "wal"):
        log_dir = local_member.find_log_directory(host, data_dir)
        return (
            Damage(f"{log_dir} has no write-ahead log") if stored_members.has_data(host, data_dir) else None
        )
    if not (member_id := local_member.read_member_id(host, data_dir)):
        return Damage("the write-ahead log cannot be read")
    path = local_member.database_path(data_dir)
    try:
        if live_database.read(host, path, etcd_snapshot.read_membership) is None:
            return Damage(f"{path} is missing", member_id)
    except etcd_snapshot.InvalidDatabase as error:
        return Damage(str(error), member_id)
    return find_reported(host, data_dir, member_id)


def find_reported(host: HostView, data_dir: str, member_id: str) -> Damage | None:
    """Return the damage with which a member keeps crashing, although the heads of its files are intact."""
    text = _read_last_words(host, member_id) if _is_wanted(host) else ""
    if newer := _TOO_OLD.search(text):
        # If its own data has the newer version, only the manifest is outdated.
        own = stored_members.read_version(host, data_dir)
        if own and numbers(own)[:2] < numbers(newer[1])[:2]:
            return Damage(f"it is from before the upgrade to etcd {newer[1]}", member_id)
    return from_log(text, member_id)


def keeps_failing(host: HostView) -> bool:
    """Return whether the kubelet tries in vain to start etcd."""
    return not is_running(host) and _is_wanted(host)


def _is_wanted(host: HostView) -> bool:
    """Unless the kubelet starts etcd, its log may be about former data."""
    has_manifest = host.stat(local_member.manifest_path(local_member.ETCD)) is not None
    return has_manifest and host.unit(restarts.KUBELET_UNIT).active == "active"


def _read_last_words(host: HostView, member_id: str) -> str:
    """Each manifest has its own pod, whose logs stay for a while."""
    pods = (name for name in host.listdir(pod_logs.DIRECTORY) if _POD.fullmatch(name))
    folders = (f"{pod_logs.DIRECTORY}/{pod}/{local_member.ETCD}" for pod in pods)
    paths = (
        f"{folder}/{name}" for folder in folders for name in host.listdir(folder) if name.endswith(".log")
    )
    logs = ((host.read_end(path, last_words.MAX_BYTES) or b"").decode(errors="replace") for path in paths)
    runs = [[parse_line(line) for line in log.splitlines()] for log in logs if log]
    texts = [text for _, text in failed_run(runs, is_running=is_running(host))]
    named = {int(found[1], 16) for found in map(_MEMBER.search, texts) if found} - {0}
    is_of_predecessor = named and int(member_id) not in named
    return "" if is_of_predecessor else "\n".join(last_words.of(texts, LINES))


def failed_run(runs: Sequence[Run], *, is_running: bool) -> Run:
    """Return the run that shows why etcd is down, or none if it works.

    A member in a crash loop runs for a second or two each time. Until it serves, its previous run counts.
    """
    *earlier, last = sorted(runs, key=lambda lines: lines[-1][0]) or [()]
    if not is_running:
        return last
    is_starting = len(last) < _STARTING_LINES and not any(_SERVES in text for _, text in last)
    return (earlier[-1] if earlier else last) if is_starting else ()


def from_log(text: str, member_id: str) -> Damage | None:
    """Return the damage that etcd has reported in its last words."""
    if _SURROUNDINGS.search(text):
        return None
    if found := _DISAGREES.search(text):
        return Damage(f"it is outdated or differs from the leader's ({found[0]})", member_id, True)
    return (
        Damage(f"etcd cannot read it ({found[0]})", member_id) if (found := _CORRUPT.search(text)) else None
    )


def is_running(host: HostView) -> bool:
    return bool(api_server_pause.static_pod_pids(host, api_server_pause.ETCD))
