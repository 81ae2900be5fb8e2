"""Brings back the API server of this control plane, before `init` reads its cluster and updates it."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

from kubeboot.base import errors
from kubeboot.cluster.machine import artifact_source, membership, own_cluster
from kubeboot.cluster.machine.run_plan import dry_run, run_and_report
from kubeboot.cluster.options import InitOptions
from kubeboot.cluster.setup import existing_settings, packages
from kubeboot.cluster.state import revival
from kubeboot.cluster.state.verdict import Verdict
from kubeboot.engine.events import Emit, Notice
from kubeboot.engine.plan import Plan
from kubeboot.engine.scheduler import Outcome
from kubeboot.host.api import HostTarget, HostView
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.host.model import Facts
from kubeboot.kube.clients import http
from kubeboot.kube.clients.api import Api, LazyApi
from kubeboot.operations.setup import init_settings
from kubeboot.operations.setup.init_settings import Settings
from kubeboot.plans import init
from kubeboot.plans.revival import for_preflight, with_stored_settings
from kubeboot.preflight.declared_files import NO_SOURCE


@dataclasses.dataclass(frozen=True)
class Revived:
    """The API server that responds again, the settings resolved with it, and the number of changes."""

    api: Api
    settings: Settings
    changed: int


def revive(
    options: InitOptions, wanted: Settings, verdict: Verdict, host: LocalView, facts: Facts, emit: Emit
) -> Revived | None:
    """Start the API server, and resolve the settings again with its cluster's. A dry run returns None."""
    former = existing_settings.former_addresses(host, facts)
    unchanged = dataclasses.replace(options, spec=with_stored_settings(options.spec))
    stored = init_settings.resolve(unchanged, host, facts, None, emit)
    lenient = dataclasses.replace(options, ignore_preflight=options.ignore_preflight | {NO_SOURCE})
    checked = dataclasses.replace(wanted, node=for_preflight(wanted.node))
    installation = init_settings.run_preflight(lenient, checked, host, facts, emit)
    source = artifact_source.select(wanted.spec, facts.arch, emit, dry=options.dry_run)
    (own,) = verdict.evidence.read
    keys = verdict.keys.copies.get(own.name, {})
    is_only = bool(verdict.lineage.known.members) and not verdict.absent

    def set_up(settings: Settings) -> revival.Setup:
        whole = init.plan(settings.spec, settings.node, source, ()).without(options.skip)
        return revival.Setup(own, LocalView(), whole, settings.node, bool(former), is_only)

    setup, api = set_up(stored), _connect(host, stored)
    plan = revival.plan(verdict, setup, revival.find_damage(verdict, setup, keys), waits=True)
    plan = packages.with_installation(plan, installation)
    if options.dry_run:
        emit(Notice("warning", revival.NOT_COMPARED.format("init")))
        dry_run(_as_its_kind(plan, host), wanted.node.name, host, api, emit)
        return None
    machine = _ThisMachine(plan, lambda: set_up(wanted), LocalHost(wanted.node.name), api, emit)
    revival.revive(verdict, machine, emit)
    api, changed = _connect(host, wanted), sum(each.changed for each in machine.outcomes)
    with errors.after_changes("this run has started the API server again" if changed else ""):
        return Revived(api, init_settings.resolve(options, host, facts, api, emit, former), changed)


@dataclasses.dataclass
class _ThisMachine:
    """The fleet of one, for the driver."""

    plan: Plan
    requested: Callable[[], revival.Setup]
    host: HostTarget
    api: Api
    emit: Emit
    outcomes: list[Outcome] = dataclasses.field(default_factory=list)

    def start(self) -> bool:
        self.start_lead(self.plan)
        return bool(self.outcomes[-1].failures) and not self.outcomes[-1].interrupted

    def start_lead(self, plan: Plan) -> None:
        self.outcomes.append(run_and_report(_as_its_kind(plan, self.host), self.host, self.api, self.emit))

    def finish(self) -> bool:
        self.outcomes[-1].raise_for_failure()
        return True


def _as_its_kind(plan: Plan, host: HostView) -> Plan:
    """The journal knows the first control plane by its runs of `init`."""
    member = membership.find(host)
    return dataclasses.replace(plan, command="join") if member and not member.founded else plan


def _connect(host: HostView, settings: Settings) -> Api:
    """Return a client for this machine's API server. The machine's kubeconfigs may have expired."""
    return LazyApi(lambda: own_cluster.connect_api(host, settings.own_server, http.dial_directly))
