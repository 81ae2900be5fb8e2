"""Tests the addresses that kubeboot hands to the user in kubeconfigs and join commands.

kubeboot itself uses each control plane's own API server, so a successful run proves nothing about them. A
failure is only a warning, because a load balancer or a DNS record may be set up later.
"""

from __future__ import annotations

import contextlib
import dataclasses
import socket
from collections.abc import Callable
from urllib.parse import urlsplit

from kubeboot.base import timeouts, unknown, waiting
from kubeboot.base.paths import ADMIN_CONF
from kubeboot.base.quoting import arg
from kubeboot.cluster.setup import existing_settings
from kubeboot.components.cluster import identity
from kubeboot.config import endpoint
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap import bootstrap_tokens, rbac
from kubeboot.kube.clients import client, http
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects import cluster, configmaps
from kubeboot.pki import addresses, kubeconfig
from kubeboot.pki.kubeconfig import Kubeconfig
from kubeboot.steps import connections

_DIAL_TIMEOUT = 3.5
_PATIENCE, _INTERVAL = 3.0, 0.25
"""Seconds. A load balancer needs a few health checks to notice an API server that has just started."""
_CLUSTER_INFO = f"/api/v1/namespaces/{rbac.KUBE_PUBLIC}/configmaps/{configmaps.CLUSTER_INFO}"
_LISTEN_TIMEOUT = 2.0


def check(api: ApiView, host: HostView, spec: ClusterSpec, emit: Emit, *, waits: bool) -> str:
    """Test the published endpoint from a machine of the cluster. Warn of a problem, and return it.

    `waits`: this run may have started what is behind the endpoint, so the first attempts may fail.
    """
    published = unknown.attempt(lambda: bootstrap_tokens.read_published(api))
    if isinstance(published, unknown.Unknown):
        emit(Notice("warning", f"the control plane endpoint could not be tested: {published.why}"))
        return published.why
    attempt, limit = _attempt(published, host), _PATIENCE if waits else 0.0
    failure = waiting.poll(lambda: waiting.unless(attempt()), "the endpoint", limit, interval=_INTERVAL)
    if failure is None:
        return ""
    text = f"the control plane endpoint does not work from {host.name}: {failure.state}"
    emit(Notice("warning", f"{text}; {_advice(published.server, host, spec)}"))
    return failure.state


def _attempt(published: Kubeconfig, host: HostView) -> Callable[[], str | None]:
    """Use the machine's admin.conf if possible. Only the cluster ID reveals a copy with the same CA."""
    try:
        admin = dataclasses.replace(kubeconfig.decode(host.read(ADMIN_CONF) or b""), server=published.server)
    except ValueError:
        return lambda: _find_join_problem(published, host.dial)
    return lambda: find_problem(admin, identity.read(host), host.dial)


def _advice(server: str, host: HostView, spec: ClusterSpec) -> str:
    url, own = urlsplit(server), urlsplit(existing_settings.local_api_server(host) or "").hostname
    name = url.hostname or ""
    lookup = "" if addresses.is_ip(name) else f"check the name with `getent hosts {arg(name)}`; "
    port = endpoint.default_port(spec)
    if endpoint.runs_haproxy(spec, "load_balancer"):
        return (
            f"{lookup}{url.netloc} must lead to port {port} of a machine that has joined as a load balancer"
        )
    direct = addresses.join(own or name, port)
    if direct == url.netloc:
        return f"`sudo kubeboot doctor` on {host.name} shows the cause"
    return (
        f"{lookup}make {url.netloc} lead to port {port} of the control planes, or change "
        f"controlPlaneEndpoint, for example with `sudo kubeboot init --control-plane-endpoint {arg(direct)}`"
    )


def check_join_command(api: ApiView, host: HostView | None, warn: Callable[[str], None]) -> None:
    """Warn unless the address of the join command works from `host`, or else from this machine."""
    dial = host.dial if host else http.dial_directly
    if problem := _find_join_problem(bootstrap_tokens.read_published(api), dial):
        warn(
            f"the address in this command does not work from {host.name if host else 'this machine'}: "
            f"{problem}; if the new machine cannot reach it either, repair or change controlPlaneEndpoint"
        )


def check_kubeconfig(text: str, warn: Callable[[str], None]) -> None:
    """Warn unless an administrator's kubeconfig works from this computer."""
    if problem := find_problem(kubeconfig.decode(text), ""):
        warn(
            f"this kubeconfig does not work from this machine: {problem}; --server URL selects another "
            "address, which must be a control plane's or be listed in apiServer.certSANs"
        )


def _find_join_problem(published: Kubeconfig, dial: http.Dialler) -> str | None:
    """Send the anonymous request with which `join` begins."""
    server = http.Endpoint(published.server, published.authority)
    return _ask_twice(lambda: client.readiness_problem(server, dial, _CLUSTER_INFO))


def find_problem(config: Kubeconfig, cluster_id: str, dial: http.Dialler = http.dial_directly) -> str | None:
    """Return why this kubeconfig cannot read from the cluster, or None if it can."""

    def ask() -> str | None:
        found = unknown.attempt(lambda: read_cluster_id(config, dial))
        if isinstance(found, unknown.Unknown):
            return found.why
        is_other = cluster_id and found not in ("", cluster_id)
        return f"{config.server} belongs to another cluster" if is_other else None

    return _ask_twice(ask)


def _ask_twice(problem: Callable[[], str | None]) -> str | None:
    """Confirm a problem without a pause. It is normal behind NAT, or before a load balancer exists."""
    with waiting.probing():
        return problem() and problem()


def read_cluster_id(config: Kubeconfig, dial: http.Dialler = http.dial_directly) -> str:
    """Return the ID of the cluster at this server, which may have none. The request needs credentials."""

    def dial_briefly(host: str, port: int, timeout: float) -> socket.socket:
        return dial(host, port, min(timeout, timeouts.extended(_DIAL_TIMEOUT)))

    with contextlib.closing(client.from_kubeconfig(kubeconfig.encode(config), dial_briefly)) as api:
        return cluster.read_identity(api)


def is_listening(host: HostView, address: str, port: int) -> bool:
    """Return whether the machine can open a connection to this port. A timeout is confirmed first."""
    try:
        connections.require_open(host, address, port, timeouts.extended(_LISTEN_TIMEOUT))
    except OSError:
        return False
    return True
