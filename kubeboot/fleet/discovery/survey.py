"""Reads all control planes and etcd machines over SSH, so that `verdict.decide` can judge the cluster."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base import errors, retries, waiting
from kubeboot.cluster.machine import cluster_access
from kubeboot.cluster.machine.run_plan import describe_lock_holder
from kubeboot.cluster.state import current_data, holding, verdict
from kubeboot.cluster.state.holding import ETCD, Holding, Listed, Past, Program
from kubeboot.cluster.state.verdict import Evidence, State, Unread, Verdict
from kubeboot.engine import journal
from kubeboot.fleet.access.connect import DISCOVERY_ROLES, Connector, ConnectResult, map_parallel
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import key_review, owners_etcd
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.etcd import etcd_client
from kubeboot.kube.etcd.etcd_api import knows_leader
from kubeboot.pki import addresses

_TOO_SLOW = errors.Unreachable("it has not responded yet")


class Survey:
    """The evidence of one command. It is read in the background, because a healthy cluster can go ahead."""

    def __init__(self, inventory: Inventory, connected: ConnectResult) -> None:
        self._listed = {each.name: each for each in inventory.machines if each.role in DISCOVERY_ROLES}
        self._machines = {each.name: each for each in connected.machines if each.name in self._listed}
        self._failures = connected.failures
        pool = ThreadPoolExecutor(1, thread_name_prefix="survey")
        self._evidence = pool.submit(self._read)
        pool.shutdown(wait=False)
        self._election: waiting.Deadline | None = None
        """Ends when a missing leader can no longer be explained by an election."""
        self._is_busy = False
        """Whether another run has been seen. Trying its locks again could take one that it needs next."""

    @functools.cached_property
    def with_quorum(self) -> Verdict:
        """The verdict if an API server is ready."""
        return verdict.decide(dataclasses.replace(self._evidence.result(), has_quorum=True))

    def without_api(self) -> Verdict:
        """Return the verdict now that no API server is ready."""
        return self.with_quorum if self._has_leader() else verdict.decide(self._evidence.result())

    def report(self, *, has_api: bool) -> Verdict | errors.Occupied:
        """Return the verdict for a command that has already waited, or the error for another active run."""
        return self.with_quorum if has_api else self.find_other_run() or self.without_api()

    def shows_cause(self) -> bool:
        """Return whether the files or etcd's status show that waiting for an API server is in vain."""
        found = self.with_quorum
        is_possible = found.may_respond and found.state not in (State.UNFINISHED, State.LOST, State.DISPUTED)
        if is_possible and not self._stays_without_leader():
            return False
        self._is_busy = self._is_busy or self.find_other_run() is not None
        return not self._is_busy

    def find_other_run(self) -> errors.Occupied | None:
        """Return the error for a run that has locked a machine. What it has stopped is not damaged."""
        used = (each.name for each in self._evidence.result().read if each.past is not Past.EMPTY)
        return next(filter(None, (_try_lock(self._machines[name]) for name in used)), None)

    def _stays_without_leader(self) -> bool:
        if not self.with_quorum.voters or self._has_leader() is not False:
            self._election = None
            return False
        self._election = self._election or waiting.Deadline(retries.SHORT, clock=retries.CLOCK)
        return not self._election.remaining

    def _has_leader(self) -> bool | None:
        """Ask the members that are not dropped. Return None if one runs, but none tells its status."""
        found = self.with_quorum
        members = [each for each in found.holders if each.name not in found.dropped and each.may_run(ETCD)]
        answers, _ = map_parallel({each.name: each for each in members}, self._knows_leader)
        if not answers and any(each.programs[ETCD] is Program.RUNNING for each in members):
            return None
        return any(answers.values())

    def _knows_leader(self, member: Holding) -> bool:
        (url,) = etcd_client.client_urls([addresses.loopback(next(iter(member.addresses), "127.0.0.1"))])
        with waiting.probing():
            return knows_leader(self._connect(member.name).status(url))

    def _connect(self, name: str) -> etcd_client.Client:
        host = self._machines[name].host
        return cluster_access.connect_etcd(cluster_access.read_etcd_credentials(host), (), dialler=host.dial)

    def _read(self) -> Evidence:
        found, failures = map_parallel(self._machines, _read_holding)
        peers = {each.role: each for each in found.values() if each.settings}
        lost = {n: self._machines[n] for n, each in found.items() if not each.settings and each.role in peers}
        again, failed = map_parallel(lost, lambda machine: _read_holding(machine, peers[machine.role]))
        failures = {**self._failures, **failures, **failed}
        evidence = _evidence(self._listed, self._with_leaders(found | again), failures)
        return key_review.with_usage(evidence, self._machines.values())

    def _with_leaders(self, found: dict[str, Holding]) -> dict[str, Holding]:
        """Ask the running members for their leaders, if there may be more than one cluster."""
        if len([*current_data.divide([*found.values()])]) < 2:
            return found
        running = {name: each for name, each in found.items() if each.programs.get(ETCD) is Program.RUNNING}
        answers, _ = map_parallel(running, self._knows_leader)
        return found | {name: dataclasses.replace(found[name], has_leader=answers[name]) for name in answers}


def begin(inventory: Inventory, connector: Connector) -> Survey:
    """Connect to the inventory's control planes and etcd machines, and begin to read them."""
    servers = [each for each in inventory.machines if each.role in DISCOVERY_ROLES]
    if owners_etcd.is_in_inventory(inventory, connector):
        inventory = owners_etcd.without_members(inventory)
        servers = list(inventory.with_role("control_plane"))
    reached, failures = map_parallel({each.name: each for each in servers}, connector.reuse)
    return Survey(inventory, ConnectResult(tuple(reached.values()), failures))


def _try_lock(machine: ConnectedMachine) -> errors.Occupied | None:
    try:
        with machine.host.lock(journal.LOCK, describe_lock_holder("status")):
            return None
    except errors.KubebootError as error:
        return error if isinstance(error, errors.Occupied) else None


def _describe(machine: Machine) -> Listed:
    names = tuple(filter(None, (machine.address, machine.access.host)))
    node_name = (machine.node_name or machine.name).lower()
    return Listed(name=machine.name, role=machine.role, node_name=node_name, addresses=names)


def _read_holding(machine: ConnectedMachine, peer: Holding | None = None) -> Holding:
    return holding.read(machine.view(), machine.facts, _describe(machine.entry), peer)


def _evidence(
    listed: Mapping[str, Machine], found: Mapping[str, Holding], failures: Mapping[str, errors.KubebootError]
) -> Evidence:
    read = [name for name in listed if name in found and name not in failures]
    unread = (
        Unread(**vars(_describe(machine)), error=failures.get(name, _TOO_SLOW))
        for name, machine in listed.items()
        if name not in read
    )
    return Evidence(tuple(found[name] for name in read), tuple(unread))
