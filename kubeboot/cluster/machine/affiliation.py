"""Decides whether a machine belongs to a cluster. Every command asks `classify` before it changes a machine.

An equal CA is necessary, but no proof, because a restored copy has the same CA. The proof is the cluster ID
that the machine has recorded, or else the cluster that its own credentials reach.
"""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import functools
import socket
from collections.abc import Callable, Iterable, Mapping

from kubeboot.base import errors, timeouts
from kubeboot.base.paths import ADMIN_CONF, PKI_DIR
from kubeboot.base.unknown import Unknown
from kubeboot.cluster.machine import cluster_access
from kubeboot.components.cluster import drill_machine, identity
from kubeboot.components.etcd import etcd_machine, external_etcd, local_member
from kubeboot.components.kubelet import kubeconfig
from kubeboot.components.load_balancer import haproxy, haproxy_machine
from kubeboot.config.node import Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.host import batch_reads
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.kube.clients.api import ApiView, if_permitted
from kubeboot.kube.objects import cluster as kube_cluster
from kubeboot.pki import addresses, pem, sealed
from kubeboot.steps import restarts

OTHER_CLUSTER = "KB_OTHER_CLUSTER"
_AUTHORITY = f"{PKI_DIR}/ca.crt"
_ETCD_AUTHORITY = f"{PKI_DIR}/etcd/ca.crt"
_ROLE_FILES: Mapping[str, Role] = {
    etcd_machine.DESCRIPTION: "etcd",
    haproxy_machine.KUBECONFIG: "load_balancer",
    restarts.API_SERVER: "control_plane",
    f"{PKI_DIR}/apiserver.key": "control_plane",
    kubeconfig.PATH: "worker",
}
"""The first of these files that exists shows a machine's role, whichever installer wrote it."""
_DIAL_TIMEOUT = 2.0
_IF_LOST = (
    "if that cluster's control planes were lost, keep the machine as it is, and use `kubeboot restore FILE` "
    "on empty control planes"
)


class Affiliation(enum.Enum):
    """How a machine relates to a cluster. Each value completes a sentence about the machine."""

    MEMBER = "belongs to {cluster}"
    EMPTY = "is in no cluster"
    ORPHAN = "has the CA of {cluster}, but was last connected to a cluster that does not respond"
    FOREIGN = "belongs to another cluster, not to {cluster}"
    DRILL = "runs a restore drill, and is not part of {cluster}"
    UNKNOWN = "is in a cluster, but neither its files nor its API server show that this is {cluster}"

    @property
    def may_reset(self) -> bool:
        """Whether the cluster's commands may reset, reboot or upgrade the machine."""
        return self in (Affiliation.MEMBER, Affiliation.EMPTY)

    @property
    def may_connect(self) -> bool:
        """Whether the machine may join the cluster or reconnect to it, if the user names it."""
        return self.may_reset or self is Affiliation.ORPHAN

    def describe(self, machine: str, cluster: KnownCluster) -> str:
        """Return the sentence about this machine."""
        return f"{machine} {self.value.format(cluster=cluster.name)}"

    def refusal(self, machine: str, cluster: KnownCluster) -> errors.Occupied:
        """Return the error for a command that must not change this machine."""
        if self is Affiliation.DRILL:
            return drill_machine.refusal(machine)
        remedy = f"{_IF_LOST}; to take the machine out of its own cluster, run `sudo kubeboot reset` on it"
        if self is Affiliation.ORPHAN:
            remedy = "reconnect the machine with `kubeboot up`, or run `sudo kubeboot reset` on it"
        return errors.Occupied(
            f"{self.describe(machine, cluster)}; nothing was changed",
            hint=f"check the address, and that the inventory is current; {remedy}",
            reason=OTHER_CLUSTER,
        )


@dataclasses.dataclass(frozen=True)
class KnownCluster:
    """The facts by which a cluster recognizes its machines."""

    id: str
    authority: bytes = dataclasses.field(repr=False)
    servers: frozenset[str]
    """The addresses of its API servers."""
    etcd_authority: bytes = dataclasses.field(default=b"", repr=False)
    published_id: str = ""
    """The ID that its API servers report, which differs from `id` until a run has published that."""
    is_restored: bool = False
    name: str = "this cluster"


@dataclasses.dataclass(frozen=True)
class MachineFiles:
    """What a machine's own files show about its cluster."""

    role: Role | None
    id: str
    authority: bytes = dataclasses.field(repr=False)
    """The cluster CA, or the etcd CA on a dedicated etcd machine."""
    servers: tuple[tuple[str, int], ...]
    """The API servers in its haproxy configuration."""
    own_server: tuple[str, int] | None
    is_restored: bool
    is_drill: bool

    @property
    def is_empty(self) -> bool:
        """Whether the machine is in no cluster, although it may have been prepared for one."""
        return self.role is None and not self.id and not self.is_drill


@dataclasses.dataclass(frozen=True)
class ReachedCluster:
    """An API server's response. `servers` is empty, and `id` is None, if the machine may not read them."""

    id: str | None
    servers: frozenset[str]


def describe(spec: ClusterSpec) -> str:
    """Return the cluster's name and endpoint, for confirmations and errors."""
    endpoint = f" ({spec.control_plane_endpoint})" if spec.control_plane_endpoint else ""
    return f"cluster {spec.cluster_name}{endpoint}"


def classify(host: HostView, cluster: KnownCluster) -> Affiliation:
    """Return how the machine relates to the cluster. It contacts no server if the recorded ID matches."""
    own = read_files(host)
    if own.is_drill:
        return Affiliation.DRILL
    if own.is_empty:
        return Affiliation.EMPTY
    has_authority = pem.share_certificate(
        own.authority, cluster.etcd_authority if own.role == "etcd" else cluster.authority
    )
    is_server = own.role in ("control_plane", "etcd")  # Its CA may be damaged or outdated, as may the lead's.
    if own.id and own.id == cluster.id and (is_server or has_authority is not False):
        return Affiliation.MEMBER
    if has_authority is False:
        return Affiliation.FOREIGN
    reached = find_reached(host, own)
    if reached is not None and reached.servers:
        is_same = reached.id in (None, cluster.id, cluster.published_id) and reached.servers & cluster.servers
        return Affiliation.MEMBER if is_same else Affiliation.FOREIGN
    if not own.id and _is_configured_for(own, cluster, has_authority=bool(has_authority)):
        return Affiliation.MEMBER
    if own.id and (own.role == "control_plane" or not has_authority):
        return Affiliation.FOREIGN
    is_orphan = has_authority and reached is None and own.role != "control_plane"
    return Affiliation.ORPHAN if is_orphan else Affiliation.UNKNOWN


def _is_configured_for(own: MachineFiles, cluster: KnownCluster, *, has_authority: bool) -> bool:
    """Return whether the files of a machine that has recorded no ID are those of a member."""
    if own.role == "etcd":
        return has_authority  # No backup has the key of this CA, so a restored etcd gets another.
    if any(address in cluster.servers for address, _ in filter(None, (own.own_server, *own.servers))):
        return True
    uses_other_servers = own.role != "control_plane" and bool(own.servers)
    return has_authority and not (uses_other_servers or own.is_restored or cluster.is_restored)


def require_connectable(host: HostView, machine: str, cluster: KnownCluster) -> None:
    """Raise Occupied (KB_OTHER_CLUSTER) unless the machine may join or reconnect to the cluster."""
    if not (found := classify(host, cluster)).may_connect:
        raise found.refusal(machine, cluster)


def require_member(host: HostView, machine: str, cluster: KnownCluster) -> None:
    """Raise Occupied (KB_OTHER_CLUSTER) unless the machine belongs to the cluster or to none."""
    if not (found := classify(host, cluster)).may_reset:
        raise found.refusal(machine, cluster)


def read_files(host: HostView) -> MachineFiles:
    """Read the machine's files in one batch."""
    return batch_reads.fetch_and_read(host, lambda: _read_files(host))


def has_cluster_files(host: HostView) -> bool:
    """Return whether a machine is part of a cluster, or has begun to join one. This does not need root."""
    for path in (ADMIN_CONF, drill_machine.KUBECONFIG, *_ROLE_FILES, journal.PATH):
        try:
            if host.stat(path):
                return True
        except CommandFailed:  # its directory exists, but only root may enter it
            if path != journal.PATH:
                return True
    return False


def _read_files(host: HostView) -> MachineFiles:
    contents = (identity.PATH, _AUTHORITY, _ETCD_AUTHORITY, haproxy.CONFIG, restarts.API_SERVER)
    reads: list[Callable[[], object]] = [functools.partial(host.read, path) for path in contents]
    reads += (functools.partial(host.stat, path) for path in (*_ROLE_FILES, identity.RESTORED))
    batch_reads.read_together(reads)
    role = next((role for path, role in _ROLE_FILES.items() if host.stat(path)), None)
    manifest = host.read(restarts.API_SERVER)
    flags = local_member.manifest_flags(manifest) if manifest else {}
    address = flags.get("advertise-address")
    return MachineFiles(
        role,
        identity.read(host),
        host.read(_ETCD_AUTHORITY if role == "etcd" else _AUTHORITY) or b"",
        haproxy.read_api_servers(host),
        (address, int(flags.get("secure-port", 6443))) if address else None,
        host.stat(identity.RESTORED) is not None,
        not identity.read(host) and drill_machine.is_drill(host),
    )


@dataclasses.dataclass(frozen=True)
class _BriefDialler:
    """It is equal for all views of a machine, so that a command waits only once for a dead server."""

    machine: str
    host: HostView = dataclasses.field(compare=False)

    def __call__(self, address: str, port: int, timeout: float) -> socket.socket:
        return self.host.dial(address, port, min(timeout, timeouts.extended(_DIAL_TIMEOUT)))


def find_reached(host: HostView, own: MachineFiles) -> ReachedCluster | None:
    """Ask the machine's API servers which cluster they serve, like `ask`.

    A control plane asks only its own. Others also bypass their haproxy, which may be down.
    """
    paths: tuple[str, ...] = (kubeconfig.PATH, haproxy_machine.KUBECONFIG)
    servers: Iterable[tuple[str, int] | None] = (None, *own.servers)
    if own.role in ("control_plane", "etcd"):
        paths, servers = (ADMIN_CONF, kubeconfig.PATH), filter(None, (own.own_server,))
    urls = (addresses.url(*server) if server else None for server in servers)
    dial = _BriefDialler(host.name, host)
    with contextlib.ExitStack() as clients:  # An open tunnel would keep other machines waiting.
        return ask(*(cluster_access.lazy_api(host, paths, url, dial, clients) for url in urls))


def ask(*apis: ApiView) -> ReachedCluster | None:
    """Return the cluster that these APIs serve, or None if none was usable for the whole retry period."""
    api = cluster_access.first_usable(apis)
    return None if isinstance(api, Unknown) else read_reached(api)


def read_reached(api: ApiView) -> ReachedCluster:
    """Return the cluster that this API serves. A load balancer may read only the servers."""
    servers = if_permitted(lambda: kube_cluster.control_planes(api))
    if isinstance(servers, Unknown):
        return ReachedCluster(None, frozenset())
    found = if_permitted(lambda: kube_cluster.read_identity(api))
    return ReachedCluster(None if isinstance(found, Unknown) else found, frozenset(at for at, _ in servers))


def from_facts(facts: kube_cluster.ClusterFacts) -> KnownCluster:
    """Return the cluster as it describes itself to a machine that joins."""
    servers = frozenset(address for address, _ in facts.control_planes)
    return KnownCluster(
        facts.identity, facts.authority, servers, published_id=facts.identity, name=describe(facts.spec)
    )


def read_known(host: HostView, reached: ReachedCluster | None = None, name: str = "") -> KnownCluster:
    """Return the cluster of this machine. Without a response from its API server, use only its files."""
    own, published = read_files(host), (reached.id or "") if reached else ""
    servers = reached.servers if reached else frozenset(address for address, _ in own.servers)
    external = external_etcd.read_manifest(host)
    etcd_path = cluster_access.shared_file_paths(external).get(sealed.EXTERNAL_ETCD_FILES[0])
    return KnownCluster(
        identity.choose(host, published),
        host.read(_AUTHORITY) or b"",
        servers | {own.own_server[0]} if own.own_server else servers,
        host.read(etcd_path or _ETCD_AUTHORITY) or b"",
        published,
        own.is_restored,
        name or f"the cluster of {host.name}",
    )
