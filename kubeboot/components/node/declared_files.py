"""The steps for the files of a machine's pools, and their place among the steps that read those files."""

from __future__ import annotations

import dataclasses
import fnmatch
from collections.abc import Iterator, Sequence
from typing import Any

from kubeboot.base import errors
from kubeboot.components.control_plane.static_pod import EnsureStaticPod
from kubeboot.components.kubelet import checkpoint_change, kubelet_service
from kubeboot.components.node import pool_record, pool_undo
from kubeboot.components.node.pool_steps import PACKAGES
from kubeboot.components.node.pool_undo import FILE, MODULE, SYSCTL
from kubeboot.components.runtime.containerd import SERVICE
from kubeboot.config import containerd, cri, syntax
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import MachineFile
from kubeboot.engine.step import ConfiguredUnit, Impact, Semaphore, Step
from kubeboot.steps import files
from kubeboot.steps.pool_files import SYSTEMD, Entry, KeptFile, PoolFile, RecordFiles, RestartReaders

_RECORD, _RELOAD, _RESTART = "pool/files", "pool/reload", "pool/restart/"
_FOR_MODULES = f"{FILE}etc/modprobe.d/"
"""These files precede the modules, which read their options only when they are loaded."""
_SERVICES = {containerd.UNIT: SERVICE, kubelet_service.UNIT: kubelet_service.SERVICE}
_READERS = ("runtime/registry-", "snapshots/", "etcd/turn", "pool/service/")
"""The steps that use the user's files, apart from containerd, the kubelet and the static pods."""


def units_of(file: MachineFile, node: NodeSettings) -> tuple[str, ...]:
    """Return the units that restart when the file changes."""
    named = file.restart and syntax.unit_name(file.restart)
    is_own = not (node.cri_socket or node.keeps_containerd)
    implied = {
        containerd.UNIT: is_own and file.path.startswith(f"{containerd.DROP_IN_DIR}/"),
        kubelet_service.UNIT: fnmatch.fnmatchcase(file.path, f"{kubelet_service.CONFIG_DIR}/*.conf"),
    }
    return tuple(dict.fromkeys(filter(None, (named, *(unit for unit in implied if implied[unit])))))


def explain_missing(file: MachineFile) -> tuple[str, str]:
    """Return why a file's content is unknown, and how to provide it."""
    if file.from_env:
        return f"the variable {file.from_env} is empty or not set", f"set {file.from_env}; sudo may drop it"
    if file.from_file:
        return f"there is no {file.from_file}", "create that file, or correct `fromFile`"
    hint = "run `kubeboot up` with a Cluster file that gives the file `content`, `fromFile` or `fromEnv`"
    return "this run has no source for it", hint


def steps(node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the files and their restarts. A machine that has no pools gets none."""
    declared = {file.path: file for file in node.pools.files}
    if not (declared or node.undoes_pools):
        return ()
    entries = {
        path: Entry(units_of(file, node), bool(file.source)) if file.has_source else None
        for path, file in declared.items()
    } | dict.fromkeys(node.pools.withheld)
    record = RecordFiles(
        id=_RECORD,
        title="Record the files of the machine's pools",
        on=node.name,
        requires=frozenset({"pool/undo/"}),
        declared=entries,
    )
    common: dict[str, Any] = {"on": node.name, "declared": frozenset(entries)}
    reload = RestartReaders(
        id=_RELOAD,
        title="Reload systemd after a change of its files",
        requires=frozenset({_RECORD, FILE}),
        unit=SYSTEMD,
        impact=Impact.NONE,
        **common,
    )
    own = {path: entry.units for path, entry in entries.items() if entry}
    runtime = cri.UNITS if node.cri_socket else (containerd.UNIT,)
    units = dict.fromkeys((*runtime, kubelet_service.UNIT, *(unit for each in own.values() for unit in each)))
    common["requires"] = frozenset({_RELOAD})
    restarts = (
        RestartReaders(
            id=_RESTART + (unit or "former"),
            title=f"Restart {unit or 'the services of former files'} after a change",
            after=frozenset({"pool/service/"}),
            triggered_by=frozenset(_id(path) for path in own if unit in own[path]),
            rollback_on_failure=unit in _SERVICES,
            unit=unit,
            others=frozenset({SYSTEMD, *units}),
            **common,
        )
        for unit in (*units, "")
    )
    return (record, *(_file_step(file, node) for file in declared.values()), reload, *restarts)


def _id(path: str) -> str:
    return FILE + path.removeprefix("/")


def _file_step(file: MachineFile, node: NodeSettings) -> Step:
    fields: dict[str, Any] = {
        "id": _id(file.path),
        "title": f"Write {file.path}",
        "on": node.name,
        "requires": frozenset(
            {_RECORD, PACKAGES, *(() if _id(file.path).startswith(_FOR_MODULES) else (MODULE, SYSCTL))}
        ),
        "semaphores": frozenset({Semaphore("host", _RECORD)}),
        "path": file.path,
        "mode": file.permissions,
        "owner": file.owner if ":" in file.owner else f"{file.owner}:root",
    }
    if file.data is None:
        why, hint = explain_missing(file)
        return KeptFile(why=why, hint=hint, **fields)
    units = units_of(file, node)
    configures = next((ConfiguredUnit(each, needs_restart=True) for each in units if each in _SERVICES), None)
    return PoolFile(data=file.data, secret=bool(file.source), units=units, configures=configures, **fields)


def in_order(plan: Sequence[Step], *, is_running: bool) -> Sequence[Step]:
    """Put the files before their readers, and a restart between a service and the steps that need it.

    If the machine `is_running`, a file that cannot be written does not keep its containerd stopped.
    """
    ids = {step.id for step in plan}
    if _RECORD not in ids:
        return plan
    by_path = {step.path: step.id for step in plan if isinstance(step, PoolFile | KeptFile)}
    of_kubelet = tuple(
        step
        for step in plan
        if step.id == _RECORD or (isinstance(step, PoolFile) and kubelet_service.UNIT in step.units)
    )
    services = {_RESTART + unit: service for unit, service in _SERVICES.items() if service in ids}

    def requirements(step: Step) -> Iterator[str]:
        is_first_start = step.id == SERVICE and not is_running
        if is_first_start or step.id.startswith(_READERS) or isinstance(step, EnsureStaticPod):
            yield _RELOAD
        if step.id.startswith(MODULE):
            yield _FOR_MODULES
        if step.id in services:
            yield services[step.id]
        if isinstance(step, pool_record.RemoveRecord):
            yield _RESTART
        if step.id in (pool_undo.STEP, _RECORD) and checkpoint_change.STEP in ids:
            yield checkpoint_change.STEP

    def predecessors(step: Step) -> Iterator[str]:
        if step.id in services.values():
            yield _RELOAD
        for restart, service in services.items():
            if restart in ids and not step.requires.isdisjoint({service, f"{service.partition('/')[0]}/"}):
                yield restart

    def place(step: Step) -> Step:
        changes: dict[str, Any] = {
            "requires": step.requires.union(requirements(step)),
            "after": step.after.union(predecessors(step)),
        }
        if isinstance(step, checkpoint_change.MarkCheckpoints):
            changes["pool_steps"] = of_kubelet
        elif isinstance(step, EnsureStaticPod):
            inputs = (by_path[path] for path in step.pod.inputs if path in by_path)
            changes["triggered_by"] = step.triggered_by.union(inputs)
        elif step.id.startswith("runtime/registry-") and isinstance(step, files.FileStep | files.EnsureFile):
            _require_undeclared(step.path, by_path)
        return dataclasses.replace(step, **changes)

    return tuple(map(place, plan))


def _require_undeclared(path: str, declared: dict[str, str]) -> None:
    """The rules refuse this too, unless only the cluster's stored settings have the registry."""
    if path in declared:
        raise errors.ConfigInvalid(
            f"{path} cannot be declared, because kubeboot writes it for `registries`",
            hint="remove it from `files`, or remove the registry",
        )
