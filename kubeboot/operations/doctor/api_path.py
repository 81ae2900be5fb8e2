"""Finds which part of the path to the API fails: the endpoint's name, the endpoint, or the credentials."""

from __future__ import annotations

import dataclasses
import functools
import socket
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

from kubeboot.base import read_only
from kubeboot.base.quoting import arg
from kubeboot.cluster.setup import existing_settings
from kubeboot.components.load_balancer import haproxy
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import Api, ApiUnavailable, ForwardingApi
from kubeboot.kube.clients.client import Client
from kubeboot.operations.doctor import probes
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.pki import addresses
from kubeboot.preflight.model import CONNECT_TIMEOUT, Finding
from kubeboot.steps import connections

_CHANGE_ENDPOINT = "if the endpoint is wrong: sudo kubeboot init --control-plane-endpoint HOST:PORT"


@dataclasses.dataclass(frozen=True)
class ApiPath:
    """The best client for the checks. The other fields are set if the kubeconfig's `endpoint` has failed."""

    api: Client
    endpoint: str = ""
    problem: str = ""
    ready_server: str = ""
    """The URL of a server that is ready nevertheless."""

    @property
    def is_down(self) -> bool:
        """Whether no server was ready for the whole retry period."""
        return bool(self.problem) and not self.ready_server


class DownApi(ForwardingApi):
    """Fails at once with a problem that is already known, so that no check waits for it again."""

    def __init__(self, problem: str) -> None:
        self._problem = problem

    def resolve(self) -> Api:
        raise ApiUnavailable(self._problem)


def find(host: HostView, api: Client, connect: Callable[[str], Client]) -> ApiPath:
    """Bypass a failed endpoint if possible, so that it does not hide the cluster's other faults.

    The servers behind the endpoint are asked at the same time, so that their retry periods overlap.
    """
    read_only.ahead(functools.partial(probes.ready_servers, host))
    problem = api.readiness_problem()
    if problem is None:
        return ApiPath(api)
    backends = (addresses.url(*server) for server in haproxy.read_api_servers(host))
    servers = dict.fromkeys(filter(None, (existing_settings.local_api_server(host), *backends, api.server)))
    with ThreadPoolExecutor(8) as pool:
        problems = pool.map(lambda server: probes.readiness_problem(host, server), servers)
        ready = next((server for server, problem in zip(servers, problems, strict=True) if not problem), "")
    if ready and api.readiness_problem() is None:  # The API has started in the meantime.
        return ApiPath(api)
    return ApiPath(connect(ready) if ready else api, api.server, problem, ready)


def findings(path: ApiPath, context: DoctorContext) -> Iterator[Finding]:
    """Report the parts of the path that fail."""
    name = urlsplit(path.endpoint).hostname or ""
    is_name = bool(name) and not addresses.is_ip(name)
    about = "" if is_name or name == addresses.loopback(name) else name
    change = f"; {_CHANGE_ENDPOINT}" if context.control_plane else ""
    if is_name and not _resolves(context.host, name, urlsplit(path.endpoint).port or 443):
        yield Finding(
            "APIEndpointName",
            f"this machine cannot resolve the name of the control plane endpoint: {path.problem}",
            f"add {name} to DNS or /etc/hosts, and check it with `getent hosts {arg(name)}`{change}",
        )
    elif path.ready_server and context.api_ready:
        # SSH does not say why a forwarded connection has failed.
        lookup = f"check the name with `getent hosts {arg(name)}`, and " if is_name else ""
        yield Finding(
            "APIEndpoint",
            f"the API server at {path.ready_server} is ready, but the endpoint is not: {path.problem}",
            f"{lookup}check that {path.endpoint} leads to the API servers and that its port is open{change}",
            about=about,
        )
    if context.api_ready:
        return
    if path.ready_server:
        message = f"the API is ready, but not with this machine's kubeconfig: {context.status.problem}"
        yield Finding("APICredentials", message, context.rerun_command)
    yield Finding(
        "API",
        f"cannot reach the Kubernetes API: {context.status.problem}",
        "run `sudo kubeboot doctor` on each control plane; if their API servers are ready, check the load "
        "balancer at that address, and the route to it",
        about=about,
    )


def _resolves(host: HostView, name: str, port: int) -> bool:
    return not isinstance(connections.dial_error(host, name, port, CONNECT_TIMEOUT), socket.gaierror)


def api_server(context: DoctorContext) -> Iterable[Finding]:
    """Check this machine's API server. The endpoint may lead to another one."""
    if not context.control_plane:
        return
    default = addresses.url(context.address, context.spec.api_server.bind_port)
    server = existing_settings.local_api_server(context.host) or default
    if problem := probes.readiness_problem(context.host, server):
        yield Finding(
            "APIServer",
            f"the API server on this machine is not ready: {problem}",
            "see /var/log/pods/kube-system_kube-apiserver-*; if it has no recent log: journalctl -u kubelet",
        )
