"""Decides whether `up` must add IPv6 to a cluster."""

from __future__ import annotations

from kubeboot.fleet.runs import staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.kube.records.change_record import started_now
from kubeboot.kube.records.ipv6_record import Ipv6Addition


def is_wanted(run: FleetRun) -> bool:
    """Return whether the configuration adds IPv6 to an IPv4 cluster, or an earlier run is unfinished."""
    if run.cluster is None:
        return False
    wanted, current = run.options.spec.networking, run.cluster.facts.spec.networking
    return has_begun(run) or len(wanted.pod_ranges) > len(current.pod_ranges)


def has_begun(run: FleetRun) -> bool:
    """Return whether an earlier run started to add IPv6 and did not finish."""
    return bool(run.cluster and run.cluster.facts.unfinished(Ipv6Addition))


def find_record(run: FleetRun) -> Ipv6Addition:
    """Return the record of the unfinished run, or a new record."""
    known = staged_run.require_cluster(run).facts.unfinished(Ipv6Addition)
    networking = run.options.spec.networking
    return known or Ipv6Addition(networking.pod_subnet, networking.service_subnet, *started_now())
