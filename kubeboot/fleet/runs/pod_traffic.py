"""Checks pod traffic and DNS on the Nodes of a run, before it reports success."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.cluster.pod_traffic.check import TrafficCheck
from kubeboot.fleet.runs.run import FleetRun


def check(run: FleetRun, absent: Iterable[str] = ()) -> bool:
    """Mark the machines with a broken pod network as failed, and return whether there is none.

    Unchanged machines are included, because repeating a failed run must not turn it into a success.
    `absent` names the Nodes that the run has knowingly left disconnected.
    """
    if run.cluster is None or run.runner.stop.is_set() or not run.results.is_good(run.lead.name):
        return True
    machines = {node: each for node, each in sorted(run.nodes.items()) if run.results.is_good(each.name)}
    verdict = TrafficCheck(
        run.factory.spec,
        run.cluster.api,
        run.runner.emit,
        run.options.skip,
        absent={*absent, *(run.nodes.keys() - machines.keys())},
        stop=run.runner.stop,
    ).run({node: each.host for node, each in machines.items()})
    run.results.revoke({machines[node].name: error for node, error in verdict.failures.items()})
    return not verdict.failures
