"""Adds the evidence about shared keys to what a fleet's machines hold, and keeps wrong keys from leading."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from kubeboot.base import errors, unknown
from kubeboot.cluster.state import key_advice, key_reading, verdict
from kubeboot.cluster.state.lost_keys import LostKeys
from kubeboot.cluster.state.verdict import Evidence
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery.machine_state import ControlPlaneState

T = TypeVar("T")


def with_usage(evidence: Evidence, machines: Iterable[ConnectedMachine]) -> Evidence:
    """Return the evidence with the keys that the cluster uses. Nothing is read if all files agree."""
    servers, hosts = verdict.decide(evidence).keys.machines, {each.name: each.view() for each in machines}
    is_complete = all(each.role != "control_plane" for each in evidence.unread)
    return dataclasses.replace(evidence, usage=key_reading.read(servers, hosts, is_complete=is_complete))


def read_cluster(
    states: Sequence[ControlPlaneState],
    judge: Callable[[], LostKeys],
    read: Callable[[list[ControlPlaneState]], T | None],
) -> T | None:
    """Read the cluster through control planes with valid keys, if any has them.

    The verdict is awaited first only if the files differ, because a healthy cluster needs none.
    """
    wrong = judge().wrong if any(each.shared_files != states[0].shared_files for each in states) else {}
    valid = [each for each in states if each.machine.name not in wrong]
    try:
        return read(valid if any(each.has_api_server for each in valid) else list(states))
    except errors.KubebootError as error:
        keys = judge()
        if isinstance(error, errors.Interrupted) or not (keys.wrong or keys.disputes):
            raise
    # An API server with a wrong encryption key may be ready, but fails to read Secrets.
    for state in states:
        found = unknown.attempt(functools.partial(read, [state]))
        if not isinstance(found, unknown.Unknown) and found is not None:
            return found
    if refusal := key_advice.refusal(keys) if not any(each.choices for each in keys.disputes) else None:
        raise refusal
    return None
