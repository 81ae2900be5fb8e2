"""`--from HOST`: inventory, cluster settings and checksums, read back from a cluster over SSH."""

from __future__ import annotations

import dataclasses
import functools
import re
from collections.abc import Mapping
from typing import Any

from kubeboot.artifacts.api import Catalog
from kubeboot.base import errors
from kubeboot.base.paths import ADMIN_CONF
from kubeboot.cluster.machine import affiliation, cluster_access
from kubeboot.cluster.options import ADMIN_KUBECONFIGS
from kubeboot.cluster.setup import existing_settings
from kubeboot.components.cluster import drill_machine, identity
from kubeboot.config import included_files
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.access import connect, discovered, login
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import members, reachable, read_ahead, record
from kubeboot.fleet.discovery.heartbeats import Heartbeats
from kubeboot.host.api import HostView
from kubeboot.host.model import Facts, machine_addresses
from kubeboot.inventory import ansible, host_keys
from kubeboot.inventory.model import Access, Inventory, Machine, with_pools
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects import cluster, configmaps

_ADDRESS = re.compile(r"^(?:(?P<user>[^@]+)@)?(?P<host>\[[^]]+\]|[^:@]+)(?::(?P<port>\d+))?$")


@dataclasses.dataclass(frozen=True)
class StoredFleet:
    """What a cluster stores about its fleet."""

    inventory: Inventory
    """The inventory, including the cluster's settings."""
    catalogs: Mapping[str, Catalog]
    """Binaries and images of the machines, by architecture."""
    host_keys: Mapping[str, tuple[str, ...]]
    """Host keys that other workstations verified, by the machines' names in known-hosts files."""
    origin: Facts
    """The facts of the control plane from which all this was read."""
    spec: ClusterSpec
    """The settings, with the ID, the addons and the section `node`."""
    is_restored: bool = False
    left_out: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """A sentence about each member that the inventory lacks, by its name."""


def fetch(where: str, opener: login.OpenHost = login.open_host) -> StoredFleet:
    """Read the stored fleet as root from [USER@]HOST[:PORT]. Raise Unreachable if not a control plane."""
    return fetch_from(machine_at(where), where, opener)


def fetch_from(machine: Machine, where: str, opener: login.OpenHost) -> StoredFleet:
    """Like `fetch`, for a machine with its login. `where` names it in messages."""
    with connect.connect_all((machine,), lambda event: None, opener) as connected:
        if connected.failures:
            raise connected.failures[machine.name]
        (origin,) = connected.machines
        host = origin.host
        drill_machine.require_none(host, where)
        if host.stat(ADMIN_CONF) is None:
            raise errors.Unreachable(
                f"{where} is not a control plane: it has no {ADMIN_CONF}",
                hint="specify one of the cluster's control planes",
                reason="KB_NO_CONTROL_PLANE",
            )
        api = _connect(host)
        read_ahead.start(api)
        spec, stored = _without_local_files(cluster.cluster_spec(api)), record.read_record(api)
        listed = _read_machines(api, spec, origin, opener)
        own = {"node": record.read_node_options(api), "cluster_id": cluster.read_identity(api) or None}
        whole = spec.model_copy(update=own)
        is_restored = host.stat(identity.RESTORED) is not None
    has_etcd_machines = any(machine.role == "etcd" for machine in listed.machines)
    settings = {**_settings(spec, has_etcd_machines=has_etcd_machines), "node": stored.node}
    inventory, keys = _inventory(where, listed, settings), host_keys.keys_by_host(stored.host_keys)
    return StoredFleet(inventory, stored.catalogs, keys, origin.facts, whole, is_restored, listed.left_out)


def confirm(stored: StoredFleet, opener: login.OpenHost, *, with_workers: bool) -> StoredFleet:
    """Return the fleet with the roles that its discovered machines prove, and without strangers."""
    old = stored.inventory
    listed = reachable.confirm(
        reachable.Listed(old.machines, stored.left_out), opener, with_workers=with_workers
    )
    inventory = _inventory(old.source, listed, old.cluster)
    return dataclasses.replace(stored, inventory=inventory, left_out=listed.left_out)


def read_inventory(api: ApiView) -> tuple[Inventory, Mapping[str, tuple[str, ...]], str]:
    """Read the machines, their host keys and the cluster's name through the API alone.

    Members that `up` has not stored get the logins in the user's ssh_config.
    """
    read_ahead.start(api)
    spec, stored = cluster.cluster_spec(api), record.read_record(api)
    trust = functools.cache(lambda: discovered.read_published_trust(api))
    origin = reachable.Origin(
        spec,
        Access(),
        Heartbeats(api).is_reporting,
        functools.partial(members.is_server, api, spec, None),
        trust,
    )
    name, listed = spec.cluster_name, reachable.machines(members.read(api, spec, None), origin)
    return _inventory(f"the cluster {name}", listed, {}), host_keys.keys_by_host(stored.host_keys), name


def _connect(host: HostView) -> ApiView:
    """Prefer the machine's own API server: the endpoint of a restored copy may lead to the original."""
    server = existing_settings.local_api_server(host)
    own = cluster_access.lazy_api(host, ADMIN_KUBECONFIGS, server, dialler=host.dial)
    if own.readiness_problem() is None or host.stat(identity.RESTORED):
        return own
    return cluster_access.lazy_api(host, ADMIN_KUBECONFIGS, dialler=host.dial)


def require_listed(stored: StoredFleet, opener: login.OpenHost = login.open_host) -> None:
    """Raise ConfigInvalid unless the inventory lists the machine from which it was read.

    Otherwise it may describe the original of a restored copy, in which even the names can be the same.
    """
    where, planes = stored.inventory.source, stored.inventory.with_role("control_plane")
    if stored.is_restored:
        planes = tuple(machine for machine in planes if not machine.is_discovered)
    if _ssh_target(machine_at(where)) in map(_ssh_target, planes):
        return
    with connect.connect_all(planes, lambda event: None, opener) as connected:
        if _fingerprint(stored.origin) in (_fingerprint(machine.facts) for machine in connected.machines):
            return
    unchecked = f", and {', '.join(connected.failures)} could not be reached" if connected.failures else ""
    raise errors.ConfigInvalid(
        f"{where} was not found in the inventory that its cluster stores{unchecked}; that inventory may "
        "describe the cluster from whose backup this one was restored; nothing was changed",
        hint="use --config FILE or -i INVENTORY instead; `kubeboot up` stores those machines for --from",
        reason="KB_FLEET_RECORD",
    )


def _ssh_target(machine: Machine) -> tuple[str, int]:
    return machine.access.host or machine.name, machine.access.port or 22


def _fingerprint(facts: Facts) -> tuple[str, frozenset[str]]:
    return facts.machine_id, frozenset(machine_addresses(facts))


def _without_local_files(spec: ClusterSpec) -> ClusterSpec:
    """Return the spec, unless it refers to files, which would be read here and sent to the machines.

    `up` stores the content of such files, never their names.
    """
    if files := included_files.list_paths(spec):
        names = ", ".join(f"{field}: {path}" for field, path in files.items())
        raise errors.ConfigInvalid(
            f"the cluster's configuration refers to files on this workstation, which were not read: {names}",
            hint="find out who wrote them into ConfigMap kube-system/kubeboot-config, and remove them; "
            "to use your own files, specify them in --config, together with `hosts` or --inventory",
            reason="KB_CLUSTER_FILES",
        )
    return spec


def _settings(spec: ClusterSpec, *, has_etcd_machines: bool) -> dict[str, Any]:
    """Return the spec as inventory settings. Dedicated etcd machines' URLs are derived from the inventory."""
    if has_etcd_machines:
        spec = spec.model_copy(update={"etcd": spec.etcd.model_copy(update={"external": None})})
    document = configmaps.cluster_document(spec, spec.control_plane_endpoint or "")
    return {name: value for name, value in document.items() if name not in ("apiVersion", "kind")}


def machine_at(where: str) -> Machine:
    """Return the control plane at [USER@]HOST[:PORT]."""
    address = _ADDRESS.match(where)
    if address is None:
        raise errors.UsageProblem(
            f"--from {where} is not a valid address", hint="use the form ops@10.0.0.11 or [2001:db8::1]:22"
        )
    port = int(address["port"]) if address["port"] else None
    access = Access(user=address["user"], port=port)
    return Machine(address["host"].strip("[]"), frozenset({"control_plane"}), access)


def _read_machines(
    api: ApiView, spec: ClusterSpec, plane: ConnectedMachine, opener: login.OpenHost
) -> reachable.Listed:
    """Return the cluster's machines. Those that `up` has not stored get the control plane's login."""
    view = plane.view()
    known = affiliation.read_known(view, affiliation.ask(api))
    origin = reachable.Origin(
        spec,
        plane.entry.access,
        Heartbeats(api).is_reporting,
        functools.partial(members.is_server, api, spec, view),
        functools.cache(lambda: discovered.read_trust(view, known)),
        plane.host,
        known.is_restored,
        opener,
    )
    return reachable.machines(members.read(api, spec, view), origin)


def _inventory(source: str, listed: reachable.Listed, settings: Mapping[str, Any]) -> Inventory:
    groups = {
        name: tuple(machine.name for machine in listed.machines if role in machine.roles)
        for role, name in ansible.GROUP_OF_ROLE
    }
    groups, strangers = with_pools(groups, listed.machines), frozenset(listed.left_out)
    return Inventory(source, listed.machines, groups, settings, is_from_cluster=True, strangers=strangers)
