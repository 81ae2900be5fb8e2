"""Asks etcd's members for their leader, so that a removal need not wait for a cluster without a quorum."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base import errors, outages, retries, unknown, waiting
from kubeboot.base.unknown import Unknown
from kubeboot.cluster.machine import cluster_access
from kubeboot.components.etcd.stored_members import read_stored_members
from kubeboot.host.api import HostView
from kubeboot.kube.clients import http
from kubeboot.kube.etcd import etcd_client
from kubeboot.kube.etcd.etcd_api import EtcdUnavailable, knows_leader

REPAIR = (
    "start the other members again; if they are lost, run `sudo kubeboot etcd recover` on one that remains, "
    "then run this command again"
)


class NoLeader(EtcdUnavailable):
    """Members respond, but none of them knows a leader."""


def other_voters(host: HostView) -> tuple[str, ...]:
    """Return the addresses of the other voters in this machine's etcd data."""
    stored = read_stored_members(host)
    return tuple(sorted(stored.others)) if stored else ()


def find_problem(
    credentials: Mapping[str, bytes], hosts: Iterable[str], dialler: http.Dialler = http.dial_directly
) -> errors.KubebootError | None:
    """Return why no member on these hosts has known a leader for the short retry period, or else None.

    Only NoLeader is evidence of a lost quorum. Any other error is silence. The first host is asked first.
    """
    if not (addresses := tuple(dict.fromkeys(hosts))):
        return None
    etcd = cluster_access.connect_etcd(credentials, addresses, dialler=dialler)
    urls = etcd_client.client_urls(addresses)

    def has_leader(url: str) -> bool | Unknown:
        with waiting.probing():
            return unknown.attempt(lambda: knows_leader(etcd.status(url)))

    def require_leader() -> None:
        if (first := has_leader(urls[0])) is True:
            return
        with ThreadPoolExecutor(len(urls), thread_name_prefix="etcd") as pool:
            answers = dict(zip(urls, (first, *pool.map(has_leader, urls[1:])), strict=True))
        if not any(answer is True for answer in answers.values()):
            raise _problem(answers)

    route = outages.Route(outages.Service.ETCD, (urls, dialler))
    result = unknown.attempt(lambda: retries.call(require_leader, route, is_optional=True))
    return result.error if isinstance(result, Unknown) else None


def _problem(answers: Mapping[str, bool | Unknown]) -> EtcdUnavailable:
    if leaderless := [url for url, answer in answers.items() if answer is False]:
        return NoLeader(f"no leader is known at {', '.join(leaderless)}")
    return etcd_client.silence([each.error for each in answers.values() if isinstance(each, Unknown)])
