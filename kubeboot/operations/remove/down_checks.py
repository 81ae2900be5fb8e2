"""The checks of `kubeboot down`: the inventory must describe exactly one cluster, and all of it."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Mapping, Sequence

from kubeboot.base import errors, unknown
from kubeboot.cluster.machine import affiliation, cluster_access, endpoint_check, own_cluster
from kubeboot.cluster.machine.affiliation import MachineFiles
from kubeboot.cluster.options import ADMIN_KUBECONFIGS
from kubeboot.cluster.setup import existing_settings
from kubeboot.components.cluster import cluster_description, foreign_cluster, identity
from kubeboot.components.etcd import etcd_machine, local_member
from kubeboot.config.node import NODE_ROLES
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.events import Emit, Notice
from kubeboot.fleet.access.connect import DISCOVERY_ROLES, map_all, map_parallel
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import departed, left_out, registered
from kubeboot.fleet.discovery import members as cluster_members
from kubeboot.fleet.discovery.heartbeats import Heartbeats
from kubeboot.fleet.options import FleetOptions
from kubeboot.host.api import ConnectionLost
from kubeboot.inventory.model import GROUPS, Inventory
from kubeboot.kube.clients.api import Api, LazyApi
from kubeboot.kube.etcd import etcd_api
from kubeboot.kube.objects import cluster as kube_cluster
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.remove import unlisted_machines
from kubeboot.pki import addresses
from kubeboot.steps.restarts import KUBELET_UNIT

_API_SERVER_LEASES = "/registry/masterleases/"
_IF_SOME = "to remove only some machines, take those out of the inventory and run `kubeboot up`"
_IF_LOST = "do so even if they are lost for good, and `down` then resets the others"
_CHECK_INVENTORY = (
    "check that the inventory is current; to reset a single machine, run `sudo kubeboot reset` on it"
)


def identify_cluster(
    options: FleetOptions, machines: Sequence[ConnectedMachine], files: Mapping[str, MachineFiles], emit: Emit
) -> str:
    """Return a description of what runs on these machines. Raise unless `down` may reset all of them."""
    set_up = {machine.name: machine for machine in machines if not files[machine.name].is_empty}
    is_partly_reset, _ = map_parallel(set_up, _is_partly_reset)
    in_use = [machine for name, machine in set_up.items() if not is_partly_reset.get(name)]
    if all(files[machine.name].is_drill for machine in in_use):
        return "the restore drill" if in_use else "kubeboot's remaining files"
    members = [machine for machine in in_use if not files[machine.name].is_drill]
    planes = [m for m in members if m.role == files[m.name].role == "control_plane"]
    for machine in planes:
        foreign_cluster.require_none(machine.view(), machine.name)
    if planes:
        name = _check_cluster(options, planes, in_use, files, emit)
    else:
        name = _check_remains(options.inventory, machines, in_use, files, emit)
    for machine in members:
        _require_role(machine, files[machine.name])
    return name


def _is_partly_reset(machine: ConnectedMachine) -> bool:
    """Return whether an interrupted reset has stopped the kubelet. The remaining files then prove nothing."""
    view = machine.view()
    if view.unit(KUBELET_UNIT).active == "active":
        return False
    return [entry["run"] for entry in journal.read_entries(view) if "run" in entry][-1:] == ["reset"]


def _check_cluster(
    options: FleetOptions,
    planes: Sequence[ConnectedMachine],
    machines: Sequence[ConnectedMachine],
    files: Mapping[str, MachineFiles],
    emit: Emit,
) -> str:
    """Compare all machines with a control plane. Only a cluster that stays unusable is removed unchecked."""
    apis = {api: plane for plane in planes for api in _own_apis(plane, files[plane.name])}
    others = _other_apis(planes, files)
    apis |= others
    while not isinstance(usable := cluster_access.first_usable(apis), unknown.Unknown):
        if usable not in others or not own_cluster.is_other_cluster(apis[usable].view(), usable):
            break
        del apis[usable]
    api = None if isinstance(usable, unknown.Unknown) else usable
    complete = max(planes, key=lambda plane: (bool(files[plane.name].id), bool(files[plane.name].authority)))
    lead, reached = (apis[api], affiliation.read_reached(api)) if api else (complete, None)
    spec = _read_spec(lead, api)
    known = affiliation.read_known(lead.view(), reached, affiliation.describe(spec) if spec else "")
    _require_members([machine for machine in machines if machine is not lead], known)
    if api is None:
        _require_complete(unlisted_machines.find(options.inventory, machines, planes, files), _IF_LOST)
        message = f"the Nodes of {known.name} cannot be read, so the inventory may lack some of its machines"
        emit(Notice("warning", message))
        return known.name
    spec, facts = spec or ClusterSpec(), {machine.name: machine.facts for machine in machines}
    found = cluster_members.read(api, spec, lead.view())
    missing = left_out.find(found, options.inventory.machines, facts, options.spec)
    hearsay, strangers = registered.find_hearsay(missing, found, spec, lead.host), options.inventory.strangers
    real = (member for member in missing if member not in hearsay and member.name not in strangers)
    heartbeats = Heartbeats(api)
    running = [member.label for member in real if _is_running(member, lead, heartbeats, spec)]
    _require_complete(running, _IF_SOME)
    if missing:
        message = (
            f"these members are not in the inventory, and are not reset: {cluster_members.describe(missing)}"
        )
        emit(
            Notice(
                "warning", f"{message}; run `sudo kubeboot reset` on those that still belong to this cluster"
            )
        )
    return known.name


def _require_complete(unlisted: Sequence[str], alternative: str) -> None:
    if unlisted:
        raise errors.ConfigInvalid(
            f"the inventory lacks machines of this cluster: {shortened(unlisted, cluster_members.SHOWN)}; "
            "nothing was changed",
            hint=f"add them to the inventory; {alternative}",
            reason="KB_FLEET_PART",
        )


def _other_apis(
    planes: Sequence[ConnectedMachine], files: Mapping[str, MachineFiles]
) -> dict[Api, ConnectedMachine]:
    """Return the further API servers in haproxy's lists, each with a control plane that can ask it."""
    own = {files[plane.name].own_server for plane in planes}
    askers = {server: plane for plane in planes for server in files[plane.name].servers if server not in own}
    return {_signed_api(plane, addresses.url(*server)): plane for server, plane in askers.items()}


def _signed_api(plane: ConnectedMachine, server: str) -> Api:
    return LazyApi(lambda: own_cluster.connect_api(plane.host, server, plane.host.dial))


def _is_running(
    member: cluster_members.Member, lead: ConnectedMachine, heartbeats: Heartbeats, spec: ClusterSpec
) -> bool:
    """Return whether the member is known to serve this cluster, and not the original of a restored copy."""
    if member.role in NODE_ROLES:
        return heartbeats.is_reporting(member.name)
    if member.is_presumed or (member.role == "load_balancer" and lead.host.stat(identity.RESTORED)):
        return False
    port = etcd_api.CLIENT_PORT if member.role == "etcd" else spec.load_balancer.port
    return any(endpoint_check.is_listening(lead.host, address, port) for address in member.addresses[:1])


def _own_apis(plane: ConnectedMachine, files: MachineFiles) -> tuple[Api, ...]:
    """Return the control plane's own API, with its kubeconfig and with its CA key. Either may be unusable."""
    if files.own_server is None:
        return ()
    host, server = plane.host, addresses.url(*files.own_server)
    return cluster_access.lazy_api(host, ADMIN_KUBECONFIGS, server, dialler=host.dial), _signed_api(
        plane, server
    )


def _read_spec(plane: ConnectedMachine, api: Api | None) -> ClusterSpec | None:
    """Return the cluster's settings, or None if they are damaged, which must not prevent its removal."""
    with contextlib.suppress(errors.ConfigInvalid, kube_cluster.MadeByKubeadm):
        if api and (spec := existing_settings.read_published_spec(api)):
            return spec
    with contextlib.suppress(errors.ConfigInvalid):
        return cluster_description.read_description(plane.view())
    return None


def _require_members(machines: Sequence[ConnectedMachine], known: affiliation.KnownCluster) -> None:
    _check_each(machines, lambda machine: affiliation.require_member(machine.view(), machine.name, known))


def _check_each(machines: Sequence[ConnectedMachine], check: Callable[[ConnectedMachine], None]) -> None:
    map_all({machine.name: machine for machine in machines}, check)


def _require_role(machine: ConnectedMachine, files: MachineFiles) -> None:
    """Raise Occupied if the machine holds a cluster's data, and the inventory does not know that."""
    if files.role is not None and files.role in DISCOVERY_ROLES and files.role not in machine.entry.roles:
        raise errors.Occupied(
            f"{machine.name} has the role {GROUPS[files.role]}, but its role in the inventory is "
            f"{GROUPS[machine.role]}; nothing was changed",
            hint=_CHECK_INVENTORY,
            reason="KB_MEMBER",
        )


def _check_remains(
    inventory: Inventory,
    connected: Sequence[ConnectedMachine],
    machines: Sequence[ConnectedMachine],
    files: Mapping[str, MachineFiles],
    emit: Emit,
) -> str:
    """Check machines whose control planes are lost or already reset. They may serve another cluster now."""
    reached = {machine.name: machine for machine in connected}
    planes = [departed.known_addresses(m, reached.get(m.name)) for m in inventory.with_role("control_plane")]
    expected = frozenset[str]().union(*planes) if all(planes) else None
    unused = (reached[name] for name in reached.keys() - {machine.name for machine in machines})
    stopping = frozenset(address for each in unused for address in departed.known_addresses(each.entry, each))
    _check_each(
        machines, lambda machine: _require_abandoned(machine, files[machine.name], expected, stopping)
    )
    recorded = [machine for machine in machines if files[machine.name].id]
    if recorded:
        _require_members(recorded[1:], affiliation.read_known(recorded[0].view()))
    message = "no control plane of the cluster was found, so its name and its Nodes cannot be checked"
    emit(Notice("warning", message))
    return "the rest of a cluster without control planes"


def _require_abandoned(
    machine: ConnectedMachine, files: MachineFiles, planes: frozenset[str] | None, stopping: frozenset[str]
) -> None:
    """Raise Occupied if the machine's cluster runs, or has none of the inventory's control `planes`.

    API servers at the `stopping` addresses do not count, because those machines are already being reset.
    """
    servers = sorted(address for address, _ in files.servers)
    reached = affiliation.find_reached(machine.view(), files)
    running = reached.servers if reached else _find_etcd_clients(machine)
    if running - stopping or (reached and not running):
        problem = "is part of a running cluster, but none of its control planes was found in the inventory"
    elif servers and planes is not None and planes.isdisjoint(servers):
        problem = f"uses the control planes at {', '.join(servers)}, which are not in the inventory"
    else:
        return
    raise errors.Occupied(
        f"{machine.name} {problem}; nothing was changed",
        hint=_CHECK_INVENTORY,
        reason=affiliation.OTHER_CLUSTER,
    )


def _find_etcd_clients(machine: ConnectedMachine) -> frozenset[str]:
    """Return the API servers that hold a lease in the machine's etcd. None can if it stays unusable."""
    view = machine.view()
    member, credentials = local_member.find_member(view), cluster_access.read_etcd_credentials(view)
    if member is None or not credentials:
        return frozenset()
    hosts = (member.address, *etcd_machine.initial_peers(view))
    connect = functools.partial(cluster_access.connect_etcd, credentials, hosts, dialler=machine.host.dial)
    leases = unknown.attempt(lambda: connect().read_values(_API_SERVER_LEASES))
    if isinstance(leases, unknown.Unknown) and isinstance(leases.error, ConnectionLost | errors.TimedOut):
        raise leases.error  # The machine is silent, which says nothing about etcd.
    keys = () if isinstance(leases, unknown.Unknown) else leases
    return frozenset(key.removeprefix(_API_SERVER_LEASES) for key in keys)
