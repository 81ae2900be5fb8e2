"""Refuses a run before any change if a machine lacks a declared file whose content the run does not have."""

from __future__ import annotations

from collections.abc import Iterator

from kubeboot.cluster.setup import preflight
from kubeboot.config import pools
from kubeboot.config.spec import MachineFile
from kubeboot.fleet.access import connect
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.inventory.model import Machine
from kubeboot.kube.objects.names import shortened
from kubeboot.plans import up
from kubeboot.preflight import checks
from kubeboot.preflight.declared_files import without_source


def require_none(run: FleetRun) -> None:
    """Raise PreflightFailed. While a server is down, the run repairs it, and fails last instead."""
    if run.verdict.down or not run.factory.skip.isdisjoint({"pool", "preflight"}):
        return
    unknown = {each.name: tuple(_unknown(run, each)) for each in run.machines}

    def find(machine: Machine) -> list[MachineFile]:
        files = unknown[machine.name]
        stats = run.connector.connect(machine).host.stats(tuple(file.path for file in files))
        return [file for file in files if stats[file.path] is None]

    asked = {
        each.name: each for each in run.machines if unknown[each.name] and run.results.is_good(each.name)
    }
    missing, _ = connect.map_parallel(asked, find)  # The run reports the machines that do not respond.
    findings = []
    for file in dict.fromkeys(file for name in sorted(missing) for file in missing[name]):
        names = shortened(name for name in sorted(missing) if file in missing[name])
        findings.append(checks.with_level(without_source(file, names), run.factory.ignored))
    preflight.raise_for_findings(findings, run.runner.emit)


def _unknown(run: FleetRun, machine: Machine) -> Iterator[MachineFile]:
    files = pools.resolve(up.machine_spec(run.factory.spec, machine), machine.role).files
    return (file for file in files if file.data is None)
