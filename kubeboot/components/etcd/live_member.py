"""Asks the etcd member that runs on a machine about itself.

It needs no quorum for that. But it serves no client before it has once had one, and a learner lists no
members. The caller must therefore be able to do without an answer.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Callable
from typing import TypeVar

from kubeboot.base import unknown, waiting
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.control_plane.api_server_pause import static_pod_pids
from kubeboot.components.etcd import local_member
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import ApiTimeout
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT, Member
from kubeboot.kube.etcd.etcd_client import ClientCredentials, MemberClient
from kubeboot.kube.etcd.etcd_log import Ids
from kubeboot.pki import addresses

T = TypeVar("T")

_ATTEMPTS = 3
_IDENTITIES = tuple(
    tuple(f"{PKI_DIR}/etcd/{name}" for name in ("ca.crt", f"{client}.crt", f"{client}.key"))
    for client in ("healthcheck-client", "peer")
)
"""The files of two clients. A member keeps running if those of the first are lost or truncated."""


@dataclasses.dataclass(frozen=True)
class Answer:
    """A member's own state. `entry` is the last log entry that it has applied."""

    ids: Ids
    entry: int
    revision: int
    members: tuple[Member, ...]


def first_reads(host: HostView) -> tuple[Callable[[], object], ...]:
    """Return the reads of `connect`. They can share a round trip with others."""
    files = (functools.partial(host.read, path) for paths in _IDENTITIES for path in paths)
    return *files, host.processes, lambda: local_member.find_member(host)


def connect(host: HostView) -> MemberClient | None:
    """Return a client, or None if no member runs or its certificates are missing."""
    member = local_member.find_member(host)
    if member is None or not static_pod_pids(host, {local_member.ETCD}):
        return None
    url = addresses.url(addresses.loopback(member.address), CLIENT_PORT)
    for paths in _IDENTITIES:
        files = [host.read(path) or b"" for path in paths]
        if all(b"-----END " in data for data in files):
            return MemberClient(ClientCredentials(*files), url, host.dial)
    return None


def ask(
    client: MemberClient | None,
    question: Callable[[MemberClient], T],
    is_needed: Callable[[], bool] = lambda: False,
) -> T | None:
    """Return the member's answer, or None if it gives none. The client is closed afterwards.

    The question is repeated after a timeout, with a longer one, while the answer `is_needed`.
    """
    if client is None:
        return None
    with contextlib.closing(client), waiting.probing():
        for _ in range(_ATTEMPTS):
            if not isinstance(answer := unknown.attempt(lambda: question(client)), unknown.Unknown):
                return answer
            if not (isinstance(answer.error, ApiTimeout) and is_needed()):
                break
    return None


def read_state(client: MemberClient) -> Answer:
    """The status comes first, so that the members are at least as new as the entry."""
    status = client.look("/v3/maintenance/status", {})
    listed = client.look("/v3/cluster/member/list", {"linearizable": False}).get("members", ())
    header = status.get("header") or {}
    return Answer(
        Ids(str(header.get("member_id", "")), str(header.get("cluster_id", ""))),
        int(status.get("raftAppliedIndex", 0)),
        int(header.get("revision", 0)),
        tuple(Member.from_json(str(each["ID"]), each) for each in listed),
    )
