"""Identifies the dedicated load balancer that `reset` or `node remove` takes out of its cluster."""

from __future__ import annotations

from kubeboot.base import errors
from kubeboot.base.unknown import Unknown
from kubeboot.cluster.machine import cluster_access, endpoint_check
from kubeboot.components.load_balancer import haproxy, haproxy_machine
from kubeboot.components.node.server_clients import IN_USE
from kubeboot.config import endpoint
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.host.api import HostView
from kubeboot.host.model import machine_addresses
from kubeboot.kube.clients import http
from kubeboot.kube.clients.api import Api, ApiView, if_permitted
from kubeboot.kube.objects import member_names
from kubeboot.kube.records import load_balancers
from kubeboot.kube.records.load_balancers import Entry
from kubeboot.migrations.load_balancers import unregistered
from kubeboot.pki import addresses


def find_own(host: HostView, dialler: http.Dialler) -> tuple[Entry, Api] | None:
    """Return this machine's entry, and an API server that lets it change that. Its haproxy may be down."""
    facts, servers = host.facts(), (None, *(addresses.url(*each) for each in haproxy.read_api_servers(host)))
    api = cluster_access.first_usable(
        cluster_access.lazy_api(host, (haproxy_machine.KUBECONFIG,), url, dialler=dialler) for url in servers
    )
    if isinstance(api, Unknown):
        return None
    entries = if_permitted(lambda: load_balancers.read(api))
    if isinstance(entries, Unknown):
        return None
    own = (each for each in entries if each.machine_id == facts.machine_id)
    return next(((each, api) for each in own if each.address in machine_addresses(facts)), None)


def find_meant(text: str, api: ApiView, spec: ClusterSpec) -> tuple[Entry, ...]:
    """Return the load balancers that the text can mean. Only without any, return one that was removed."""
    kind, name = member_names.split(text)
    if kind not in ("", member_names.LOAD_BALANCER) or not endpoint.runs_haproxy(spec, "load_balancer"):
        return ()
    entries = load_balancers.read(api)
    named = [each for each in entries if name == each.address or (not kind and name == each.name)]
    members = [each for each in named if not each.is_removed]
    is_endpoint = name == _endpoint_host(spec) and all(name != each.address for each in members)
    removed = [each for each in named if each.is_removed and each.machine_id]
    if is_endpoint and not removed and (presumed := unregistered(name, spec)):
        members.append(presumed)
    return tuple(members or removed[:1])


def check_removal(entry: Entry, spec: ClusterSpec, host: HostView, emit: Emit, *, force: bool) -> None:
    """Refuse to forget a load balancer that still runs, because it would keep its clients."""
    where = entry.address or entry.name
    if not (force or entry.is_removed) and endpoint_check.is_listening(host, where, spec.load_balancer.port):
        raise errors.KubebootError(
            f"the load balancer {entry.name} still accepts connections at {where}; nothing was changed",
            hint="if the machine at that address still serves this cluster, run `sudo kubeboot reset` on it; "
            "otherwise pass --force",
            reason=IN_USE,
        )
    if entry.machine_id and entry.address == _endpoint_host(spec):
        message = (
            f"the cluster's endpoint is still {entry.address}; give that address to another load balancer, "
            "or set controlPlaneEndpoint to the address of one and run `kubeboot up`"
        )
        emit(Notice("warning", message))


def _endpoint_host(spec: ClusterSpec) -> str:
    return addresses.host_of(spec.control_plane_endpoint or "")
