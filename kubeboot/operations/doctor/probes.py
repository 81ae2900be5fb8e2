"""Probes that start on the examined machine. All checks run at once, so one failure proves nothing."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from kubeboot.base import read_only, retries, waiting
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.load_balancer import haproxy
from kubeboot.host.api import HostView
from kubeboot.kube.clients import client
from kubeboot.kube.clients.http import Endpoint
from kubeboot.pki import addresses, profiles
from kubeboot.steps import connections

T = TypeVar("T")

_CONNECT = 2.0
_CONFIRMATION = 2.0
"""Seconds after a failure. A probe that hangs is repeated once."""


def confirmed(probe: Callable[[], T]) -> T:
    """Return the result of a probe, which is repeated briefly while it finds a problem."""
    results = [probe()]

    def repeat() -> waiting.NotYet | None:
        results.append(probe())
        return waiting.NotYet("it has failed") if results[-1] else None

    if results[0]:
        limit = waiting.Deadline(_CONFIRMATION, clock=retries.CLOCK)
        waiting.poll(repeat, "a probe", limit, interval=1.0, report=waiting.silently)
    return results[-1]


def connection_error(host: HostView, address: str, port: int) -> OSError | None:
    """Return why the machine cannot connect to this port, or None if it can."""
    return confirmed(lambda: connections.dial_error(host, address, port, _CONNECT))


def readiness_problem(host: HostView, server: str) -> str | None:
    """Return why an API server fails haproxy's health check request. All checks share the result."""
    authority = host.read(f"{PKI_DIR}/ca.crt") or b""
    endpoint = Endpoint(server, authority, tls_server_name=profiles.SERVER_NAME)
    return read_only.once(
        (endpoint, host.dial, "ready"), lambda: client.readiness_problem(endpoint, host.dial)
    )


def former_servers(host: HostView) -> set[str]:
    """Return the API servers that the cluster no longer lists. haproxy keeps them for an hour."""
    lines = (host.read(haproxy.UNNAMED_SERVERS) or b"").decode(errors="replace").splitlines()
    return {line.split()[0] for line in lines if line}


def ready_servers(host: HostView) -> list[str]:
    """Return the address and port of haproxy's ready servers. The check of haproxy reports the others."""
    servers, former = [addresses.join(*each) for each in haproxy.read_api_servers(host)], former_servers(host)

    def is_ready(server: str) -> bool:
        with waiting.probing() if server in former else contextlib.nullcontext():
            return readiness_problem(host, f"https://{server}") is None

    with ThreadPoolExecutor(8, thread_name_prefix="api") as pool:
        return [server for server, ready in zip(servers, pool.map(is_ready, servers), strict=True) if ready]
