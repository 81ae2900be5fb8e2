"""Compares the cluster that a command has reached with the one that a file, option or variable names."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Iterable

from kubeboot.base import errors, unknown
from kubeboot.base.paths import PKI_DIR
from kubeboot.cluster.machine import affiliation
from kubeboot.components.cluster import cluster_description, identity, succession
from kubeboot.config import endpoint
from kubeboot.config.spec import ClusterSpec
from kubeboot.host import batch_reads
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.host.local import LocalView
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects import cluster
from kubeboot.kube.objects.names import shortened
from kubeboot.pki import addresses, pem

_AUTHORITY = f"{PKI_DIR}/ca.crt"


@dataclasses.dataclass(frozen=True)
class Named:
    """What `source` says about the cluster that it means. An empty field is unknown."""

    source: str
    hint: str
    id: str = ""
    name: str = ""
    endpoint: str = ""
    authority: bytes = dataclasses.field(default=b"", repr=False)
    machines: frozenset[str] = frozenset()
    """Their addresses, or their names if they have none."""
    is_saved: bool = False
    """Whether the ID comes from a file, so that it also stands for the cluster's successors."""


@dataclasses.dataclass(frozen=True)
class Found:
    """The cluster at `place`. Its ID is None if it cannot be read, and empty if it has none."""

    place: str
    id: str | None = None
    spec: ClusterSpec | None = None
    authority: bytes = dataclasses.field(default=b"", repr=False)
    control_planes: frozenset[str] = frozenset()
    """Their addresses and names."""

    @property
    def description(self) -> str:
        return affiliation.describe(self.spec) if self.spec else "a cluster"


def require_same(named: Iterable[Named], found: Found) -> None:
    """Raise Occupied (KB_OTHER_CLUSTER) if any source means another cluster."""
    for each in named:
        if meant := find_difference(each, found):
            with_id = f" with the ID {found.id}" if found.id else " without an ID"
            raise errors.Occupied(
                f"{each.source} refers to {meant}, but {found.place} belongs to {found.description}"
                f"{with_id if each.id and found.id is not None else ''}; nothing was changed",
                hint=each.hint,
                reason=affiliation.OTHER_CLUSTER,
            )


def find_difference(named: Named, found: Found) -> str | None:
    """Describe the named cluster if it is another one. The strongest evidence that both have decides."""
    if named.name and found.spec and named.name != found.spec.cluster_name:
        return f"cluster {named.name}"
    if named.id and (found.id or (found.id == "" and not named.authority)):
        if named.id == found.id and not named.machines:
            return None
        if not (named.is_saved and succession.stands_for(named.id, found.id or "")):
            return f"the cluster with the ID {named.id}"
        # Copies of one file have the same ID, but may list different clusters, so the machines must fit too.
    elif (is_shared := pem.share_certificate(named.authority, found.authority)) is not None:
        return None if is_shared else "a cluster with another CA"
    if named.machines and named.machines.isdisjoint(found.control_planes):
        return f"the cluster on {shortened(sorted(named.machines))}"
    if named.endpoint and found.spec and _host(named.endpoint) not in _endpoint_hosts(found, found.spec):
        return f"the cluster at {named.endpoint}"
    return None


def _host(text: str) -> str:
    return addresses.split(text, 0)[0].lower()


def _endpoint_hosts(found: Found, spec: ClusterSpec) -> set[str | None]:
    own = spec.control_plane_endpoint
    return {own and _host(own), endpoint.virtual_ip(spec), *spec.api_server.cert_sans, *found.control_planes}


def read_machine(host: HostView, place: str) -> Found | None:
    """Return the cluster that the machine's files show, or None if it is in none."""
    try:
        return batch_reads.fetch_and_read(host, lambda: _read_machine(host, place))
    except CommandFailed:
        if host.facts().uid == 0:
            raise
        with contextlib.suppress(CommandFailed):  # Without root, at most the CA's certificate is readable.
            return Found(place, authority=host.read(_AUTHORITY) or b"")
        return Found(place)


def read_this_machine() -> Found | None:
    """Return the cluster of the local machine."""
    return read_machine(LocalView(), "this machine")


def _read_machine(host: HostView, place: str) -> Found | None:
    description = functools.partial(host.read, cluster_description.PATH)
    batch_reads.read_together((description, functools.partial(affiliation.read_files, host)))
    files, text = affiliation.read_files(host), (description() or b"").decode(errors="replace")
    if files.is_empty or files.is_drill:
        return None
    parsed = unknown.attempt(lambda: cluster.parse_spec(text, cluster_description.PATH)) if text else None
    spec = parsed if isinstance(parsed, ClusterSpec) else None  # A damaged file must not prevent its repair.
    servers = frozenset(address for address, _ in filter(None, (files.own_server, *files.servers)))
    authority = b"" if files.role == "etcd" else files.authority
    return Found(
        place, files.id or ("" if files.own_server else None), spec, authority, servers | {host.name}
    )


def read_api(api: ApiView, place: str, authority: bytes, named: Iterable[Named]) -> Found:
    """Read as much about the cluster as a comparison with these sources needs."""
    found = Found(place, cluster.read_identity(api), authority=authority)
    if not any(each.name or each.endpoint or find_difference(each, found) for each in named):
        return found
    planes = (node for node in cluster.read_nodes(api) if node.control_plane)
    names = frozenset(text for node in planes for text in (node.name, *node.addresses))
    return dataclasses.replace(found, spec=cluster.cluster_spec(api), control_planes=names)


def require_own_api(host: HostView, api: ApiView, kubeconfig: str) -> None:
    """Raise Occupied if a kubeconfig leads away from the machine's cluster, as on a restored copy."""
    hint = (
        "run this on a control plane of the cluster that you mean; `sudo kubeboot doctor` checks its endpoint"
    )
    with contextlib.suppress(CommandFailed):
        if (own_id := identity.read(host)) and cluster.read_identity(api) not in ("", own_id):
            own = [Named("this machine", hint, own_id)]
            require_same(own, read_api(api, f"the server in {kubeconfig}", b"", own))


def _own_vacancy() -> dict[str, succession.Vacancy | None]:
    host = LocalView()
    return {host.name: succession.read(host)}


def require_configured(spec: ClusterSpec, found: Found | None, *, may_create: bool = False) -> None:
    """Compare `clusterID` with the cluster of a command that sets up the local machine."""
    if not spec.cluster_id:
        return
    hint = "use that cluster's own file; for another cluster, copy this one without clusterID"
    if found:
        require_same([Named("the configuration", hint, spec.cluster_id, is_saved=True)], found)
    elif not (may_create or succession.find_vacancy(spec.cluster_id, _own_vacancy())):
        raise errors.Occupied(
            f"the configuration refers to the existing cluster {spec.cluster_id}, but this machine is not in "
            "it; no second cluster is created, and nothing was changed",
            hint="add the machine with `kubeboot up` or `kubeboot join`; for another cluster, copy the file "
            "without clusterID",
            reason=affiliation.OTHER_CLUSTER,
        )
