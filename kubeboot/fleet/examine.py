"""`kubeboot doctor` and `kubeboot support` for all machines over SSH. The machines need no kubeboot."""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import functools
import math
import re
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import TypeVar

from kubeboot import errors, log, read_only
from kubeboot.actions.doctor import examination, second_opinion
from kubeboot.actions.doctor.causes import NeverCause
from kubeboot.actions.doctor.context import RERUN_COMMANDS, MachineAccess
from kubeboot.actions.doctor.examination import Diagnosis
from kubeboot.actions.health.status import KUBELET_CONF
from kubeboot.actions.machine import affiliation, cluster_access
from kubeboot.actions.options import ADMIN_CONF
from kubeboot.actions.support import archive
from kubeboot.artifacts.api import Catalog, Source
from kubeboot.config.spec import ClusterSpec, NodeOptions
from kubeboot.fleet.access import admin_api, connect, login
from kubeboot.fleet.access.connect import ConnectedMachine
from kubeboot.fleet.discovery import left_out, members, read_ahead, record
from kubeboot.fleet.discovery.members import Member
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects import cluster
from kubeboot.preflight.model import Finding

T = TypeVar("T")

_PARALLEL = 16
"""The number of machines that are read at once. Each examination has about twenty threads."""
_ROUNDS = 5
"""Second examinations are spread over this many rounds, so that few of them load the cluster at once."""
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
    with connect.Connector(lambda event: None, opener) as connector:
        connector.connect_early(machines)
        catalogs, nodes = _read_cluster(connector, inventory)
        probe = functools.partial(_diagnose, requested=spec, catalogs=catalogs, nodes=nodes)
        done, failed = _read_all(connector, machines, probe)
        repeated = _choose_to_repeat(machines, done, failed)
        with second_opinion.longer_timeouts():
            confirmed, lost = _read_all(connector, repeated, probe, math.ceil(len(repeated) / _ROUNDS))
        done, failed = done | confirmed, failed | lost
        completed, lost = _read_all(
            connector, _choose_for_addons(machines, done), lambda each: done[each.entry.name].completed()
        )
        done, failed = done | completed, failed | lost
        unlisted = () if limit else _find_unlisted(connector, inventory, done, spec)
    return _combine(machines, done, failed, unlisted)


def _combine(
    machines: Iterable[Machine],
    done: Mapping[str, Diagnosis],
    failed: Mapping[str, errors.KubebootError],
    unlisted: Iterable[Member] = (),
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
    findings += map(_not_examined, unlisted)
    checks = sum(diagnosis.checks for diagnosis in done.values())
    reaches_api = any(diagnosis.reaches_api for diagnosis in done.values())
    return Diagnosis(tuple(findings), checks, examined, _names(machines, done.values()), reaches_api)


def _choose_to_repeat(
    machines: Sequence[Machine], done: Mapping[str, Diagnosis], failed: Mapping[str, errors.KubebootError]
) -> Sequence[Machine]:
    hosts = _combine(machines, done, failed).unconfirmed
    return [each for each in machines if each.name in done and hosts.intersection(done[each.name].machines)]


def _choose_for_addons(machines: Iterable[Machine], done: Mapping[str, Diagnosis]) -> Sequence[Machine]:
    """Return at most one control plane that can compare the addons' objects, preferably a healthy one."""
    able = (each for each in machines if each.name in done and done[each.name].addon_drift)
    return sorted(able, key=lambda each: not done[each.name].healthy)[:1]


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


def _read_cluster(
    connector: connect.Connector, inventory: Inventory
) -> tuple[Mapping[str, Catalog], Sequence[Object]]:
    """Return the installed artifacts and the Nodes. The checks report an API that is unavailable."""
    control_planes = inventory.with_role("control_plane")
    connector.connect_early(control_planes)  # a failed login is then not repeated
    try:
        _, api = admin_api.choose(connector.connect_all(control_planes).machines)
        with contextlib.closing(api):
            read_ahead.start(api)
            read_only.finish_reads()
            return record.read_record(api).catalogs, api.list("v1", "Node", keep=cluster.without_images)
    except errors.Occupied:
        raise
    except errors.KubebootError:
        return {}, ()


def _diagnose(
    machine: ConnectedMachine,
    requested: ClusterSpec,
    catalogs: Mapping[str, Catalog],
    nodes: Sequence[Object],
) -> Diagnosis:
    if not affiliation.has_cluster_files(machine.host):
        raise errors.KubebootError("it has not joined a cluster", hint=_UP)

    def source(spec: ClusterSpec) -> Source:
        sources = ArtifactSources(spec, lambda event: None, dry_run=True, stored_catalogs=catalogs)
        return sources.source(machine.facts.arch)

    access = MachineAccess(machine.host, machine.view, source, machine.clock_offset, nodes)
    return examination.probe(requested, ADMIN_CONF, access)


def _find_unlisted(
    connector: connect.Connector, inventory: Inventory, read: Container[str], spec: ClusterSpec
) -> tuple[Member, ...]:
    """Return the members that the inventory lacks, as a control plane that has been `read` lists them."""
    reached = [connector.reuse(machine) for machine in inventory.machines if machine.name in read]
    return left_out.ask(reached, inventory, spec)


def _not_examined(member: Member) -> Finding:
    message = "the Node is not in the inventory" if member.node else f"the inventory lacks {member.label}"
    hint = "add it to the inventory and run kubeboot up, or run `sudo kubeboot doctor` on it"
    return Finding("NotExamined", message, hint, "warning", member.name)


def collect_parts(
    inventory: Inventory, opener: login.OpenHost, at: datetime.datetime, limit: Sequence[str]
) -> tuple[dict[str, str], list[str]]:
    """Return the parts of a support archive, in a directory for each machine, and the sources that failed."""

    def collect(machine: ConnectedMachine) -> tuple[dict[str, str], list[str]]:
        api = cluster_access.lazy_api(machine.host, (ADMIN_CONF, KUBELET_CONF), dialler=machine.host.dial)
        return archive.collect_parts(machine.host, api, at, log.SYSTEM_DIRECTORY)

    with connect.Connector(lambda event: None, opener) as connector:
        done, failed = _read_all(connector, inventory.select(limit), collect)
        unlisted = () if limit else _find_unlisted(connector, inventory, done, ClusterSpec())
    if failed and not done:
        raise next(iter(failed.values()))
    parts = {f"{name}/{part}": text for name, (own, _) in done.items() for part, text in own.items()}
    problems = [f"{name}: {problem}" for name, (_, missed) in done.items() for problem in missed]
    problems += (f"{name}: {error.message.removeprefix(f'{name}: ')}" for name, error in failed.items())
    problems += (f"{member.label}: not in the inventory" for member in unlisted)
    return parts, problems


def _read_all(
    connector: connect.Connector,
    machines: Iterable[Machine],
    read: Callable[[ConnectedMachine], T],
    limit: int = _PARALLEL,
) -> tuple[dict[str, T], dict[str, errors.KubebootError]]:
    def read_one(entry: Machine) -> T:
        machine = connector.reuse(entry)
        with machine.keep_connected():
            return read(machine)

    return connect.map_parallel(
        {machine.name: machine for machine in machines}, read_one, min(limit, _PARALLEL)
    )
