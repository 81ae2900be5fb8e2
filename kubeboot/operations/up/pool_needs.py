"""Refuses a run of `up` as a whole if a machine cannot get what its pools list.

Preflight alone would refuse only that machine, while others join or change.
"""

from __future__ import annotations

import dataclasses
import functools

from kubeboot.cluster.setup import packages
from kubeboot.config import pools
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.plans import up
from kubeboot.preflight import checks, pool_needs
from kubeboot.preflight.model import Finding, PreflightContext


def require(run: FleetRun) -> None:
    """Raise PreflightFailed before the first change. The repair of a server does not wait for pools."""
    if run.verdict.down or not run.factory.skip.isdisjoint({"pool", "preflight"}):
        return
    reading = {}
    for machine in (each for each in run.machines if run.results.is_good(each.name)):
        spec = up.machine_spec(run.factory.spec, machine)
        own = pools.resolve(spec, machine.role)
        if own.packages or own.modules or own.sysctls or own.services:
            node = NodeSettings(machine.name, "", machine.role, pools=own)
            find = functools.partial(_find, run, spec, node)
            reading[machine.name] = run.connector.connect_and_read(machine, find)
    found, _ = connect.map_parallel(reading, lambda future: future.result())  # Failures are reported later.
    failed = (
        dataclasses.replace(each, message=f"{name}: {each.message}") for name in found for each in found[name]
    )
    checks.raise_for_errors(failed)


def _find(
    run: FleetRun, spec: ClusterSpec, node: NodeSettings, machine: ConnectedMachine
) -> tuple[Finding, ...]:
    context, ignored = PreflightContext(spec, node, machine.facts, machine.view()), run.factory.ignored
    with machine.keep_connected():
        findings = checks.run_checks(context, pool_needs.CHECKS, ignored)
    installation = packages.plan_installation(context, findings, ignored)
    if run.installs_packages or installation.is_accepted(run.options.offer_packages):
        run.installs_packages = True
        return installation.remaining
    return findings
