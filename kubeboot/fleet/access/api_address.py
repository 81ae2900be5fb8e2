"""Finds the address at which the workstation reaches a cluster's API. Behind NAT, it is not the endpoint."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

from kubeboot.cluster.machine import endpoint_check
from kubeboot.cluster.setup import existing_settings
from kubeboot.config.spec import LoadBalancer
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.host.ssh.host import SshHost
from kubeboot.pki import addresses, profiles
from kubeboot.pki.kubeconfig import Kubeconfig


@dataclasses.dataclass(frozen=True)
class AdminAccess:
    """The administrator's kubeconfig for this computer."""

    config: Kubeconfig
    cluster_id: str
    endpoint: str = ""
    """The server in the control plane's own kubeconfig."""
    problems: tuple[str, ...] = ()
    """The failure of each address, if none of them works."""
    outage: str = ""
    """Why no API server is ready even on its own machine. The addresses are then not to blame."""


def choose(
    stored: Kubeconfig,
    cluster_id: str,
    planes: Sequence[ConnectedMachine],
    server: str | None,
    warn: Callable[[str], None],
) -> AdminAccess:
    """Use `server`, or else the first address that works: the stored one, or a control plane's SSH host."""
    preferred = dataclasses.replace(stored, server=server or stored.server)
    if (problem := endpoint_check.find_problem(preferred, cluster_id)) is None:
        return AdminAccess(preferred, cluster_id, stored.server)
    urls = [server] if server else [url for url in _ssh_urls(stored, planes) if url != stored.server]
    # Every API server's certificate has this name, but not necessarily a public address.
    others = [
        dataclasses.replace(stored, server=url, tls_server_name=profiles.SERVER_NAME)
        for url in dict.fromkeys(urls)
    ]
    with ThreadPoolExecutor(len(others) or 1) as pool:
        problems = list(pool.map(lambda config: endpoint_check.find_problem(config, cluster_id), others))
    if None not in problems:
        failures = tuple(dict.fromkeys(filter(None, (problem, *problems))))
        return AdminAccess(others[0] if server else stored, cluster_id, stored.server, failures)
    chosen = others[problems.index(None)]
    if not server:
        used = f"{chosen.server}, which is a single machine" if len(planes) > 1 else chosen.server
        warn(f"{stored.server} does not work from this computer, so the kubeconfig uses {used}")
    return AdminAccess(chosen, cluster_id, stored.server)


def _ssh_urls(stored: Kubeconfig, planes: Sequence[ConnectedMachine]) -> Iterator[str]:
    """Yield each SSH host with every port that may lead to the API, since a firewall may allow only one."""
    for machine in planes:
        urls = filter(None, (stored.server, existing_settings.local_api_server(machine.host)))
        for port in (*(urlsplit(url).port or 443 for url in urls), LoadBalancer().port):
            yield addresses.url(ssh_host(machine), port)


def ssh_host(machine: ConnectedMachine) -> str:
    """Return the name or address that SSH connects to, with an alias from ssh_config resolved."""
    if isinstance(machine.host, SshHost):
        return machine.host.connection.login.settings().host
    return machine.entry.access.host or machine.name
