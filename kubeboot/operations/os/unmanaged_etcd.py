"""An etcd that kubeboot does not manage. Its members may run on any machine that a run reboots."""

from __future__ import annotations

import urllib.parse
from collections.abc import Iterator, Sequence

from kubeboot.base import waiting
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.runs import health
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import require_cluster
from kubeboot.host.model import machine_addresses
from kubeboot.kube.etcd import etcd_client
from kubeboot.pki import sealed
from kubeboot.preflight import external_etcd
from kubeboot.preflight.checks import with_level
from kubeboot.preflight.model import Finding


def _endpoints(run: FleetRun) -> tuple[str, ...]:
    return () if run.etcd else external_etcd.servers(require_cluster(run).facts.spec)


def has_member(run: FleetRun, machine: ConnectedMachine) -> bool:
    """Return whether the machine may run a member. Its endpoint may have a DNS name or a proxy's address."""
    hosts = {urllib.parse.urlsplit(url).hostname for url in _endpoints(run)}
    return bool(hosts) and (
        not hosts.isdisjoint((machine.name, *machine_addresses(machine.facts)))
        or any(listener.process == "etcd" for listener in machine.host.listeners())
    )


def find_unhealthy(run: FleetRun) -> Iterator[Finding]:
    """Probe every endpoint from a control plane, with the API server's client certificate."""
    cluster = require_cluster(run)
    files = (cluster.shared_files.get(name, b"") for name in sealed.EXTERNAL_ETCD_FILES)
    credentials = etcd_client.ClientCredentials(*files)
    for url in _endpoints(run):
        if problem := etcd_client.probe_member(credentials, url, cluster.lead.host.dial).problem:
            hint = "repair this member first, because a reboot could otherwise break etcd's quorum"
            yield with_level(Finding("EtcdUnhealthy", f"etcd at {url}: {problem}", hint), run.factory.ignored)


def find_outages(run: FleetRun, members: Sequence[str]) -> Iterator[Finding]:
    """Warn if the endpoints are too few to show that etcd tolerates the reboot of these machines."""
    if members and len(_endpoints(run)) < 3:
        yield Finding(
            "ApiOutage",
            f"the API may be unavailable during the reboot of {', '.join(members)}: etcd runs there, and its"
            " quorum cannot be checked with fewer than three endpoints",
            "run at least three members, and list all of them in etcd.external.endpoints",
            "warning",
        )


def wait_until_healthy(run: FleetRun) -> str | None:
    """Wait for all members. Return the problem if one stays unhealthy, unless the user ignores that."""

    def probe() -> waiting.NotYet | None:
        return waiting.unless(
            next((each.message for each in find_unhealthy(run) if each.level == "error"), None)
        )

    result = waiting.poll(probe, "a healthy etcd", health.HEALTH_TIMEOUT, interval=health.CHECK_INTERVAL)
    return result.state if isinstance(result, waiting.Expired) else None
