"""The fix for a member whose data is damaged, from the machine's own files: etcd and the API are down."""

from __future__ import annotations

import datetime

from kubeboot.base.quoting import arg
from kubeboot.components.etcd import etcd_machine, local_member, saved_snapshots
from kubeboot.components.load_balancer import haproxy
from kubeboot.config.spec import Snapshots
from kubeboot.engine import known_causes
from kubeboot.host.api import HostView


def fix(host: HostView) -> str:
    """Return the restore for the only member, the replacement for one of several, and both if unknown."""
    member = local_member.find_member(host)
    # A stacked member has an API server beside it, and haproxy's list of these outlasts an outage.
    members = len(haproxy.read_api_servers(host)) if member and member.control_plane else 0
    if members > 1:
        return known_causes.REPLACE_MEMBER
    if members == 1 and len(etcd_machine.initial_peers(host)) <= 1:
        return _restore(host)
    return f"if this is the only member, {_restore(host)}; otherwise, {known_causes.REPLACE_MEMBER}"


def _restore(host: HostView) -> str:
    spec = saved_snapshots.find_spec(host)
    directory = (spec.etcd.snapshots if spec else Snapshots()).directory
    saved = saved_snapshots.list_snapshots(host, directory)
    if not saved:
        return (
            f"copy a snapshot here ({directory} has none), and run `sudo kubeboot etcd snapshot restore FILE`"
        )
    age = datetime.datetime.fromtimestamp(host.facts().clock, datetime.UTC) - saved[0].time
    return (
        f"run `sudo kubeboot etcd snapshot restore {arg(directory)}/{arg(saved[0].name)}` (the newest "
        f"snapshot, which is {saved_snapshots.format_age(age)} old; later changes are lost)"
    )
