"""Brings back the API server of this control plane, before `init` reads its cluster and updates it."""

from __future__ import annotations

from kubeboot.actions.machine import artifact_source, damage
from kubeboot.actions.machine.run_plan import dry_run, run_and_report
from kubeboot.actions.options import InitOptions
from kubeboot.actions.removal import own_cluster
from kubeboot.actions.setup import packages
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.engine.step import Step
from kubeboot.host.api import HostView
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.kube.clients import http
from kubeboot.kube.clients.api import Api, LazyApi
from kubeboot.pki import addresses
from kubeboot.plans import init, revival


def connect(host: HostView, spec: ClusterSpec, node: NodeSettings) -> Api:
    """Return a client for this machine's API server. The machine's kubeconfigs may have expired."""
    server = addresses.url(node.address, spec.api_server.bind_port)
    return LazyApi(lambda: own_cluster.connect_api(host, server, http.dial_directly))


def revive(
    options: InitOptions,
    stored: tuple[ClusterSpec, NodeSettings],
    node: NodeSettings,
    installation: Step | None,
    emit: Emit,
    *,
    has_moved: bool,
) -> int:
    """Return the number of changes. `options` and `node` have the requested settings."""
    host, target = LocalView(), LocalHost(node.name)
    source = artifact_source.select(options.spec, host.facts().arch, emit, dry=options.dry_run)
    whole, api = init.plan(*stored, source, ()).without(options.skip), connect(host, *stored)
    plan = revival.plan(whole, damage.read(whole, host, has_moved=has_moved), waits_for_api=True)
    plan = packages.with_installation(plan, installation)
    if options.dry_run:
        emit(Notice("warning", damage.NOT_COMPARED.format("init")))
        dry_run(plan, node.name, host, api, emit)
        return 0
    emit(Notice("info", "no API server of the cluster responds; starting this machine's first"))
    outcome = run_and_report(plan, target, api, emit)
    changed = outcome.changed
    if outcome.failures and not outcome.interrupted:
        whole = init.plan(options.spec, node, source, ()).without(options.skip)
        if found := damage.read_settings(whole, host):
            emit(Notice("info", damage.TRYING_SETTINGS))
            plan = revival.plan(whole, found, waits_for_api=True, rolls_back=True)
            outcome = run_and_report(plan, target, api, emit)
            changed += outcome.changed
    outcome.raise_for_failure()
    emit(Notice("info", damage.REVIVED))
    return changed
