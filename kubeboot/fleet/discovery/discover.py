"""Discovers whether the machines of a fleet belong to a cluster, and which Nodes that cluster has."""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import functools
import itertools
import posixpath
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait

from kubeboot.base import clocks, errors, read_only, retries, waiting
from kubeboot.base.paths import PKI_DIR
from kubeboot.base.quoting import arg
from kubeboot.base.unknown import Unknown
from kubeboot.cluster.machine import affiliation, cluster_access
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.cluster.setup import preflight
from kubeboot.cluster.state import advice, empty_etcd
from kubeboot.cluster.state.holding import Listed, Past
from kubeboot.cluster.state.verdict import State, Verdict
from kubeboot.components.cluster import drill_machine, foreign_cluster
from kubeboot.components.etcd import external_etcd, local_member
from kubeboot.fleet.access.connect import (
    DISCOVERY_ROLES,
    GRACE,
    Connector,
    ConnectResult,
    SshDialler,
    map_parallel,
)
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import key_review, moved_together, read_ahead, silent_cluster
from kubeboot.fleet.discovery.heartbeats import Heartbeats
from kubeboot.fleet.discovery.machine_state import (
    ControlPlaneState,
    address_of,
    read_control_plane,
    read_etcd_machines,
    role_in_cluster,
)
from kubeboot.fleet.discovery.moved_together import moved_addresses
from kubeboot.fleet.discovery.survey import Survey
from kubeboot.host import batch_reads, model
from kubeboot.host.api import HostView
from kubeboot.host.model import Facts
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.clients import readiness
from kubeboot.kube.clients.client import Client
from kubeboot.kube.objects import cluster, own_node
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.pki import addresses, build, sealed
from kubeboot.preflight.model import ClusterToJoin
from kubeboot.steps.restarts import API_SERVER

_SHORTEST_LIFE = datetime.timedelta(days=1)
"""The shortest lifetime of the client certificates that are used for the API server and etcd."""
ReadForeign = Callable[[cluster.ApiWithVersion, bytes, HostView], ClusterFacts]
"""Reads another installer's cluster, given its API, its CA certificate (PEM) and a control plane."""


@dataclasses.dataclass(frozen=True)
class Cluster:
    """A cluster with an API server that responds."""

    lead: ConnectedMachine
    """The control plane through which the cluster is reached. Its lock covers the whole fleet."""
    api: Client
    shared_files: Mapping[str, bytes] = dataclasses.field(repr=False)
    """Certificates and keys that control planes share, by name. A new control plane gets them from this
    process's memory: with root on all machines no Secret is needed."""
    dialler: SshDialler
    facts: ClusterFacts
    surroundings: ClusterToJoin
    moved: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The current address of each control plane whose address has changed, by its former address."""
    dropped: frozenset[str] = frozenset()
    """The addresses of former etcd members, which may run with outdated data."""

    @property
    def mislabelled(self) -> frozenset[str]:
        """The workers whose Nodes have the control plane's label."""
        return frozenset(peer.name for peer in self.surroundings.peers if peer.is_mislabelled)

    @functools.cached_property
    def known(self) -> affiliation.KnownCluster:
        """The facts by which this cluster recognizes its machines, as its lead has them."""
        servers = frozenset(address for address, _ in self.facts.control_planes).union(self.moved)
        reached = affiliation.ReachedCluster(self.facts.identity, servers)
        return affiliation.read_known(self.lead.view(), reached, affiliation.describe(self.facts.spec))

    @functools.cached_property
    def heartbeats(self) -> Heartbeats:
        return Heartbeats(self.api)

    def access(self, holder: str) -> ClusterAccess:
        """Return access to the lead's API server and etcd. `holder` holds the etcd membership lease."""
        if self.facts.spec.etcd.external is not None:
            return ClusterAccess(self.api)
        hosts = [address for address, _ in self.facts.control_planes if address not in self.dropped]
        if self.moved:  # etcd does not listen at the new address yet
            hosts += dict.fromkeys(map(addresses.loopback, hosts))
        etcd = cluster_access.connect_etcd(
            self.shared_files, hosts, self.api, holder, dialler=self.dialler.dial
        )
        return ClusterAccess(self.api, etcd)

    def second_addresses(self, machine: Facts) -> tuple[str, ...]:
        """Return a control plane's former address if it still has it, since others may use either one."""
        own = model.machine_addresses(machine)
        return tuple(old for old, new in self.moved.items() if old in own and new in own)

    def with_moved(self, moved: Mapping[str, str]) -> Cluster:
        """Return the cluster with current API server addresses, which Service `kubernetes` gets later."""
        servers = dict.fromkeys((moved.get(host, host), port) for host, port in self.facts.control_planes)
        facts = dataclasses.replace(self.facts, control_planes=tuple(servers))
        surroundings = dataclasses.replace(self.surroundings, control_planes=tuple(servers))
        return dataclasses.replace(self, facts=facts, surroundings=surroundings, moved=moved)

    def with_mislabelled(self, names: frozenset[str]) -> Cluster:
        """Return the cluster in which these Nodes count as workers."""
        peers = tuple(
            dataclasses.replace(peer, control_plane=False) if peer.name in names else peer
            for peer in self.surroundings.peers
        )
        surroundings = dataclasses.replace(self.surroundings, peers=peers)
        facts = cluster.with_unavailable(self.facts, peers)
        return dataclasses.replace(self, facts=facts, surroundings=surroundings)

    def node_of(self, machine: Facts) -> cluster.NodeInfo | None:
        """Return the machine's Node. An equal machine ID is not enough: the machine may be a clone."""
        return own_node.find(self.surroundings.peers, machine)

    def has_trace_of(self, machine: Listed) -> bool:
        """Return whether the cluster has a Node for the machine, or lists it as an etcd server."""
        external = self.facts.spec.etcd.external
        known = {local_member.host_of(url) for url in external.endpoints} if external else set()
        known = known.union(*((node.name, *node.addresses) for node in self.surroundings.peers))
        return not known.isdisjoint((machine.node_name, *machine.addresses))

    def former_addresses(self, machine: Facts) -> tuple[str, ...]:
        """Return the addresses that the cluster has recorded for the machine, but that it no longer has."""
        own, node = model.machine_addresses(machine), self.node_of(machine)
        known = (*(node.addresses if node else ()), *(old for old, new in self.moved.items() if new in own))
        return tuple(address for address in dict.fromkeys(known) if address not in own)


@dataclasses.dataclass(frozen=True)
class Discovery:
    """The discovered cluster. Its `lead` may still have to create or revive it."""

    cluster: Cluster | None
    lead: ConnectedMachine
    verdict: Verdict
    moved: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The same as `Cluster.moved`, but also known while no API server responds."""


def require_same_time(machines: Sequence[ConnectedMachine]) -> None:
    """Check the clocks: certificates signed here must be valid on the machines now and for some hours."""
    ahead = [-machine.clock_offset for machine in machines]
    early = all(seconds > build.CLOCK_TOLERANCE.total_seconds() for seconds in ahead)
    late = all(seconds < -_SHORTEST_LIFE.total_seconds() / 2 for seconds in ahead)
    if ahead and (early or late):
        here = clocks.utc_now()
        there = here - datetime.timedelta(seconds=ahead[0])
        raise errors.PreflightFailed(
            f"this computer's clock shows {here:%Y-%m-%d %H:%M} UTC, but the clock of {machines[0].name} "
            f"shows {there:%Y-%m-%d %H:%M}, so certificates signed here would not be valid there; nothing "
            "was changed",
            hint="run `timedatectl set-ntp true` on the machine whose clock is wrong",
        )


def _without_api(
    survey: Survey,
    connected: ConnectResult,
    states: list[ControlPlaneState],
    read_others: Callable[[], Mapping[Machine, str]],
    *,
    corrected: bool,
) -> Discovery:
    """Return the state of a cluster whose API is down, unless the machines are busy or wrongly listed."""
    etcd = read_etcd_machines(connected)[0]
    for machine in connected.machines:
        drill_machine.require_none(machine.view(), machine.name)
    verdict = survey.without_api()
    if error := advice.refusal(verdict) if verdict.state is State.UNFINISHED else survey.find_other_run():
        raise error
    require_own(states)
    planes = [each for each in verdict.evidence.read if each.role == "control_plane"]
    others = {} if any(each.past in (Past.SERVED, Past.CREATING) for each in planes) else read_others()
    silent_cluster.require_no_other_control_plane(others)
    states, etcd = (_without_dropped(each, verdict) for each in (states, etcd))
    moved = [state for state in states if state.has_lost_address]
    if verdict.state is not State.DISPUTED:
        if not corrected:
            moved_together.require_etcd_in_place(etcd, states)
        if moved and not etcd:
            moved_together.require_only_one(moved, states)
    nodes = [machine.name for machine, role in others.items() if role]
    # `up` restores the files that a recovery needs before it refuses, which takes a control plane's settings.
    is_mended_first = verdict.state is State.NO_QUORUM and any(each in planes for each in verdict.startable)
    if not is_mended_first and (refusal := advice.refusal(verdict, nodes)):
        raise refusal
    return Discovery(None, _choose_lead(verdict, connected, states, nodes), verdict, moved_addresses(states))


def _without_dropped(states: Iterable[ControlPlaneState], verdict: Verdict) -> list[ControlPlaneState]:
    return [state for state in states if state.machine.name not in verdict.dropped]


def _choose_lead(
    verdict: Verdict, connected: ConnectResult, states: Sequence[ControlPlaneState], nodes: Sequence[str]
) -> ConnectedMachine:
    """Return the control plane that starts the cluster again, or that creates it."""
    by_name = {state.machine.name: state for state in states}
    founders = (each for each in verdict.evidence.read if each.past is Past.CREATING)
    able = founders if verdict.state is State.NEW else verdict.startable
    ranked = sorted(
        (each for each in able if each.name in by_name),
        key=lambda each: (not by_name[each.name].has_lost_address, not each.settings),
    )
    return by_name[ranked[0].name].machine if ranked else _first_control_plane(connected, states, nodes)


def _require_readable_foreign(states: Iterable[ControlPlaneState]) -> None:
    """Raise the reason why another installer's cluster cannot be read for an adoption."""
    foreign = [state for state in states if state.foreign is not None]
    require_signing_keys(foreign)
    if foreign:
        raise existing_cluster_error(state.machine.name for state in foreign)


def require_signing_keys(states: Iterable[ControlPlaneState]) -> None:
    """Raise ConfigInvalid (KB_CA_KEY_MISSING) if another installer's control plane lacks a shared file."""
    for state in (each for each in states if each.foreign is not None):
        view = state.machine.view()
        is_external = (
            batch_reads.fetch_and_read(view, functools.partial(external_etcd.read_manifest, view)) is not None
        )
        missing = [name for name in sealed.shared_files(is_external) if name not in state.shared_files]
        if missing:
            raise errors.ConfigInvalid(
                f"{state.machine.name} lacks {', '.join(missing)} in {PKI_DIR}, which "
                "kubeboot needs to sign certificates; nothing was changed",
                hint=f"{_find_certificates(view, missing)}, then run the same command again",
                reason="KB_CA_KEY_MISSING",
            )


def _find_certificates(view: HostView, missing: Sequence[str]) -> str:
    """Return a hint for the missing files. kubeadm may have been given another certificatesDir."""
    flags, usual = local_member.manifest_flags(_read_api_server(view)), PKI_DIR
    directory = posixpath.dirname(flags.get("service-account-key-file", ""))
    if "sa.pub" not in missing or directory in ("", usual):
        return "copy the files back from where you keep them"
    return f"the files are in {directory}; on each machine that has it, run `ln -sT {arg(directory)} {usual}`"


def _find_cluster(
    states: list[ControlPlaneState], survey: Survey, read_foreign: ReadForeign | None
) -> Cluster | None:
    """Read the cluster from an API server whose etcd member stays. Evidence ends the wait for one."""
    read = functools.partial(first_ready_api, read_foreign=read_foreign, is_in_vain=survey.shows_cause)
    found = key_review.read_cluster(states, lambda: survey.with_quorum.keys, read)
    if found is None or _can_lead(found.lead.name, verdict := survey.with_quorum):
        return found
    others = [state for state in states if _can_lead(state.machine.name, verdict)]
    fallback = None if found.lead.name in verdict.dropped else found
    return first_ready_api(others, read_foreign, survey.shows_cause) or fallback


def _can_lead(name: str, verdict: Verdict) -> bool:
    """A member whose data is lost or damaged may still run, but is about to be replaced."""
    replaced = (each.name for each in verdict.emptied if each.missing or each.damage)
    return name not in (*verdict.dropped, *replaced)


def _with_api(
    existing: Cluster,
    verdict: Verdict,
    states: Sequence[ControlPlaneState],
    connected: ConnectResult,
    *,
    corrected: bool,
) -> Discovery:
    if verdict.state is State.DISPUTED:
        require_one_cluster((m for m in connected.machines if m is not existing.lead), existing.known)
    if verdict.state in (State.UNFINISHED, State.DISPUTED, State.LOST) and (
        refusal := advice.refusal(verdict)
    ):
        raise refusal
    if error := _find_failures(verdict, connected).get(existing.lead.name):
        raise error
    states, etcd = (_without_dropped(each, verdict) for each in (states, read_etcd_machines(connected)[0]))
    if not corrected:
        moved_together.require_no_exchange(etcd or states, states if etcd else ())
    existing = dataclasses.replace(
        existing,
        shared_files={**existing.shared_files, **verdict.keys.copies.get(existing.lead.name, {})},
        dropped=frozenset(address for each in verdict.lineage.dropped for address in each.addresses),
    )
    return Discovery(existing, existing.lead, verdict, existing.moved)


def require_one_cluster(machines: Iterable[ConnectedMachine], known: affiliation.KnownCluster) -> None:
    """Raise Occupied if one of the machines is in another cluster: the user may have meant that one."""
    if not (known.etcd_authority or known.published_id):  # Its creation stopped before it got an etcd.
        machines = (machine for machine in machines if machine.role != "etcd")
    _, failures = map_parallel(
        {machine.name: machine for machine in machines},
        lambda machine: affiliation.require_connectable(machine.view(), machine.name, known),
    )
    for error in failures.values():
        if isinstance(error, errors.Occupied):
            raise error


def require_own(states: Iterable[ControlPlaneState]) -> None:
    """Raise Occupied (KB_NOT_KUBEBOOT) if a control plane is in a cluster that kubeboot did not create."""
    for state in states:
        if state.foreign is not None:
            raise state.foreign.refusal(state.machine.name)


def _first_control_plane(
    connected: ConnectResult, states: Sequence[ControlPlaneState], nodes: Sequence[str]
) -> ConnectedMachine:
    """Return the machine for a new cluster. Raise if a cluster exists whose API servers are just down."""
    members = [state.machine.name for state in states if state.shared_files]
    members += [reached.name for reached in connected.machines if reached.facts.joined]
    if nodes and not any(state.shared_files for state in states):
        raise silent_cluster.no_control_plane(nodes, states)
    if members:
        raise existing_cluster_error(dict.fromkeys(members))
    return states[0].machine


def existing_cluster_error(names: Iterable[str]) -> errors.Unreachable:
    """Return the error for machines of a cluster that does not respond."""
    return errors.Unreachable(
        f"these machines belong to a cluster, but none of its API servers responds: {', '.join(names)}",
        hint="bring a control plane back first; run `kubeboot doctor` on it to find the cause",
        reason="KB_NO_CONTROL_PLANE",
        symptoms=(errors.Symptom("api-server"),),
    )


def first_ready_api(
    states: list[ControlPlaneState],
    read_foreign: ReadForeign | None = None,
    is_in_vain: Callable[[], bool] = lambda: False,
) -> Cluster | None:
    """Read the cluster from its first ready API server. `read_foreign` reads other installers' clusters.

    None means that no server became ready before the retry period ended or waiting `is_in_vain`, or that no
    settings are stored yet.
    A caller that would change something because of it must first call `require_no_settings`.
    """
    serving = [state for state in states if state.has_api_server and (read_foreign or state.foreign is None)]
    dialler = SshDialler(
        {at: state.machine.host for state in serving for at in model.machine_addresses(state.machine.facts)}
    )
    apis: dict[Client, ControlPlaneState] = {}

    def connect(state: ControlPlaneState) -> Client:
        server = addresses.url(address_of(state.machine), state.port)
        apis[api := cluster_access.connect_with_ca_key(state.shared_files, server, dialler.dial)] = state
        return api

    def read_from(api: Client) -> Cluster | None:
        lead, shared = apis[api].machine, apis[api].shared_files
        read = functools.partial(_read_any_facts, lead, read_foreign) if read_foreign else _read_facts
        return _read_cluster(lead, api, shared, dialler, moved_addresses(states), read)

    def prefer_earlier(found: Cluster) -> Cluster:
        """The lead holds the fleet's lock, so one failed check must not pass its role to another."""
        listed = {address for address, _ in found.facts.control_planes}
        skipped = itertools.takewhile(lambda api: api is not found.api, apis)
        with retries.briefly():
            earlier = readiness.first_ready(api for api in skipped if apis[api].announced in listed)
        return found if isinstance(earlier, Unknown) else read_from(earlier) or found

    while serving:
        apis.clear()
        api = readiness.first_ready(map(connect, serving), is_in_vain)
        if isinstance(api, Unknown):
            return None
        if (found := read_from(api)) is not None:
            return prefer_earlier(found)
        serving.remove(apis[api])
    return None


def require_no_settings(lead: ConnectedMachine) -> None:
    """Raise Unreachable unless this control plane's API server shows that its cluster has no settings yet."""
    state = read_control_plane(lead)
    server = addresses.url(address_of(lead), state.port)
    with contextlib.closing(
        cluster_access.connect_with_ca_key(state.shared_files, server, lead.host.dial)
    ) as api:
        if api.readiness_problem() or _read_facts(api, state.shared_files["ca.crt"]) is not None:
            raise existing_cluster_error((lead.name,))
        empty_etcd.require_none(lead.view(), api)


def refresh(cluster: Cluster) -> Cluster:
    """Read the cluster again after machines have left it."""
    found = _read_cluster(
        cluster.lead, cluster.api, cluster.shared_files, cluster.dialler, cluster.moved, _read_facts
    )
    if found is None:
        return cluster
    return dataclasses.replace(found.with_mislabelled(cluster.mislabelled), dropped=cluster.dropped)


def _read_cluster(
    lead: ConnectedMachine,
    api: Client,
    shared: Mapping[str, bytes],
    dialler: SshDialler,
    moved: Mapping[str, str],
    read: Callable[[cluster.ApiWithVersion, bytes], ClusterFacts | None],
) -> Cluster | None:
    read_ahead.start(api)
    read_only.ahead(lambda: cluster.clock_skew(api))
    facts = read(api, shared["ca.crt"])
    if facts is None:
        return None
    surroundings = preflight.load_join_context(api, facts)
    found = Cluster(lead, api, shared, dialler, facts, surroundings).with_moved(moved)
    available = cluster.with_unavailable(found.facts, surroundings.peers)
    return dataclasses.replace(found, facts=available)


def _read_facts(api: cluster.ApiWithVersion, authority: bytes) -> ClusterFacts | None:
    """Return the cluster's facts, or None if its creation stopped before a description was stored."""
    try:
        return cluster.read_facts(api, authority)
    except errors.Unreachable as error:
        if error.reason == cluster.NOT_KUBEBOOT and not isinstance(error, cluster.MadeByKubeadm):
            return None
        raise


def _read_any_facts(
    machine: ConnectedMachine, read_foreign: ReadForeign, api: cluster.ApiWithVersion, authority: bytes
) -> ClusterFacts | None:
    """Return the facts of any installer's cluster. If the ConfigMaps are ambiguous, use the manifest."""
    view = machine.view()
    try:
        facts = _read_facts(api, authority)
    except cluster.MadeByKubeadm:
        return read_foreign(api, authority, view)
    if facts is not None or foreign_cluster.is_own(_read_api_server(view)):
        return facts
    return read_foreign(api, authority, view)


def _read_api_server(view: HostView) -> bytes:
    return view.read(API_SERVER) or b""


# A dead control plane costs ten seconds: a run that can do without it does not wait for it.

MAX_WAIT = 10.0
"""Seconds for which a new cluster waits for machines that may belong to another one."""


def discover(
    inventory: Inventory,
    connector: Connector,
    read_foreign: ReadForeign | None = None,
    *,
    corrected: bool = False,
) -> tuple[ConnectResult, Discovery]:
    """Connect to control planes and etcd machines, and find their cluster. Raise if it is beyond repair.

    `read_foreign`: the cluster may be one of another installer.
    Once the cluster is known, control planes that have not responded are left out of the first result.
    `corrected`: etcd has recorded the current addresses of its members.
    """
    planes = inventory.with_role("control_plane")
    reading = {machine.name: connector.connect_and_read(machine, read_control_plane) for machine in planes}
    etcd = connector.connect_all(inventory.with_role("etcd"))
    wait(reading.values(), return_when=FIRST_COMPLETED)
    wait(reading.values(), GRACE)
    wait([future for name, future in reading.items() if connector.has_connected(name)])
    while missing := [machine for machine in planes if not reading[machine.name].done()]:
        with waiting.probing():  # `_evaluate` confirms a failure.
            existing = first_ready_api(_finished(reading), read_foreign)
        if existing is not None and not _may_lead(missing, planes, existing):
            present = [machine for machine in planes if machine not in missing]
            reached, states = _combined(connector.connect_all(present), etcd), _finished(reading)
            verdict = Survey(inventory, reached).with_quorum
            if verdict.state is State.RUNNING and not (
                verdict.down
                or verdict.keys.wrong
                or verdict.keys.disputes
                or any(advice.unread_outsiders(verdict))
                or verdict.dropped
            ):
                found = _with_api(existing, verdict, states, reached, corrected=corrected)
                return _without_former_members(reached, found), found
        wait((reading[machine.name] for machine in missing), return_when=FIRST_COMPLETED)
    connected, states = _combined(connector.connect_all(planes), etcd), _finished(reading)
    require_same_time(connected.machines)
    read = _with_failures(connected, map_parallel(reading, lambda future: future.result())[1])
    survey = Survey(inventory, read)
    if (existing := _find_cluster(states, survey, read_foreign)) is not None:
        found = _with_api(existing, survey.with_quorum, states, read, corrected=corrected)
    else:
        if read_foreign is not None:
            _require_readable_foreign(states)
        read_others = functools.partial(_other_roles, inventory, connector)
        found = _without_api(survey, read, states, read_others, corrected=corrected)
    return _without_former_members(connected, found), found


def _without_former_members(connected: ConnectResult, found: Discovery) -> ConnectResult:
    """Let the machines fail whose members were dropped, so that neither a run nor its advice starts them."""
    verdict = found.verdict
    for machine, hint in advice.unread_outsiders(verdict):
        if found.cluster is None or found.cluster.has_trace_of(machine):
            machine.error.hint, machine.error.symptoms = hint, ()
        elif machine.role == "etcd":  # It has no Node, and the first `up` takes it out of the settings.
            machine.error.hint = f"unless {machine.name} is a new machine, {hint}"
    return _with_failures(connected, _find_failures(verdict, connected))


def _find_failures(verdict: Verdict, connected: ConnectResult) -> dict[str, errors.KubebootError]:
    """Return an error for each connected machine whose member was dropped, or whose files cannot be read."""
    failures = {each.name: each.error for each in verdict.evidence.unread}
    failures |= {name: advice.dropped_member(verdict, name) for name in verdict.dropped}
    return {each.name: failures[each.name] for each in connected.machines if each.name in failures}


def _with_failures(connected: ConnectResult, failures: Mapping[str, errors.KubebootError]) -> ConnectResult:
    """A machine that accepts the login, but cannot be read, has not shown that it is empty either."""
    machines = tuple(machine for machine in connected.machines if machine.name not in failures)
    return ConnectResult(machines, {**connected.failures, **failures})


def _other_roles(inventory: Inventory, connector: Connector) -> dict[Machine, str]:
    """Return the current cluster roles of the inventory's workers and load balancers that respond in time.

    --limit does not matter here: any of them may be a control plane that changed its group.
    """
    others = (machine for machine in inventory.machines if machine.role not in DISCOVERY_ROLES)
    reading = {machine: connector.connect_and_read(machine, role_in_cluster) for machine in others}
    done, _ = wait(reading.values(), MAX_WAIT)
    failed = {future for future in done if isinstance(future.exception(), errors.KubebootError)}
    for refused in (error for future in failed if isinstance(error := future.exception(), errors.Occupied)):
        raise refused
    return {machine: future.result() for machine, future in reading.items() if future in done - failed}


def _combined(planes: ConnectResult, etcd: ConnectResult) -> ConnectResult:
    return ConnectResult((*planes.machines, *etcd.machines), {**planes.failures, **etcd.failures})


def _finished(reading: Mapping[str, Future[ControlPlaneState]]) -> list[ControlPlaneState]:
    """Return the results that are available so far, in inventory order."""
    done = (future for future in reading.values() if future.done())
    return [future.result() for future in done if not isinstance(future.exception(), errors.KubebootError)]


def _may_lead(missing: Iterable[Machine], planes: tuple[Machine, ...], existing: Cluster) -> bool:
    """Return whether another workstation could use and lock a missing control plane as its lead.

    The lead is the first one with an API server. Those that the cluster reports as unavailable have none.
    """
    silent, lead = existing.facts.unavailable, planes.index(existing.lead.entry)
    return any(machine.address not in silent for machine in missing if planes.index(machine) < lead)
