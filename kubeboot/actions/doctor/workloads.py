"""Reports the workloads that run now, but whose pods could not start again after an eviction."""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Iterator

from kubeboot import read_only, unknown
from kubeboot.components.node import placement
from kubeboot.components.workloads import recovery, replicas
from kubeboot.components.workloads.places import Places
from kubeboot.kube.clients.api import ApiAccessDenied, ApiView
from kubeboot.preflight import replacements
from kubeboot.preflight.model import Finding

_MOST_TRIED = 500
"""The number of workloads whose pods are created in a dry run, which is work for every webhook."""


def workloads(api: ApiView) -> Iterator[Finding]:
    """Yield warnings, or nothing if the credentials may not list all pods."""
    read_only.ahead(lambda: placement.read_nodes(api))
    pods = unknown.attempt(lambda: api.list("v1", "Pod", keep=replicas.replica_of), ApiAccessDenied)
    if isinstance(pods, unknown.Unknown):
        return
    groups = replicas.by_workload(pod for pod in pods if pod.workload not in recovery.own_workloads())
    places = Places(api, placement.read_nodes(api), lambda pod: groups[pod.workload])
    tried = itertools.chain.from_iterable(itertools.islice(groups.values(), _MOST_TRIED))
    scheduled = (pod for each, listed in groups.items() if not each.is_daemon_set for pod in listed)
    for finding in (*replacements.find_obstacles(api, tried), *replacements.find_homeless(places, scheduled)):
        yield dataclasses.replace(finding, level="warning")
