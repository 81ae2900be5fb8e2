"""Finds out whether the backup's cluster still runs, and what a restored copy would take from it."""

from __future__ import annotations

import dataclasses
import socket
from collections.abc import Collection, Iterable, Mapping
from urllib.parse import urlsplit

from kubeboot.base import errors, unknown, waiting
from kubeboot.cluster.machine import cluster_access
from kubeboot.components.kubelet import kubeconfig as kubelet_conf
from kubeboot.components.load_balancer import haproxy
from kubeboot.config import endpoint
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.host.api import HostView
from kubeboot.kube.clients import client
from kubeboot.kube.clients.api import ApiUnavailable
from kubeboot.kube.clients.http import Endpoint
from kubeboot.kube.objects import cluster
from kubeboot.operations.backup.contents import Backup
from kubeboot.operations.backup.current import ReadValues
from kubeboot.pki import addresses, kubeconfig, profiles
from kubeboot.preflight import external_etcd
from kubeboot.steps import connections

_DIAL_TIMEOUT = 4.0
"""An unused address in the local network is reported after three seconds."""
_LEASE_SECONDS = 20.0
"""An API server renews its lease in etcd every 10 s, and the lease expires after 15 s."""


@dataclasses.dataclass(frozen=True)
class Original:
    """The running cluster. `servers` is empty if none was found, and `shared` is what both would use."""

    servers: tuple[str, ...] = ()
    shared: tuple[str, ...] = ()

    def require_separate(self) -> None:
        """Raise Occupied if a copy would harm the running cluster. No option overrides this."""
        if self.shared:
            raise errors.Occupied(
                f"the running cluster uses {' and '.join(self.shared)}, which a copy must not take; "
                "nothing was changed",
                hint="give the copy its own machines in the inventory and its own endpoint with --config, "
                "or test the backup with --drill",
                reason="KB_OTHER_CLUSTER",
            )


@dataclasses.dataclass(frozen=True)
class Search:
    """A search for API servers other than those at the `own` addresses, which run if `is_resumed`."""

    backup: Backup
    own: Collection[str]
    is_resumed: bool

    def find(
        self,
        first: ConnectedMachine,
        spec: ClusterSpec,
        survivors: Iterable[ConnectedMachine],
        etcd_clients: Collection[str] | None,
    ) -> Original:
        """Probe the former control planes, the endpoints, and the servers that each survivor uses.

        `spec` has the copy's settings. `etcd_clients` is None unless the copy uses the original's etcd.
        """
        stored = self.backup.spec
        names = {
            at: node.name for node in self.backup.nodes if node.control_plane for at in node.addresses[:1]
        }
        planes = {
            addresses.url(at, stored.api_server.bind_port): f"{names[at]} ({at})" if at in names else at
            for at in self.backup.servers
        }
        former, wanted = (
            f"https://{endpoint.control_plane_endpoint(each, next(iter(self.own)))}"
            for each in (stored, spec)
        )
        ready = self._find_ready(first.host, self.backup.shared_files["ca.crt"], (*planes, former, wanted))
        used = connect.map_all({m.name: m.host for m in survivors}, self._find_used)
        urls = dict.fromkeys((*ready, *(url for each in used.values() for url in each)))
        servers = (*(planes.get(url, url) for url in urls), *(etcd_clients or ()))
        virtual_ip = endpoint.virtual_ip(spec)
        shared = {
            ", ".join(name for name in used if used[name]): any(used.values()),
            "the external etcd": etcd_clients is not None,
            f"the virtual IP {virtual_ip}": virtual_ip and virtual_ip == endpoint.virtual_ip(stored),
            f"the endpoint {wanted}": wanted in ready,
        }
        return Original(servers, tuple(what for what, is_shared in shared.items() if servers and is_shared))

    def _find_used(self, host: HostView) -> tuple[str, ...]:
        """Probe with the survivor's own CA file, because the CA may have been rotated."""
        return self._find_ready(host, host.read(haproxy.CA) or b"", _servers_of(host))

    def _find_ready(self, host: HostView, authority: bytes, urls: Iterable[str]) -> tuple[str, ...]:
        def dial(address: str, port: int, timeout: float) -> socket.socket:
            return host.dial(address, port, min(timeout, _DIAL_TIMEOUT))

        def is_absent(url: str) -> bool:
            error = connections.dial_error(host, *addresses.split(urlsplit(url).netloc, 443), _DIAL_TIMEOUT)
            return error is not None and not isinstance(error, TimeoutError)

        def is_ready(url: str) -> bool:
            server = Endpoint(url, authority, tls_server_name=profiles.SERVER_NAME)
            with waiting.probing():
                problem = client.readiness_problem(server, dial)
            if problem and not is_absent(url):  # A refusal is expected; any other failure must be confirmed.
                problem = client.readiness_problem(server, dial)
            return problem is None and not self._is_restored(host, url)

        others = {url: url for url in urls if urlsplit(url).hostname not in self.own}
        return tuple(url for url, ready in connect.map_all(others, is_ready).items() if ready)

    def _is_restored(self, host: HostView, url: str) -> bool:
        """Return whether a virtual IP or a load balancer leads to the API servers of an earlier run."""
        if not self.is_resumed:
            return False
        api = cluster_access.connect_with_ca_key(self.backup.shared_files, url, dialler=host.dial)
        servers = unknown.attempt(lambda: cluster.control_planes(api), ApiUnavailable)
        if not isinstance(servers, unknown.Unknown):
            return any(address in self.own for address, _ in servers)
        if servers.error.is_temporary:
            raise servers.error
        return False  # It has another CA.

    def find_etcd_clients(self, read: ReadValues) -> tuple[str, ...]:
        """Return the other API servers that renew their leases in etcd, even if they cannot be reached."""
        prefix = f"{external_etcd.prefix(self.backup.spec)}masterleases/"

        def leases() -> Mapping[str, bytes]:
            by_address = {key.removeprefix(prefix): value for key, value in read(prefix).items()}
            return {address: value for address, value in by_address.items() if address not in self.own}

        def renewed() -> tuple[str, ...] | waiting.NotYet:
            now = leases()
            if now and now.items() <= before.items():
                return waiting.NotYet(f"{', '.join(now)} still have one")
            return tuple(address for address in now if now[address] != before.get(address))

        before = leases()
        found = waiting.poll(
            renewed, "the leases of former API servers to expire", _LEASE_SECONDS, interval=1.0
        )
        if isinstance(found, waiting.Expired) and found.error:
            raise found.error
        return () if isinstance(found, waiting.Expired) else found


def _servers_of(host: HostView) -> tuple[str, ...]:
    """Return the servers of the machine's haproxy, or else that of its kubelet."""
    if servers := haproxy.read_api_servers(host):
        return tuple(addresses.url(*server) for server in servers)
    config = kubeconfig.decode_or_none(host.read(kubelet_conf.PATH))
    return (config.server,) if config else ()
