"""Weighs what a worker's files and its Node say, before the CA or an administrator's rights act on it."""

from __future__ import annotations

import dataclasses
import hashlib
from collections.abc import Iterator

from kubeboot.components.credentials import worker_names
from kubeboot.components.kubelet import config
from kubeboot.components.node import pool_markers
from kubeboot.config import pool_marks, pools
from kubeboot.config.node import NodeSettings
from kubeboot.config.pool_marks import Taint
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.access.discovered import OnProbation
from kubeboot.fleet.discovery import members, record
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.pki.addresses import is_ip

_OWN_TAINT = "kubeboot.node-restriction.kubernetes.io/taint-"
"""The start of a label that marks a taint as kubeboot's. No kubelet can write it."""


def with_refused_names(
    node: NodeSettings, spec: ClusterSpec, entry: Machine, cluster: Cluster, inventory: Inventory
) -> NodeSettings:
    """Add the reasons for which the worker's certificate may not have its name or one of its addresses."""
    peers = cluster.surroundings.peers
    labels = next((peer.labels for peer in peers if peer.name == node.name), {})
    recorded = config.recorded_addresses(labels)
    listed = () if isinstance(entry, OnProbation) else _named_by(entry)
    confirmed = {*recorded, *listed, *((node.name,) if recorded and not is_ip(node.name) else ())}
    servers = [m for m in inventory.machines if m.role != "worker" and not isinstance(m, OnProbation)]
    rule = worker_names.of_cluster(
        spec,
        (
            *(address for address, _ in cluster.facts.control_planes),
            *(peer.name for peer in peers if peer.control_plane and peer.name != node.name),
            *(name for each in servers if each.role == "control_plane" for name in _server_names(each)),
        ),
        (name for each in servers if each.role != "control_plane" for name in _server_names(each)),
    )
    names = tuple(filter(None, (node.name, node.address, node.ipv6_address)))
    doubtful = {name for name in names if worker_names.canonical(name) not in confirmed}
    owners = dict(_owners(node.name, entry, peers, inventory)) if doubtful else {}
    refusals = {name: rule.refusal(name, owners, is_confirmed=name not in doubtful) for name in names}
    for current in set(recorded).intersection(listed):  # The machine has not moved.
        for name in (each for each in doubtful if is_ip(each) and (":" in each) == (":" in current)):
            refusals[name] = refusals[name] or f"{name} differs from the recorded address, {current}"
    return dataclasses.replace(
        node, refused_names=tuple((name, why) for name, why in refusals.items() if why)
    )


def _named_by(entry: Machine) -> tuple[str, ...]:
    texts = (members.node_name(entry), *members.listed_addresses(entry), entry.node.ipv6_address)
    return tuple(worker_names.canonical(text) for text in texts if text)


def _server_names(entry: Machine) -> tuple[str, ...]:
    """The address of a login may be that of a gateway, which all machines share."""
    return members.node_name(entry), entry.address or ""


def _owners(
    name: str, entry: Machine, peers: tuple[NodeInfo, ...], inventory: Inventory
) -> Iterator[tuple[str, str]]:
    for peer in (each for each in peers if each.name != name):
        for address in (*peer.addresses, *config.recorded_addresses(peer.labels)):
            yield worker_names.canonical(address), peer.name
    for other in (each for each in inventory.machines if each.name != entry.name):
        for text in filter(None, (other.address, other.access.host)):
            yield worker_names.canonical(text), other.name


def with_own_taints(node: NodeSettings, machine: ConnectedMachine, cluster: Cluster) -> NodeSettings:
    """For a worker whose taints the configuration sets: remove only the former ones that kubeboot has set.

    Its kubelet's files list those, but the worker can add any other. The stored inventory confirms a taint
    that has no label yet.
    """
    peer = cluster.node_of(machine.facts) or NodeInfo(node.name)
    present = dict.fromkeys((*peer.taints, *node.former_taints))
    marked = [taint for taint in present if _label(taint) in peer.labels]
    unmarked = [taint for taint in node.former_taints if taint not in (*marked, *node.taints)]
    stored = _stored_taints(cluster, peer.name) if unmarked else ()
    own = dict.fromkeys(map(_label, node.taints), "")
    return dataclasses.replace(
        node,
        labels=(*node.labels, *own.items()),
        former_labels=(
            *node.former_labels,
            *(name for name in peer.labels if name.startswith(_OWN_TAINT) and name not in own),
        ),
        former_taints=(*marked, *(taint for taint in unmarked if taint in stored)),
        doubtful_taints=tuple(taint for taint in unmarked if taint not in stored),
    )


def with_former_marks(node: NodeSettings, machine: ConnectedMachine, cluster: Cluster) -> NodeSettings:
    """Confirm the labels and taints that a worker's files have from a pool, and that it no longer gets.

    They are removed if the user has taken them from a pool, or has moved the machine out of that pool.
    """
    peer = cluster.node_of(machine.facts) or NodeInfo(node.name)
    marks, present = node.marks, pool_marks.join(peer.labels, peer.taints)
    claimed = marks.doubtful.intersection(present) - pool_markers.recorded(present)
    lost = {name for name, _ in marks.dropped.intersection(present.items())}
    confirmed = lost | pool_markers.recorded(present, pool_markers.DROPPED)
    if node.pools.trusted and claimed - confirmed:
        confirmed |= {name for name, value in _stored_marks(cluster, peer.name) if present.get(name) == value}
    markers = (
        *(key for key in peer.labels if key.startswith(pool_markers.PREFIX)),
        *map(pool_markers.marker, lost),
    )
    return dataclasses.replace(
        node,
        marks=dataclasses.replace(marks, former=claimed & confirmed, doubtful=claimed - confirmed),
        former_labels=(*node.former_labels, *sorted(set(markers))),
    )


def _stored_marks(cluster: Cluster, name: str) -> Iterator[tuple[str, str]]:
    """A machine that the user lists for the first time may have joined any pool."""
    stored, entry = cluster.facts.spec.pools, _stored_entry(cluster, name)
    is_listed = entry is not None and entry.placement.is_listed
    for pool in pools.names("worker", entry.placement) if entry and is_listed else stored:
        yield from pool_marks.of(stored[pool]).items() if pool in stored else ()


def _stored_entry(cluster: Cluster, name: str) -> Machine | None:
    return next(
        (each for each in members.read_stored(cluster.api) if members.recorded_name(each) == name), None
    )


def _label(taint: Taint) -> str:
    return _OWN_TAINT + hashlib.sha256("\n".join(taint).encode()).hexdigest()[:32]


def _stored_taints(cluster: Cluster, name: str) -> tuple[Taint, ...]:
    if (entry := _stored_entry(cluster, name)) is None:
        return ()
    taints = record.read_node_options(cluster.api).taints if entry.node.taints is None else entry.node.taints
    return tuple((taint.key, taint.value, taint.effect) for taint in taints or ())
