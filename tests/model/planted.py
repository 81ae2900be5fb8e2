"""Bugs that the model must find. Each replaces some of kubeboot's functions."""

from __future__ import annotations

import dataclasses
import math
import pkgutil
from collections.abc import Callable, Mapping
from typing import Any

import pytest

from kubeboot.cli.cluster_sources import Choice
from kubeboot.cluster.machine import affiliation
from kubeboot.components.workloads.health import Health
from kubeboot.steps.files import EnsureFile
from tests.model.commands import CONTROL_PLANE, WORKER, Command, Source, Way
from tests.model.script import Script


@dataclasses.dataclass(frozen=True)
class Bug:
    symptom: str
    """A pattern for the violation, so that an unrelated failure does not count."""
    functions: Mapping[str, Callable[..., Any]]
    """The replacements by their path below `kubeboot`. Their first argument is the original function."""

    script: Callable[[Script], object] | None = None
    """The commands that reach the bug, if random sequences rarely do."""

    def plant(self, patch: pytest.MonkeyPatch) -> None:
        for path, replacement in self.functions.items():
            original = pkgutil.resolve_name(f"kubeboot.{path}")
            patch.setattr(f"kubeboot.{path}", _wrapped(original, replacement))


def _wrapped(original: Any, replacement: Any) -> Any:
    return lambda *arguments, **options: replacement(original, *arguments, **options)


def _nothing(*_: object, **__: object) -> None:
    return None


def _first_source(choose: Any, sources: Any, *more: Any, **options: Any) -> Choice:
    is_mixed = len({each.is_typed for each in sources}) > 1
    return Choice(sources[0]) if is_mixed else choose(sources, *more, **options)


def _without_id(read: Any, *arguments: Any) -> Any:
    return tuple(dataclasses.replace(file, id="") for file in read(*arguments))


def _only_nodes(find_absent: Any, *arguments: Any) -> Any:
    return tuple(member for member in find_absent(*arguments) if member.node)


def _only_listed(machines: Any, found: Any, listed: Any, facts: Any, removals: Any) -> Any:
    names = {*(each.name for each in listed), *removals}
    return tuple(each for each in machines(found, listed, facts, removals) if each.name in names)


def _without_switch(plan: Any, *arguments: Any, **options: Any) -> Any:
    return plan(*arguments, **{**options, "switches": False})


def _by_authority(classify: Any, host: Any, cluster: Any) -> Any:
    is_equal = cluster.authority and affiliation.read_files(host).authority == cluster.authority
    return affiliation.Affiliation.MEMBER if is_equal else classify(host, cluster)


def _without_role_bindings(list_all: Any, api: Any) -> Any:
    return tuple(grant for grant in list_all(api) if grant.binding["metadata"].get("namespace") is None)


def _only_kube_system(others: Any, *arguments: Any) -> Any:
    return (each for each in others(*arguments) if each[2] == "kube-system")


def _without_evictions(plan: Any, *arguments: Any, **options: Any) -> Any:
    return plan(*arguments, **options).only(lambda step: step.id != "os/drain")


def _forgiving(judge: Any, seen: Any, *more: Any) -> Health:
    health = judge(seen, *more)
    return Health.READY if health is Health.CRASHED and seen.pod.is_ready else health


def _create_from_addresses(script: Script) -> None:
    new, machines = script.estate.new_cluster(), {script.estate.install(): CONTROL_PLANE}
    script.execute(Command("up", new, (Source(Way.ADDRESSES, new, machines),), members=machines))


def _reboot_with_two_workers(script: Script) -> None:
    script.fleet("up", script.cluster.members | {script.estate.install(): WORKER})
    script.fleet("os reboot")


BUGS = {
    "a variable beats a typed option": Bug(
        "another cluster was changed|nothing was in its way", {"cli.cluster_sources.choose": _first_source}
    ),
    "saved files belong to any cluster": Bug(
        "another cluster was changed|cluster is gone", {"cli.cluster_files.read": _without_id}
    ),
    "up overlooks an unfinished repair": Bug(
        "`etcd .*` is unfinished|last copy", {"cluster.machine.unfinished_repair.find": _nothing}
    ),
    "a rotation overlooks load balancers": Bug(
        "lb-1, `the key", {"fleet.runs.run.FleetRun.find_absent": _only_nodes}
    ),
    "a declined removal is forgotten": Bug(
        "was not reset", {"fleet.discovery.next_record.machines": _only_listed}
    ),
    "a restore keeps the former tunnel": Bug(
        "networking.encryption|requested tunnel",
        {"operations.backup.plans.reconnection.plan_reconnection": _without_switch},
    ),
    "up does not update haproxy": Bug("haproxy", {"operations.up.server_lists.update_all": _nothing}),
    "an equal CA proves membership": Bug(
        "another cluster was changed", {"cluster.machine.affiliation.classify": _by_authority}
    ),
    "access overlooks RoleBindings": Bug(
        "has access|nothing was in its way", {"kube.objects.personal_access.list_all": _without_role_bindings}
    ),
    "null removes no setting": Bug("was requested", {"config.removals.apply": lambda _, spec, *__: spec}),
    "up leaves the record that it is creating the cluster": Bug(
        "still records that it has no cluster",
        {
            "components.cluster.identity.RecordIdentity.check": lambda _, *more: EnsureFile.check(*more),
            "components.cluster.identity.RecordIdentity.apply": lambda _, *more: EnsureFile.apply(*more),
        },
        _create_from_addresses,
    ),
    "a rotation re-encrypts only kube-system's Secrets": Bug(
        "cannot decrypt default/",
        {"components.rotation.secret_encryption.EncryptAgain._others": _only_kube_system},
        lambda script: script.fleet("certs rotate-ca encryption"),
    ),
    "os reboot does not drain": Bug(
        "rebooted without a drain",
        {"operations.os.plans.plan_drain": lambda plan, *more: plan(*more).only(lambda _: False)},
        lambda script: script.fleet("os reboot"),
    ),
    "a reboot follows the cordon without any eviction": Bug(
        r"lost \d of its \d replicas at once",
        {"operations.os.plans.plan_drain": _without_evictions},
        _reboot_with_two_workers,
    ),
    "nothing waits for applications": Bug(
        r"lost \d of its \d replicas at once|reported success while",
        {"components.workloads.wait.Wait.until": _nothing},
    ),
}

_SHORT, _UNREADY, _STOPPED = (
    "was left with|lost all its replicas",
    "reported success",
    "stopped without a cause",
)
_LEDGER, _VIEW = "components.workloads.ledger.Ledger", "components.workloads.view.ClusterView"
MAINTENANCE_BUGS = {
    "a starting pod is taken for a failing one": Bug(_SHORT, {f"{_VIEW}.unready_for": lambda *_: math.inf}),
    "a pod that has crashed counts while it is ready": Bug(
        f"had crashed|{_UNREADY}", {"components.workloads.health.judge": _forgiving}
    ),
    "nothing is checked at the end": Bug(
        _UNREADY, {"cluster.workloads.guard.WorkloadGuard.finish": _nothing}
    ),
    "parallel drains do not know of each other's evictions": Bug(_SHORT, {f"{_LEDGER}.take": _nothing}),
    "pods that stay go down at any time": Bug(
        _SHORT, {"components.workloads.shares.Standing.allows_together": lambda *_: True}
    ),
    "every controller is taken to bring back its pods": Bug(
        "could not bring", {"components.workloads.returns.find_obstacle": lambda *_, **__: None}
    ),
    "each ReplicaSet of a Rollout is a workload": Bug(_SHORT, {f"{_VIEW}.owner_of": lambda _, __, own: own}),
    "a resumed run forgets its expectations": Bug(f"{_SHORT}|{_UNREADY}", {f"{_LEDGER}.restore": _nothing}),
    "a drain waits for room that it withholds": Bug(
        _STOPPED, {"components.workloads.turns.Turn._has_no_room": lambda *_: False}
    ),
    "every pod is taken for movable": Bug(
        _STOPPED, {"components.workloads.places.Places.can_move": lambda *_, **__: True}
    ),
}
"""The bugs that `maintenance` must find."""
