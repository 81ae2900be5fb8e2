"""`kubeboot doctor` on a dedicated load balancer. Its credentials can only read the API's endpoints."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable

from kubeboot.base import errors, read_only, unknown
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.cluster.setup import preflight
from kubeboot.components.load_balancer import haproxy, haproxy_machine
from kubeboot.components.node import pool_steps
from kubeboot.config import pools, stored_pools
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, LoadBalancer
from kubeboot.engine.plan import Plan
from kubeboot.host.api import HostView
from kubeboot.kube.clients import client, kubeconfig
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.clients.client import Client
from kubeboot.kube.objects import cluster
from kubeboot.operations.doctor import cluster_checks, drift, mixed_clusters, network, probes
from kubeboot.operations.doctor.context import RERUN_COMMANDS
from kubeboot.pki import addresses
from kubeboot.pki import kubeconfig as pki_kubeconfig
from kubeboot.plans import node_settings
from kubeboot.preflight.model import ClusterToJoin, Finding

_RERUN = RERUN_COMMANDS["join-lb"]


def is_load_balancer(host: HostView) -> bool:
    """Return whether this machine joined with `--role lb`."""
    return host.stat(haproxy_machine.KUBECONFIG) is not None


def examine(host: HostView, clock_offset: float = 0.0) -> tuple[Finding, ...]:
    """Run all checks."""
    data = host.read(haproxy_machine.KUBECONFIG) or b""
    with kubeconfig.errors_with_path(haproxy_machine.KUBECONFIG):
        api = client.from_kubeconfig(data, host.dial, read=host.read)
    _, port = addresses.split(pki_kubeconfig.decode(data).server.removeprefix("https://"), 8443)
    spec = ClusterSpec(load_balancer=LoadBalancer(mode="machines", port=port))
    read_only.ahead(lambda: probes.ready_servers(host))
    findings = (finding for check in CHECKS for finding in check(host, spec, api))
    return (*_preflight(host, spec, api, clock_offset), *findings)


def _preflight(host: HostView, spec: ClusterSpec, api: Client, clock_offset: float) -> Iterable[Finding]:
    facts, servers = host.facts(), haproxy.read_api_servers(host)
    address = host.route_source(servers[0][0]) if servers else None
    node = node_settings.derive(spec, facts, "load_balancer", address)
    skew = unknown.attempt(lambda: cluster.clock_skew(api))  # `_current` reports a silent API.
    surroundings = ClusterToJoin((), servers, "", None if isinstance(skew, unknown.Unknown) else skew)
    return preflight.check_running_machine(
        spec, node, facts, host, surroundings, clock_offset, has_settings=False
    )


def _units(host: HostView, spec: ClusterSpec, api: Client) -> Iterable[Finding]:
    return cluster_checks.inactive_units(host, (*cluster_checks.UNITS, haproxy.TIMER))


def _haproxy(host: HostView, spec: ClusterSpec, api: Client) -> Iterable[Finding]:
    return (*network.haproxy(host, "127.0.0.1", haproxy.health_port(spec)), *mixed_clusters.check(host))


def _token(host: HostView, spec: ClusterSpec, api: Client) -> Iterable[Finding]:
    expires = haproxy_machine.token_expiry(host.read(haproxy_machine.TOKEN) or b"")
    if expires is None or expires <= time.time():
        yield Finding(
            "BalancerToken",
            f"{haproxy_machine.TOKEN} {'has expired' if expires else 'holds no token'}: haproxy keeps "
            "its current list of API servers, but cannot discover new ones",
            _RERUN,
        )


def _current(host: HostView, spec: ClusterSpec, api: Client) -> Iterable[Finding]:
    """Check that haproxy has all API servers as backends. Its updater adds a new one within 30 seconds."""
    try:
        servers = cluster.control_planes(api)
    except errors.KubebootError as error:
        yield Finding("Endpoints", f"the API server endpoints cannot be read: {error.message}", _RERUN)
        return
    for address, port in sorted(set(servers) - set(haproxy.read_api_servers(host))):
        server = addresses.join(address, port)
        hint = f"journalctl -u {haproxy.SERVICE}; systemctl start {haproxy.SERVICE}"
        yield Finding(
            f"Backend-{server}", f"the API server at {server} is not a backend of haproxy", hint, "warning"
        )


def _files(host: HostView, spec: ClusterSpec, api: Client) -> Iterable[Finding]:
    """The machine cannot read the cluster's pools, so it is compared with its own record of them."""
    yield from drift.by_journal(host, _RERUN)
    if text := host.facts().pool_record:
        record = stored_pools.parse_record(text)
        own = pools.resolve(ClusterSpec(pools=dict(record.pools)).placed(record.placement), "load_balancer")
        node = NodeSettings(host.name, "", "load_balancer", pools=own, cpus=host.facts().cpus)
        plan = Plan("join", node.name, pool_steps.steps(node), {node.name: node.role})
        yield from drift.by_plan(lambda: (plan, ClusterAccess()), node.name, host, NoApi(), _RERUN)


CHECKS: tuple[Callable[[HostView, ClusterSpec, Client], Iterable[Finding]], ...] = (
    _units, _haproxy, _token, _current, _files,
)  # fmt: skip
