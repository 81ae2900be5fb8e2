"""How a control plane or an etcd machine leaves its cluster before it is reset."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterable, Iterator, Mapping

from kubeboot.base import errors, unknown
from kubeboot.base.paths import KUBERNETES_DIR
from kubeboot.base.quoting import arg
from kubeboot.base.unknown import Unknown
from kubeboot.cluster.machine import cluster_access, membership, own_cluster
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.cluster.setup import existing_settings
from kubeboot.components.cluster import cluster_description, drill_machine
from kubeboot.components.etcd import etcd_machine, external_etcd, local_member
from kubeboot.components.etcd.stored_members import read_stored_members
from kubeboot.components.kubelet import standalone
from kubeboot.components.load_balancer import haproxy, haproxy_machine, registration
from kubeboot.components.node.server_clients import CheckedClients
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Blocked, Step
from kubeboot.host.api import HostView
from kubeboot.host.model import machine_addresses
from kubeboot.kube.clients import http
from kubeboot.kube.clients.api import Api, LazyApi, NoApiServer
from kubeboot.kube.etcd.etcd_api import Member
from kubeboot.kube.objects import cluster
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.operations.remove import etcd_leader, load_balancer
from kubeboot.pki import addresses, kubeconfig
from kubeboot.plans import leave

Server = tuple[str, int]
"""An API server: address and port."""
_FORCE = "`kubeboot reset --force` resets this machine without removing its member"
_UNCHECKED = "the cluster does not respond, so it is neither checked nor changed"


@dataclasses.dataclass(frozen=True)
class LeavePlan:
    """The steps by which a machine leaves its cluster before a reset, and the access that they need."""

    steps: tuple[Step, ...] = ()
    access: ClusterAccess = dataclasses.field(default_factory=ClusterAccess)
    remark: str = ""
    """The reason why the machine does not leave the cluster, or what could not be checked."""
    obstacle: Blocked | None = None
    """Why the machine cannot leave etcd, if that is known before the steps run."""


def plan_leaving(
    host: HostView, dialler: http.Dialler = http.dial_directly, *, force: bool = False
) -> LeavePlan:
    """Plan how this machine leaves its cluster. A worker and the last control plane need no steps.

    With `force`, it leaves even if other machines depend on it.
    """
    if drill_machine.is_drill(host):
        return LeavePlan()
    if host.stat(etcd_machine.DESCRIPTION):
        return _leave_etcd_machine(host, dialler, force)
    if host.stat(haproxy_machine.KUBECONFIG):
        return _leave_load_balancer(host, dialler)
    return _leave_control_plane(host, dialler, force) if own_cluster.is_control_plane(host) else LeavePlan()


def _leave_load_balancer(host: HostView, dialler: http.Dialler) -> LeavePlan:
    remark = "kubeboot cannot check that another load balancer serves the endpoint"
    found = load_balancer.find_own(host, dialler)
    if found is None:
        advice = (
            f"run `kubeboot node remove {arg(standalone.read_name(host) or host.name)}` on a control plane"
        )
        return LeavePlan(remark=f"{remark}; if the cluster still lists this one, {advice}")
    entry, api = found
    return LeavePlan((registration.deregister_step("leave", entry),), ClusterAccess(api), remark)


def _leave_control_plane(host: HostView, dialler: http.Dialler, force: bool) -> LeavePlan:
    own, is_stacked = machine_addresses(host.facts()), external_etcd.read_manifest(host) is None
    credentials = own_cluster.etcd_credentials(host) if is_stacked else {}
    if is_stacked and (stopped := _without_leader(host, credentials, own, dialler, force)):
        return stopped
    listed, foreign = _api_servers(host, own, dialler)
    servers = [server for server in listed if server[0] not in own]
    others = _other_members(host, credentials, own, dialler) if is_stacked else None
    peers = _hosts(others, own) if isinstance(others, tuple) else []
    remaining = list(dict.fromkeys([*(address for address, _ in servers), *peers]))
    if foreign and not remaining:
        return LeavePlan(remark=f"{foreign} serves another cluster with the same CA, which is not changed")
    if not isinstance(others, tuple) and not listed:
        return LeavePlan(remark=_UNCHECKED)
    if others == () or not remaining:
        return LeavePlan()
    port = servers[0][1] if servers else 6443
    urls = [addresses.url(address, port) for address in remaining]
    api = _first_own_api(host, urls, dialler)
    identity = dataclasses.replace(_identify(host, own), machine_id=host.facts().machine_id)
    access = ClusterAccess(api)
    if is_stacked:
        etcd = cluster_access.connect_etcd(credentials, [*remaining, *own], api, host.name, dialler=dialler)
        members, access = unknown.attempt(etcd.members, errors.Unreachable), ClusterAccess(api, etcd)
        member = None if isinstance(members, Unknown) else identity.find_member(members)  # The step refuses.
        if member is not None and identity.runs_elsewhere(etcd, member):
            return _copy_of(member)
        identity = dataclasses.replace(identity, addresses=(*own, *_hosts((member,) if member else (), own)))
    spec = unknown.attempt(lambda: cluster_description.read_description(host) or cluster.cluster_spec(api))
    leaving = leave.describe(
        node_name(host),
        identity,
        remaining,
        own_cluster.read_authority(host),
        None if isinstance(spec, Unknown) else spec,
        is_server=True,
        stacked=is_stacked,
        clients=None if force else CheckedClients(),
    )
    return LeavePlan(leave.leave_steps("leave", leaving), access)


def _without_leader(
    host: HostView, credentials: Mapping[str, bytes], own: tuple[str, ...], dialler: http.Dialler, force: bool
) -> LeavePlan | None:
    """Return the plan of a control plane whose etcd has lost its quorum, or with `force` is silent."""
    others = etcd_leader.other_voters(host)
    problem = etcd_leader.find_problem(credentials, (*own, *others), dialler) if others else None
    if problem is None or not (force or isinstance(problem, etcd_leader.NoLeader)):
        return None
    if force and not any(address in others for address, _ in haproxy.read_api_servers(host)):
        return LeavePlan(remark=_UNCHECKED)
    return _blocked(host, problem)


def _blocked(host: HostView, problem: errors.KubebootError) -> LeavePlan:
    cause = "etcd has lost quorum: " if isinstance(problem, etcd_leader.NoLeader) else ""
    obstacle = Blocked(
        f"cannot remove this machine from etcd: {cause}{problem.message}",
        f"{etcd_leader.REPAIR}; {_FORCE}",
        problem.reason,
    )
    return LeavePlan((leave.blocked_leave(node_name(host), obstacle),), obstacle=obstacle)


def node_name(host: HostView) -> str:
    """Return the name of this machine's Node, which may differ from its host name."""
    member, etcd = membership.find(host), local_member.find_member(host)
    return (member.node if member else None) or (etcd.name if etcd else host.name)


def _identify(host: HostView, own: tuple[str, ...]) -> MachineIdentity:
    """Identify this machine. Without an etcd manifest, a member with its name belongs to another machine."""
    member = local_member.find_member(host)
    return local_member.identify(host, member.name if member else "", own)


def _copy_of(member: Member) -> LeavePlan:
    """Return an empty plan for a cloned machine, so that the original stays in the cluster."""
    where = ", ".join(member.peer_urls)
    remark = f"this machine is a copy of {member.label}, which runs at {where}: the cluster is not changed"
    return LeavePlan(remark=remark)


def _hosts(members: Iterable[Member], own: tuple[str, ...]) -> list[str]:
    """Return the peer addresses of these members, without this machine's own addresses."""
    hosts = (local_member.host_of(url) for member in members for url in member.peer_urls)
    return [host for host in hosts if host not in own]


def _api_servers(
    host: HostView, own: tuple[str, ...], dialler: http.Dialler
) -> tuple[tuple[Server, ...], str]:
    """Return the cluster's API servers, or else the URL at which another cluster has taken their place.

    They are read from the first one that responds, starting with the local one. If none responds, haproxy's
    list is used, which keeps a removed API server for an hour. A machine without haproxy queries the endpoint
    in admin.conf.
    """
    known, local, foreign = haproxy.read_api_servers(host), existing_settings.local_api_server(host), ""
    urls = [*filter(None, (local,)), *([addresses.url(*server) for server in known] or _endpoint(host))]
    ordered = sorted(dict.fromkeys(urls), key=lambda url: local_member.host_of(url) not in own)
    for url, api in _usable_apis(host, ordered, dialler):
        servers = cluster.control_planes(api)
        if servers and local_member.host_of(url) not in own and own_cluster.is_other_cluster(host, api):
            foreign = url
        elif servers:
            return servers, ""
    return () if foreign else known, foreign


def _endpoint(host: HostView) -> list[str]:
    config = kubeconfig.decode_or_none(host.read(f"{KUBERNETES_DIR}/admin.conf"))
    return [config.server] if config else []


def _leave_etcd_machine(host: HostView, dialler: http.Dialler, force: bool) -> LeavePlan:
    """Plan for a dedicated etcd machine, which leaves only etcd, and only if its member was ever started."""
    spec, local = etcd_machine.read_description(host) or ClusterSpec(), local_member.find_member(host)
    if host.stat(f"{local.data_dir if local else spec.etcd.data_dir}/member") is None:
        return LeavePlan()
    own, credentials = machine_addresses(host.facts()), own_cluster.etcd_credentials(host)
    stored = read_stored_members(host)
    known = (*sorted(stored.others if stored else ()), *etcd_machine.initial_peers(host))

    def without_etcd() -> LeavePlan | None:
        if stored and stored.is_removed:
            return LeavePlan()
        advice = (
            f"if it still lists this member, run `kubeboot etcd remove {arg(node_name(host))}` on another one"
        )
        return LeavePlan(remark=f"etcd does not respond, so it is not changed; {advice}") if force else None

    problem = etcd_leader.find_problem(credentials, (*own, *known), dialler)
    if problem is not None and (force or isinstance(problem, etcd_leader.NoLeader)):
        return without_etcd() or _blocked(host, problem)
    listed = _other_members(host, credentials, own, dialler)
    others = [] if isinstance(listed, Unknown) else _hosts(listed, own)
    etcd = cluster_access.connect_etcd(credentials, dict.fromkeys((*others, *known, *own)), dialler=dialler)
    identity = _identify(host, own)
    member = unknown.attempt(lambda: identity.find_member(etcd.members()))
    if isinstance(member, Unknown):
        if plan := without_etcd():
            return plan
        member = None  # The step asks again, and refuses.
    if member is not None and identity.runs_elsewhere(etcd, member):
        return _copy_of(member)
    step = leave.leave_etcd("leave", host.name, identity, checks_clients=not force)
    return LeavePlan((step,), ClusterAccess(etcd=etcd))


def _other_members(
    host: HostView, credentials: Mapping[str, bytes], own: tuple[str, ...], dialler: http.Dialler
) -> tuple[Member, ...] | Unknown:
    """Return the other members as the local member lists them."""
    members = unknown.attempt(
        lambda: cluster_access.connect_etcd(credentials, own, dialler=dialler).members()
    )
    if isinstance(members, Unknown):
        return members
    mine = _identify(host, own).find_member(members)
    return tuple(member for member in members if member != mine)


def _usable_apis(host: HostView, urls: Iterable[str], dialler: http.Dialler) -> Iterator[tuple[str, Api]]:
    """Yield each server that is usable within the retry period, with its URL."""
    left = {own_cluster.connect_api(host, url, dialler): url for url in urls}
    while not isinstance(api := cluster_access.first_usable(left), Unknown):
        yield left.pop(api), api


def _first_own_api(host: HostView, urls: Iterable[str], dialler: http.Dialler) -> Api:
    """Return a client that looks for a server of this machine's cluster once, at its first use."""

    @functools.cache
    def find() -> Api | None:
        apis = (api for _, api in _usable_apis(host, urls, dialler))
        return next((api for api in apis if not own_cluster.is_other_cluster(host, api)), None)

    def require() -> Api:
        if (api := find()) is None:
            raise NoApiServer(
                "no other control plane of this cluster has a usable API server",
                hint=f"repair one first: `sudo kubeboot doctor` there looks for the cause; {_FORCE}",
            )
        return api

    return LazyApi(require)
