"""`kubeboot doctor` for all machines over SSH. The machines need no kubeboot."""

from __future__ import annotations

import contextlib
import dataclasses
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

from kubeboot.artifacts.api import Catalog, Source
from kubeboot.base import errors, read_only, unknown
from kubeboot.base.paths import ADMIN_CONF
from kubeboot.base.unknown import Unknown
from kubeboot.cluster.machine import affiliation
from kubeboot.cluster.state import findings as state_findings
from kubeboot.config.spec import ClusterSpec, NodeOptions
from kubeboot.fleet.access import admin_api, connect, login
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import left_out, members, read_ahead, record, survey
from kubeboot.fleet.discovery.members import Member
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects import cluster
from kubeboot.operations.doctor import examination
from kubeboot.operations.doctor.causes import NeverCause
from kubeboot.operations.doctor.context import RERUN_COMMANDS, MachineAccess
from kubeboot.operations.doctor.examination import Diagnosis
from kubeboot.preflight.model import Finding

_Stored = tuple[Mapping[str, Catalog], Sequence[Object]]
"""The installed artifacts, and the Nodes."""
_UP = "kubeboot up --config FILE (or -i INVENTORY)"
_LOCAL_RERUN = re.compile(f"(?:{'|'.join(map(re.escape, RERUN_COMMANDS.values()))})(?! -)")
"""The commands that repair a machine on which kubeboot is installed. From a workstation, `up` does that."""


def diagnose(
    inventory: Inventory, opener: login.OpenHost, spec: ClusterSpec, limit: Sequence[str]
) -> Diagnosis:
    """Run all checks on each selected machine. A machine that cannot be examined is a finding."""
    machines = inventory.select(limit)
    # Each machine has recorded its own `node` section.
    spec = spec.model_copy(update={"node": NodeOptions()})
    with connect.Connector(lambda event: None, opener) as connector, ThreadPoolExecutor(2) as pool:
        control_planes = inventory.with_role("control_plane")
        connector.reserve(inventory.machines)
        connector.connect_early(machines)
        connector.connect_early(control_planes)  # a failed login is then not repeated
        connector.connect_early(inventory.with_role("etcd"))
        servers = pool.submit(survey.begin, inventory, connector)
        # During an outage, this waits for the same retry period as the machines' probes.
        stored = pool.submit(_read_cluster, connector, control_planes)
        done, failed = connect.read_all(
            connector, machines, lambda each: _diagnose(each, spec, stored.result)
        )
        stored.result()
        completed, lost = connect.read_all(
            connector, _choose_for_postponed(machines, done), lambda each: done[each.entry.name].completed()
        )
        done, failed = done | completed, failed | lost
        reaches_api = any(diagnosis.reaches_api for diagnosis in done.values())
        is_whole = reaches_api and not limit
        unlisted = left_out.find_unlisted(connector, inventory, done, spec) if is_whole else ()
        verdict = servers.result().report(has_api=reaches_api)
    diagnosis = _combine(machines, done, failed, unlisted)
    findings = (*state_findings.of(verdict), *state_findings.with_safe_hints(diagnosis.findings, verdict))
    return dataclasses.replace(diagnosis, findings=findings)


def _combine(
    machines: Iterable[Machine],
    done: Mapping[str, Diagnosis],
    failed: Mapping[str, errors.KubebootError],
    unlisted: Iterable[Member] | Unknown,
) -> Diagnosis:
    findings = [
        dataclasses.replace(finding, hint=_LOCAL_RERUN.sub(_UP, finding.hint))
        for diagnosis in done.values()
        for finding in diagnosis.findings
    ]
    for name, error in failed.items():
        message = f"the machine cannot be examined: {error.message.removeprefix(f'{name}: ')}"
        hint = error.hint or "check that it is running and accepts your SSH login"
        kind = Finding if error.reason == errors.Unreachable.reason else NeverCause
        findings.append(kind("NotExamined", message, hint, host=name))
    examined = tuple(name for diagnosis in done.values() for name in diagnosis.machines)
    if isinstance(unlisted, Unknown):
        message = f"it is unknown whether the inventory has all members: {unlisted.why}"
        hint = unlisted.error.hint or "run the same command again"
        findings.append(Finding("Unchecked-members", message, hint))
    else:
        findings += map(_not_examined, unlisted)
    checks = sum(diagnosis.checks for diagnosis in done.values())
    reaches_api = any(diagnosis.reaches_api for diagnosis in done.values())
    return Diagnosis(tuple(findings), checks, examined, _names(machines, done.values()), reaches_api)


def _choose_for_postponed(machines: Iterable[Machine], done: Mapping[str, Diagnosis]) -> Sequence[Machine]:
    """Return at most one control plane for the cluster's postponed checks, preferably a healthy one."""
    able = (each for each in machines if each.name in done and done[each.name].postponed)
    return sorted(able, key=lambda each: (-len(done[each.name].postponed), not done[each.name].healthy))[:1]


def _names(machines: Iterable[Machine], diagnoses: Iterable[Diagnosis]) -> dict[str, str]:
    """Map the addresses and inventory names of the machines to their Node names."""
    names = {
        alias: members.node_name(machine)
        for machine in machines
        for alias in (machine.name, machine.address or machine.access.host)
        if alias
    }
    for diagnosis in diagnoses:
        names.update(diagnosis.names)
    return names


def _read_cluster(connector: connect.Connector, control_planes: Sequence[Machine]) -> _Stored | Unknown:
    """Return what the cluster has stored. The checks report an API that is unavailable."""

    def read() -> _Stored:
        _, api = admin_api.choose(connector.connect_all(control_planes).machines)
        with contextlib.closing(api):
            read_ahead.start(api)
            read_only.finish_reads()
            return record.read_record(api).catalogs, api.list("v1", "Node", keep=cluster.without_images)

    found = unknown.attempt(read)
    if isinstance(found, Unknown) and isinstance(found.error, errors.Occupied):
        raise found.error
    return found


def _diagnose(
    machine: ConnectedMachine,
    requested: ClusterSpec,
    read_stored: Callable[[], _Stored | Unknown],
) -> Diagnosis:
    if not affiliation.has_cluster_files(machine.host):
        raise errors.KubebootError("it has not joined a cluster", hint=_UP)

    def read_nodes() -> Sequence[Object]:
        return () if isinstance(stored := read_stored(), Unknown) else stored[1]

    def source(spec: ClusterSpec) -> Source:
        stored = read_stored()
        if isinstance(stored, Unknown) and stored.error.is_temporary and machine.role != "etcd":
            raise stored.error  # Other artifacts than the installed ones would show as drift.
        catalogs = {} if isinstance(stored, Unknown) else stored[0]
        sources = ArtifactSources(spec, lambda event: None, dry_run=True, stored_catalogs=catalogs)
        return sources.source(machine.facts.arch)

    access = MachineAccess(machine.host, machine.view, source, machine.clock_offset, read_nodes)
    return examination.probe(requested, ADMIN_CONF, access)


def _not_examined(member: Member) -> Finding:
    message = "the Node is not in the inventory" if member.node else f"the inventory lacks {member.label}"
    hint = "add it to the inventory and run kubeboot up, or run `sudo kubeboot doctor` on it"
    return Finding("NotExamined", message, hint, "warning", member.name)
