"""Brings back the API server of this control plane, before `init` reads its cluster and updates it."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Iterable

from kubeboot import errors, unknown, waiting
from kubeboot.actions.machine import artifact_source, cluster_access, membership
from kubeboot.actions.machine.run_plan import dry_run, run_and_report
from kubeboot.actions.options import InitOptions
from kubeboot.actions.removal import own_cluster
from kubeboot.actions.setup import existing_settings, init_settings, packages
from kubeboot.actions.setup.init_settings import Settings
from kubeboot.actions.state import advice, damage, holding, lost_keys
from kubeboot.actions.state.holding import ETCD, Holding, Listed, Past, Program
from kubeboot.components.etcd.data import MissingData
from kubeboot.config.node import NodeSettings, Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Step
from kubeboot.host.api import HostView
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.host.model import Facts
from kubeboot.kube.clients import http
from kubeboot.kube.clients.api import Api, LazyApi
from kubeboot.kube.etcd import etcd_api, etcd_client
from kubeboot.pki import addresses
from kubeboot.plans import init, revival


@dataclasses.dataclass(frozen=True)
class Revived:
    """The API server that responds again, the settings resolved with it, and the number of changes."""

    api: Api
    settings: Settings
    changed: int


def read(host: HostView, facts: Facts, role: Role = "control_plane") -> Holding:
    """Read this machine. Raise if starting it would bring back a dropped member, or need a new shared key."""
    own = holding.read(host, facts, Listed(name=host.name, role=role))
    if own.past is Past.SERVED and (missing := lost_keys.find([own]).missing):
        error = advice.missing_keys(missing)
        error.hint = f"`kubeboot up` copies them from another machine; without one, {error.hint}"
        raise error
    if own.data and own.programs[ETCD] is not Program.RUNNING:
        _require_membership(host, own.data.id, own.data.others)
    return own


def _require_membership(host: HostView, member_id: str, others: Iterable[str]) -> None:
    """Raise Occupied if one of the other members leads or follows a cluster without this one."""
    credentials = cluster_access.read_etcd_credentials(host)

    def has_dropped_it(address: str) -> bool:
        etcd = cluster_access.connect_etcd(credentials, (address,))
        with contextlib.closing(etcd), waiting.probing():
            is_current = etcd_api.knows_leader(etcd.status(*etcd_client.client_urls((address,))))
            return is_current and all(each.id != member_id for each in etcd.stored_members())

    for address in sorted(others):
        if unknown.attempt(functools.partial(has_dropped_it, address)) is True:
            raise errors.Occupied(
                f"the etcd cluster at {address} no longer has this machine's member, so that is not started; "
                "nothing was changed",
                hint="`kubeboot up --config FILE` compares all machines' data, and says how to continue",
                reason="KB_ETCD_REMOVED",
            )


def find_lost_data(own: Holding) -> MissingData | None:
    """Describe the data that this machine's member has lost. It must never found another cluster."""
    is_lost = own.past is Past.SERVED and not (own.external or own.data)
    return own.missing or (MissingData(own.data_dir) if is_lost else None)


def _as_its_kind(plan: Plan, host: HostView) -> Plan:
    """The journal knows the first control plane by its runs of `init`."""
    member = membership.find(host)
    return dataclasses.replace(plan, command="join") if member and not member.founded else plan


def connect(host: HostView, spec: ClusterSpec, node: NodeSettings) -> Api:
    """Return a client for this machine's API server. The machine's kubeconfigs may have expired."""
    server = addresses.url(node.address, spec.api_server.bind_port)
    return LazyApi(lambda: own_cluster.connect_api(host, server, http.dial_directly))


def revive(
    options: InitOptions, wanted: Settings, own: Holding, host: LocalView, facts: Facts, emit: Emit
) -> Revived | None:
    """Start the API server, and resolve the settings again with its cluster's. A dry run returns None."""
    former = existing_settings.former_addresses(host, facts)
    unchanged = dataclasses.replace(options, spec=revival.with_stored_settings(options.spec))
    stored = init_settings.resolve(unchanged, host, facts, None, emit)
    installation = init_settings.run_preflight(options, wanted, host, facts, emit)
    changed = _start(options, own, stored, wanted, installation, emit, has_moved=bool(former))
    if options.dry_run:
        return None
    api = connect(host, wanted.spec, wanted.node)
    with errors.after_changes("this run has started the API server again" if changed else ""):
        return Revived(api, init_settings.resolve(options, host, facts, api, emit, former), changed)


def _start(
    options: InitOptions,
    own: Holding,
    stored: Settings,
    wanted: Settings,
    installation: Step | None,
    emit: Emit,
    *,
    has_moved: bool,
) -> int:
    """Try the stored settings, and then the wanted ones. Return the number of changes."""
    node = wanted.node
    host, target = LocalView(), LocalHost(node.name)
    source = artifact_source.select(wanted.spec, host.facts().arch, emit, dry=options.dry_run)
    whole = init.plan(stored.spec, stored.node, source, ()).without(options.skip)
    api = connect(host, stored.spec, stored.node)
    found = damage.read(whole, host, own, has_moved=has_moved)
    plan = packages.with_installation(
        _as_its_kind(revival.plan(whole, stored.node, found, waits=True), host), installation
    )
    if options.dry_run:
        emit(Notice("warning", damage.NOT_COMPARED.format("init")))
        dry_run(plan, node.name, host, api, emit)
        return 0
    emit(Notice("info", "no API server of the cluster responds; starting this machine's first"))
    outcome = run_and_report(plan, target, api, emit)
    changed = outcome.changed
    if outcome.failures and not outcome.interrupted:
        whole = init.plan(wanted.spec, node, source, ()).without(options.skip)
        if wrong := damage.read_settings(whole, host, own):
            emit(Notice("info", damage.TRYING_SETTINGS))
            plan = _as_its_kind(revival.plan(whole, node, wrong, waits=True, rolls_back=True), host)
            outcome = run_and_report(plan, target, api, emit)
            changed += outcome.changed
    outcome.raise_for_failure()
    emit(Notice("info", damage.REVIVED))
    return changed
