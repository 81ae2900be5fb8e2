"""`kubeboot addon`: lists, shows, enables and disables addons."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Mapping
from typing import Any

from kubeboot.base import errors
from kubeboot.base.paths import ADMIN_CONF
from kubeboot.base.quoting import arg
from kubeboot.cluster.cilium import rendering
from kubeboot.cluster.machine import affiliation, artifact_source, membership, named_cluster
from kubeboot.cluster.machine.run_plan import dry_run, interruptible, run_plan
from kubeboot.cluster.setup import existing_settings
from kubeboot.components.optional_addons import apply, consent, enabled_addons, removal, unmanaged
from kubeboot.components.optional_addons.health_check import AddonWorks
from kubeboot.config import addons, derived, existing_cluster
from kubeboot.config.addons import Addon
from kubeboot.config.problems import ConfigProblems
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import failpoints, scheduler
from kubeboot.engine.events import Emit, Notice
from kubeboot.engine.execute import NoJournal
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Blocked, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.host.no_machine import NO_MACHINE
from kubeboot.kube.clients.api import Api, ApiView
from kubeboot.kube.objects import cluster, service_addresses
from kubeboot.kube.records import addon_records, kubeboot_version
from kubeboot.kube.records.addon_records import Record
from kubeboot.operations.addons import conflicts, plans
from kubeboot.operations.remove.remove_node import local_api_or_endpoint


@dataclasses.dataclass(frozen=True)
class AddonOptions:
    """Options of `addon`. `spec`: artifact sources and the user's templates. `values`: addon options."""

    name: str
    spec: ClusterSpec
    values: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    kubeconfig: str = ADMIN_CONF
    delete_volumes: bool = False
    wait: bool = True
    dry_run: bool = False
    api: Api | None = None
    """The client of a workstation, which replaces `kubeconfig`. The local machine is then left alone."""
    read_listeners: conflicts.ReadListeners | None = None
    """How a workstation finds the ports that are in use on Nodes."""
    confirm_deletion: consent.Confirm = lambda names: False


@dataclasses.dataclass(frozen=True)
class AddonResult:
    """The result of `addon`. `volumes`: how many volumes were kept. `addresses`: its external addresses."""

    name: str
    changed: int
    ok: int
    seconds: float
    volumes: int = 0
    addresses: tuple[str, ...] = ()
    is_managed: bool = True


@dataclasses.dataclass(frozen=True)
class AddonState:
    """An addon, and the cluster's record of it if it is enabled. `problem`: why it is unhealthy.

    `addresses`: where clients outside the cluster reach it.
    """

    addon: Addon
    record: Record | None = None
    problem: str | None = None
    addresses: tuple[str, ...] = ()


def enable(options: AddonOptions, emit: Emit) -> AddonResult:
    """Enable an addon, or change the options of an enabled one."""
    host, api = _open(options)
    existing = cluster.cluster_spec(api)
    options = _with_full_name(options, existing)
    spec = _merge(existing, options)
    if options.name == spec.networking.traits.addon:
        spec = _with_rendering(spec, api, emit, dry_run=options.dry_run)
    addon = addons.find(spec, options.name)
    conflicts.require_none(addon.name, spec, existing, View(host, api), options.read_listeners, emit)
    is_managed = addons.is_managed(spec, addon.name)
    wait = options.wait and (is_managed or addon.name not in existing.addons)
    plan = _plan_enable(addon, spec, View(host, api), emit, dry=options.dry_run, wait=wait)
    for remark in apply.remarks(plan.steps, api):
        emit(Notice("info", remark))
    result = _run(plan, options, host, api, emit)
    if options.dry_run:
        return result
    if "metallb" not in spec.addons:
        _warn_of_pending_services(api, addon, spec, emit)
    addresses = _addresses(api, addon, spec.addons[addon.name])
    return dataclasses.replace(result, addresses=addresses, is_managed=is_managed)


def _warn_of_pending_services(api: ApiView, addon: Addon, spec: ClusterSpec, emit: Emit) -> None:
    services = api.list("v1", "Service", None, f"{addon_records.LABEL}={addon.name}")
    for namespace, name in service_addresses.pending(services, spec):
        subject = f"the Service {namespace}/{name} of type LoadBalancer"
        emit(Notice("warning", f"{subject} has no address yet; {service_addresses.PROVIDE_ADDRESSES}"))


def _with_rendering(spec: ClusterSpec, api: ApiView, emit: Emit, *, dry_run: bool) -> ClusterSpec:
    rendered = rendering.with_rendering(spec, emit, dry_run=dry_run, api=api)
    if rendered.networking != spec.networking:
        raise errors.UsageProblem(
            "these values change the pod network's ports, which every machine's firewall must know: nothing"
            " was changed",
            hint="set them in your Cluster file, and run `kubeboot up`",
            reason="KB_ADDON",
        )
    return rendered


def _plan_enable(addon: Addon, spec: ClusterSpec, view: View, emit: Emit, *, dry: bool, wait: bool) -> Plan:
    host, source = view.host, None
    if spec.artifacts.is_offline:
        arch = _node_architecture(view.api) if host is NO_MACHINE else host.facts().arch
        source = artifact_source.select(spec, arch, emit, dry=dry)
    if host is NO_MACHINE:
        return plans.plan_enable(host.name, None, addon, spec, source, wait=wait)
    member = membership.find(host)
    node = (member.node if member else None) or host.name
    return plans.plan_enable(
        host.name, node, addon, spec, source, host.cri_socket() if source else "", wait=wait
    )


def _node_architecture(api: ApiView) -> str:
    nodes = api.list("v1", "Node", None, cluster.CONTROL_PLANE_LABEL)
    reported = (node.get("status", {}).get("nodeInfo", {}).get("architecture") for node in nodes)
    return str(next(filter(None, reported), "amd64"))


def _with_full_name(options: AddonOptions, existing: ClusterSpec) -> AddonOptions:
    return dataclasses.replace(options, name=addons.resolve_alias(options.name, existing, options.spec))


def _addresses(api: ApiView, addon: Addon, given: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the addresses at which clients outside the cluster reach the addon."""
    namespace, _, name = addon.service(given).partition("/")
    return service_addresses.outside_addresses(api, namespace, name) if name else ()


def _merge(existing: ClusterSpec, options: AddonOptions) -> ClusterSpec:
    """Return the cluster's spec with the addon. Raise ConfigProblems if its options are invalid."""
    name, requested = options.name, options.spec
    is_network = name == existing.networking.traits.addon
    spec = existing_cluster.joining_spec(existing, requested)
    own = {**existing.addon_templates.inline, **requested.addon_templates.inline}
    templates = existing.addon_templates.model_copy(update={"inline": own})
    spec = spec.model_copy(update={"addon_templates": templates})
    typed = addons.find(spec, name).typed_values(options.values)
    given: dict[str, Any] = {}
    kept = existing_cluster.without_removed(existing, requested)
    for layer in (kept.addons.get(name, {}), requested.addons.get(name, {}), typed):
        given = derived.deep_merge(given, dict(layer))
    given.pop(addons.ENABLED, None)
    spec = spec.model_copy(update={"addons": {**existing.addons, name: given}})
    if missing := [needed for needed in addons.find(spec, name).needs(given) if needed not in spec.addons]:
        raise errors.UsageProblem(
            f"{name} requires the addon {', '.join(missing)}: nothing was changed",
            hint=f"first run `kubeboot addon enable {arg(missing[0])}`",
            reason="KB_ADDON",
        )
    own_paths = (("addons", name), *((("addonTemplates", "inline"),) if is_network else ()))
    problems = [problem for problem in all_rules.check(spec) if problem.path[:2] in own_paths]
    if problems:
        hint = (
            f"`--set OPTION=VALUE` sets an option, and `kubeboot addon show {arg(name)}` describes them all"
        )
        raise ConfigProblems(problems, hint)
    return spec


def disable(options: AddonOptions, emit: Emit) -> AddonResult:
    """Remove an addon from the cluster. Volumes and their data are kept unless `delete_volumes` is set."""
    host, api = _open(options)
    existing = cluster.cluster_spec(api)
    options = _with_full_name(options, existing)
    if options.name == existing.networking.traits.addon:
        raise errors.UsageProblem(
            f"{options.name} is the cluster's pod network, so it cannot be disabled: nothing was changed",
            hint=addons.keep_hint(options.name),
            reason="KB_ADDON",
        )
    record = addon_records.read(api, options.name)
    if record is None:
        addons.find(options.spec, options.name)
        emit(Notice("info", f"{options.name} is not enabled"))
        return AddonResult(options.name, 0, 0, 0.0)
    if not record.is_managed:
        raise errors.UsageProblem(
            f"{options.name} is handed over, so kubeboot does not remove it: nothing was changed",
            hint=addons.removal_hint(options.name),
            reason="KB_ADDON",
        )
    _require_unused(existing, options.name)
    for key, reason in removal.leftovers(api, record, volumes=options.delete_volumes):
        emit(Notice("info", f"{key} is kept: {reason}"))
    volumes = 0 if options.delete_volumes else removal.count_volumes(api, record)
    plan = plans.plan_disable(host.name, options.name, delete_volumes=options.delete_volumes)
    return dataclasses.replace(_run(plan, options, host, api, emit), volumes=volumes)


def describe_cluster(options: AddonOptions) -> str:
    """Return the name and the endpoint of the cluster that a change would affect."""
    return affiliation.describe(cluster.cluster_spec(_open(options)[1]))


def _require_unused(spec: ClusterSpec, name: str) -> None:
    users = [addon.name for addon in addons.enabled(spec) if name in addon.needs(spec.addons[addon.name])]
    if users:
        raise errors.UsageProblem(
            f"{name} is required by {', '.join(users)}: nothing was changed",
            hint=f"first run `kubeboot addon disable {arg(users[0])}`",
            reason="KB_ADDON",
        )


def _open(options: AddonOptions) -> tuple[HostView, Api]:
    if options.api is not None:
        return NO_MACHINE, options.api
    return LocalView(), _connect(options.kubeconfig)


def _connect(kubeconfig: str) -> Api:
    host = LocalView()
    api = local_api_or_endpoint(host, kubeconfig)
    if kubeconfig == ADMIN_CONF and api.server != existing_settings.local_api_server(host):
        named_cluster.require_own_api(host, api, kubeconfig)
    return api


def _run(plan: Plan, options: AddonOptions, host: HostView, api: Api, emit: Emit) -> AddonResult:
    if options.dry_run:
        dry_run(plan, host.name, host, api, emit)
        return AddonResult(options.name, 0, 0, 0.0)
    _raise_if_blocked(plan, View(host, api))
    plan = consent.add_to(plan, consent.require(plan, View(host, api), options.confirm_deletion))
    if host is NO_MACHINE:
        outcome = _run_through_api(plan, api, emit)
    else:
        outcome = run_plan(plan, LocalHost(host.name), api, emit)
    if outcome.changed:
        kubeboot_version.record(api)
    return AddonResult(options.name, outcome.changed, outcome.ok, outcome.seconds)


def _run_through_api(plan: Plan, api: Api, emit: Emit) -> scheduler.Outcome:
    """Run steps that change only API objects, and therefore need no machine's lock or journal."""
    sites = {CLUSTER: scheduler.HostContext(Target(NO_MACHINE, api), NoJournal())}
    watch = failpoints.create_hook(os.environ, {step.id for step in plan.steps})
    with interruptible(emit) as stop:
        outcome = scheduler.run(plan, sites, emit, stop=stop, failpoints=watch)
    outcome.raise_for_failure()
    return outcome


def _raise_if_blocked(plan: Plan, view: View) -> None:
    """Raise, before any change, if the addon could not run or its volumes could not be deleted."""
    for step in plan.steps:
        inner = step.step if isinstance(step, unmanaged.UnlessInstalled) else step
        if isinstance(inner, enabled_addons.RequireImages | apply.RequireApplicable | removal.DeleteVolumes):
            check = step.check(view, Values())
            if isinstance(check, Blocked):
                raise errors.PreflightFailed(
                    f"{check.message}: nothing was changed", hint=check.hint, reason=check.reason
                )


def list_addons(spec: ClusterSpec, api: ApiView | None) -> tuple[AddonState, ...]:
    """List all addons, with their records if the cluster is reachable."""
    found = {record.name: record for record in addon_records.read_all(api) if record.enabled} if api else {}
    known = addons.available(_with_own(spec, found))
    return tuple(AddonState(addon, found.get(name)) for name, addon in sorted(known.items()))


def show(spec: ClusterSpec, name: str, api: ApiView | None) -> AddonState:
    """Return an addon, and its health if it is enabled and not handed over."""
    existing = addon_records.with_enabled(spec, api) if api else spec
    name = addons.resolve_alias(name, existing, spec)
    record = addon_records.read(api, name) if api else None
    addon = addons.find(_with_own(spec, {name: record} if record else {}), name)
    if api is None or record is None or not record.enabled:
        return AddonState(addon)
    problem = AddonWorks.of(addon, record.objects).problem(api) if record.is_managed else None
    return AddonState(addon, record, problem, _addresses(api, addon, record.options))


def _with_own(spec: ClusterSpec, found: Mapping[str, Record]) -> ClusterSpec:
    """Add the templates stored in the cluster to the spec. Templates given now take precedence."""
    stored = {name: record.own for name, record in found.items() if record.own is not None}
    templates = spec.addon_templates
    own = {**stored, **templates.inline}
    return spec.model_copy(update={"addon_templates": templates.model_copy(update={"inline": own})})


def connect_if_possible(kubeconfig: str) -> ApiView | None:
    """Connect, or return None without the default kubeconfig: addons can be listed without a cluster."""
    try:
        return _connect(kubeconfig)
    except errors.ConfigInvalid:
        if kubeconfig != ADMIN_CONF:
            raise
        return None
