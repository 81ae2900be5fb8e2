"""Chooses the steps of `init`, and adapts them to this machine. `_apply_passes` lists every adaptation."""

from __future__ import annotations

import dataclasses

from kubeboot.artifacts.api import Source
from kubeboot.base import unknown
from kubeboot.cluster.etcd import local as etcd_local
from kubeboot.cluster.machine import affiliation, cluster_access, membership
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.cluster.options import ADMIN_KUBECONFIGS, InitOptions
from kubeboot.cluster.setup import packages
from kubeboot.cluster.state import alone
from kubeboot.cluster.state.holding import Holding
from kubeboot.components.cluster import identity
from kubeboot.components.credentials import bootstrap_token
from kubeboot.components.etcd import local_member
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Step
from kubeboot.engine.values import Secret
from kubeboot.host.local import LocalView
from kubeboot.kube.clients import readiness
from kubeboot.kube.clients.api import Api
from kubeboot.kube.objects import cluster
from kubeboot.migrations import steps as migrations
from kubeboot.operations.setup import init_settings
from kubeboot.operations.setup.init_settings import Settings
from kubeboot.pki import tokens
from kubeboot.plans import first_start, new_machine
from kubeboot.plans import init as init_plan
from kubeboot.steps import restarts


@dataclasses.dataclass(frozen=True)
class Prepared:
    """What a plan is made from, once preflight has passed. `installation` installs missing packages."""

    options: InitOptions
    settings: Settings
    source: Source
    installation: Step | None
    api: Api


@dataclasses.dataclass(frozen=True)
class _Found:
    """What decides which passes apply. Without root, nothing is known."""

    host: LocalView | None = None
    cluster_id: str | None = None
    cluster_format: int | None = None
    is_etcd_member: bool = False
    is_new: bool = False


def plan(
    run: Prepared, host: LocalView, own: Holding, ready: Api | None
) -> tuple[Plan, ClusterAccess | None]:
    """Return the plan for a new cluster, for its first control plane, or for a control plane that joined.

    A control plane that has lost its etcd data joins the `ready` cluster again, even if it was the first.
    """
    quorum = ready if alone.find_lost_data(own) else None
    member, stored = membership.find(host), cluster.read_format(ready) if ready else None
    if quorum or (member is not None and not member.founded):
        steps, access = _of_joined_control_plane(run, host, quorum, is_ready=ready is not None)
        found = _Found(host, _cluster_id(run, host), stored)
    else:
        steps, access = _of_first_control_plane(run), _connect_member(host, run.api)
        found = _Found(
            host,
            _cluster_id(run, host),
            stored,
            is_etcd_member=access is not None,
            is_new=access is None and not restarts.has_api_server(host),
        )
    return _apply_passes(steps, run, found), access


def plan_without_root(run: Prepared) -> Plan:
    """Return the plan for a new cluster, because only root can read what the machine already has."""
    return _apply_passes(_of_first_control_plane(run), run, _Found())


def _apply_passes(plan: Plan, run: Prepared, found: _Found) -> Plan:
    """Return the final graph. Those of the usual cases are in tests/golden/graph-init.txt."""
    node = run.settings.node
    plan = plan.without(run.options.skip, strict=True)
    if found.is_etcd_member:
        plan = init_plan.with_member(plan, node)
    if found.is_new:
        plan = first_start.reorder(plan)
    if found.host is not None:
        plan = new_machine.shorten(plan, found.host)
    if found.cluster_id is not None:
        plan = identity.add_to(plan, node.name, found.cluster_id)
    if found.host is not None:
        machine = migrations.Machine(found.host, run.settings.spec, node)
        plan = migrations.add_to(plan, machine, found.cluster_format)
    return packages.with_installation(plan, run.installation)


def _of_first_control_plane(run: Prepared) -> Plan:
    files = init_settings.etcd_client_files(run.options)
    return init_plan.plan(run.settings.spec, run.settings.node, run.source, _token_steps(run), files)


def _of_joined_control_plane(
    run: Prepared, host: LocalView, quorum: Api | None, *, is_ready: bool
) -> tuple[Plan, ClusterAccess | None]:
    from kubeboot.operations.setup import joined_control_plane  # it loads all plans of `up`, which is slow

    spec, node, token_steps = run.settings.spec, run.settings.node, _token_steps(run)
    balanced = cluster_access.lazy_api(host, ADMIN_KUBECONFIGS)
    ready = quorum or readiness.first_ready((balanced, run.api))
    any_server = run.api if isinstance(ready, unknown.Unknown) else ready
    plan, others = joined_control_plane.plan(spec, node, run.source, host, any_server, is_ready=is_ready)
    return dataclasses.replace(plan, steps=(*plan.steps, *token_steps)), others


def _token_steps(run: Prepared) -> tuple[Step, ...]:
    options = run.options
    token = Secret(tokens.parse(options.token.reveal())) if options.token else None
    return bootstrap_token.steps(run.settings.node, token, options.token_ttl)


def _cluster_id(run: Prepared, host: LocalView) -> str:
    """Return the cluster's ID. Another control plane may have published one that this machine lacks."""
    api = cluster_access.lazy_api(host, ADMIN_KUBECONFIGS, run.settings.own_server)
    reached = affiliation.ask(api) if restarts.has_api_server(host) and not identity.read(host) else None
    return identity.choose(host, (reached.id or "") if reached else "", saved=run.options.spec.cluster_id)


def _connect_member(host: LocalView, api: Api) -> ClusterAccess | None:
    """Return access to etcd, if this machine is already a member and has the key of the etcd CA."""
    if local_member.find_member(host) is None:
        return None
    etcd = unknown.attempt(lambda: etcd_local.connect(host, api))  # This reads only local files.
    return None if isinstance(etcd, unknown.Unknown) else ClusterAccess(etcd=etcd)
