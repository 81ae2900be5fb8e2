"""Runs the preflight checks for a command that is about to change a machine."""

from __future__ import annotations

import dataclasses
import functools
import os
from collections.abc import Iterable, Sequence

from kubeboot.base import errors, read_only
from kubeboot.base.unknown import Unknown
from kubeboot.cluster.machine.run_plan import interruptible
from kubeboot.cluster.options import PackageOffer, RunOptions
from kubeboot.cluster.setup import packages
from kubeboot.components.cluster import cluster_description, foreign_cluster
from kubeboot.components.etcd import etcd_machine
from kubeboot.config.node import NodeSettings, Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice, PredictedRefusal
from kubeboot.engine.step import Step
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.host.batch_reads import BatchedView
from kubeboot.host.local import LocalHost
from kubeboot.host.model import Facts
from kubeboot.kube.clients.api import ApiView, if_permitted
from kubeboot.kube.objects import cluster as kube_cluster
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.kube.records import addon_records
from kubeboot.preflight import addon_addresses, checks
from kubeboot.preflight.model import Check, ClusterToJoin, Finding, PreflightContext
from kubeboot.steps.packages import InstallPackages, Requirement

_NO_IP = "FileExisting-ip"


def run_checks(context: PreflightContext, ignored: frozenset[str]) -> tuple[Finding, ...]:
    """Run every preflight check on a machine. Its journal shows whether kubeboot has set it up before."""
    return run_selected(context, checks.CHECKS, ignored)


def run_selected(
    context: PreflightContext, selected: Sequence[Check], ignored: frozenset[str]
) -> tuple[Finding, ...]:
    return checks.run_checks(dataclasses.replace(context, is_managed=_is_managed(context)), selected, ignored)


def _is_managed(context: PreflightContext) -> bool:
    """A control plane or an etcd machine that has lost its journal still has its copy of the settings."""
    host = context.host
    if batch_reads.fetch_and_read(host, lambda: foreign_cluster.was_set_up(host)):
        return True
    if context.node.role == "etcd":
        return host.stat(etcd_machine.DESCRIPTION) is not None
    return context.facts.joined and host.stat(cluster_description.PATH) is not None


def find_missing_packages(context: PreflightContext, ignored: frozenset[str]) -> InstallPackages | None:
    """Return the step that installs missing packages, for runs that skip the other checks."""
    return packages.plan_installation(
        context, checks.run_checks(context, checks.PACKAGE_CHECKS), ignored
    ).step


def require_ready(context: PreflightContext, options: RunOptions, emit: Emit) -> Step | None:
    """Run all checks on this machine, and raise PreflightFailed on errors; a dry run only reports them.

    If the user wants it, missing packages are installed on a new machine unless it has other errors. It is
    then checked again, because some checks need those tools. In a dry run, and on a machine that has passed
    preflight before, the step is returned instead, and the plan must begin with it.
    """
    ignored, dry = options.ignore_preflight, options.dry_run
    if "preflight" in options.skip:
        return find_missing_packages(context, ignored) if options.install_packages else None
    findings = run_checks(context, ignored)
    installation = packages.plan_installation(context, findings, ignored)
    may_install = options.install_packages or installation.is_accepted(options.offer_packages)
    if not may_install or installation.step is None:
        raise_for_findings(findings, emit, dry=dry)
        return None
    if dry or installation.is_blocked or _is_managed(context):
        raise_for_findings(installation.remaining, emit, dry=dry)
        return installation.step
    _install_here(installation.step, emit)
    context = dataclasses.replace(context, facts=context.host.facts())
    raise_for_findings(run_checks(context, ignored), emit, installed=True)
    return None


def _install_here(step: Step, emit: Emit) -> None:
    emit(Notice("info", "installing missing packages; `kubeboot reset` leaves them installed"))
    with interruptible(emit) as stop:
        packages.lock_and_install(step, LocalHost(step.on), emit, stop)


def lacks_ip(facts: Facts) -> bool:
    """Return whether the machine's addresses are unknown because the `ip` command is missing."""
    return not facts.nics and not facts.default_source and "ip" not in facts.commands


def without_address(spec: ClusterSpec, role: Role, facts: Facts, host: HostView) -> PreflightContext:
    return PreflightContext(
        spec, NodeSettings(spec.node.name or facts.hostname.lower(), "", role), facts, host
    )


def check_without_ip(
    spec: ClusterSpec,
    role: Role,
    facts: Facts,
    host: HostView,
    ignored: frozenset[str],
    emit: Emit,
    *,
    may_install: bool = False,
    offer: PackageOffer | None = None,
    emit_errors: bool = False,
) -> Step:
    """Run the checks that need no address, and return the step that installs `ip` and other packages.

    Raise PreflightFailed if that step may not or cannot run: even a dry run needs `ip` to build a plan.
    """
    context = without_address(spec, role, facts, host)
    findings = run_selected(context, checks.CHECKS_WITHOUT_ADDRESS, ignored)
    installation = packages.plan_installation(context, findings, ignored - {_NO_IP, _NO_IP.lower()})
    may_install = may_install or installation.is_accepted(offer)
    if may_install and installation.step is not None and not installation.is_blocked:
        return installation.step
    raise_for_findings(installation.remaining if may_install else findings, emit, emit_errors=emit_errors)
    raise errors.PreflightFailed(
        "`ip` is not on the PATH, so this machine's addresses are unknown; nothing was changed",
        hint=Requirement("ip").hint(facts),
    )


def require_ip(
    spec: ClusterSpec, role: Role, facts: Facts, host: HostView, options: RunOptions, emit: Emit
) -> Facts:
    """Return this machine's facts with its addresses, installing `ip` first if necessary."""
    if not lacks_ip(facts):
        return facts
    may_install = options.install_packages and not options.dry_run
    ignored, offer = options.ignore_preflight, options.offer_packages
    step = check_without_ip(spec, role, facts, host, ignored, emit, may_install=may_install, offer=offer)
    _install_here(step, emit)
    return host.facts()


def check_running_machine(
    spec: ClusterSpec,
    node: NodeSettings,
    facts: Facts,
    host: HostView,
    cluster: ClusterToJoin | None = None,
    clock_offset: float = 0.0,
    *,
    has_settings: bool = True,
) -> tuple[Finding, ...]:
    """Run the checks that also apply to a machine in a cluster, such as swap, disks and clock.

    A remote machine has neither this computer's environment nor its clock, but is `clock_offset` ahead.
    Without `has_settings`, `spec` has defaults instead of the cluster's settings.
    """
    if cluster is not None and cluster.clock_skew is not None:
        cluster = dataclasses.replace(cluster, clock_skew=cluster.clock_skew + clock_offset)
    environ = {} if isinstance(host, BatchedView) else os.environ
    context = PreflightContext(spec, node, facts, host, True, environ, cluster, is_diagnosis=True)
    return checks.run_checks(context, checks.CHECKS if has_settings else checks.CHECKS_WITHOUT_SETTINGS)


def request_join_context(api: ApiView) -> None:
    """Start the reads of `load_join_context` together, if the command is read-only."""
    addons = (functools.partial(addon_records.read, api, name) for name in addon_addresses.ADDONS)
    read_only.ahead(lambda: kube_cluster.read_nodes(api), *addons)


def load_join_context(api: kube_cluster.ApiWithClock, cluster: ClusterFacts) -> ClusterToJoin:
    """Read the cluster's Nodes, API servers and clock, for the preflight checks of a joining machine."""
    nodes, clock_skew = if_permitted(lambda: kube_cluster.read_nodes(api)), kube_cluster.clock_skew(api)
    peers = () if isinstance(nodes, Unknown) else nodes  # A token or a kubelet may lack the permission.
    addons = addon_records.readable_options(api, addon_addresses.ADDONS)
    return ClusterToJoin(peers, cluster.control_planes, cluster.version, clock_skew, addons)


def raise_for_findings(
    found: Iterable[Finding],
    emit: Emit,
    *,
    dry: bool = False,
    emit_errors: bool = False,
    installed: bool = False,
) -> None:
    """Emit warnings, and raise PreflightFailed on errors. A `dry` run warns of errors, and continues.

    `emit_errors`: also emit errors, because they do not fit into a machine's result line.
    `installed`: see `checks.raise_for_errors`.
    """
    all_findings = tuple(found)
    for finding in all_findings:
        if dry or emit_errors or finding.level == "warning":
            level = "warning" if dry else finding.level
            kind = PredictedRefusal if level != finding.level else Notice
            emit(kind(level, f"{finding.name}: {finding.message}; {finding.hint}", finding.host))
    if not dry:
        checks.raise_for_errors(all_findings, installed=installed)
