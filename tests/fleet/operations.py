"""Successful staged operations. Each runs once in a process, for all the tests that examine its result."""

from __future__ import annotations

import functools
from typing import NamedTuple

from tests.fakes.datacentre.clusters import NEW, Cluster, Report, by_kubeadm, created
from tests.fakes.datacentre.trace import Trace

UPGRADE = f"upgrade apply {NEW} --max-unavailable 2"
ABORT = "upgrade abort --max-unavailable 2"
ROTATE = "certs rotate-ca"
ADOPT = "adopt"
UPDATE_OS = "os upgrade --max-unavailable 2"
BOTH_FAMILIES = {
    "networking": {"podSubnet": "10.244.0.0/16,fd00:244::/56", "serviceSubnet": "10.96.0.0/12,fd00:96::/112"}
}
ADD_IPV6 = "up --yes"
ENCRYPT = "up --network-encryption wireguard"
SETTINGS = {ADD_IPV6: BOTH_FAMILIES}
"""What a command needs in the Cluster file."""


class Outcome(NamedTuple):
    cluster: Cluster
    report: Report
    trace: Trace


def before(machines: str, line: str) -> Cluster:
    """Return a cluster in which the command has work to do. Every machine has a kernel update."""
    cluster = by_kubeadm(machines) if line == ADOPT else created(machines)
    for name in cluster.names:
        cluster[name].outdated = ("kernel",)
    return cluster


def after(machines: str, *lines: str) -> Outcome:
    """Return a copy of the cluster after these commands, and what the last one has done."""
    outcome = _run(machines, *lines)
    return outcome._replace(cluster=outcome.cluster.fork())


@functools.cache
def _run(machines: str, *lines: str) -> Outcome:
    *earlier, line = lines
    cluster, trace = after(machines, *earlier).cluster if earlier else before(machines, line), Trace()
    with trace.observing():
        return Outcome(
            cluster, cluster.run(line, SETTINGS.get(line), listen=trace.listen).require_success(), trace
        )
