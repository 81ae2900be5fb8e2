"""What the user's applications may lose during a command. The machines are asked, not the API."""

from __future__ import annotations

from collections.abc import Iterator

from tests.fakes.datacentre.centre import DataCentre, Result
from tests.fakes.datacentre.etcd import Etcd
from tests.fakes.datacentre.kubelet import Kubelet
from tests.fakes.datacentre.store import Store
from tests.model.commands import Command

_NEVER_WAIT = ("down", "reset", "restore", "etcd snapshot restore", "etcd recover", "upgrade abort")
_WITHOUT_WAITING = ("--undo", "--force")


def without_room(centre: DataCentre) -> set[Store]:
    """Return the clusters in which no running Node accepts applications now."""
    running = {each.node for each in centre.running(Kubelet)}

    def has_room(store: Store) -> bool:
        specs = (node["spec"] for name in running if (node := store.get("nodes", name)))
        return any(not spec.get("taints") and not spec.get("unschedulable") for spec in specs)

    return {store for store in centre.stores.values() if not has_room(store)}


def losses(centre: DataCentre, command: Command, result: Result, cramped: set[Store]) -> Iterator[str]:
    """Yield the violations. The clusters in `cramped` were without room at some moment of the command."""
    lacks_rights = command.name == "upgrade node" and command.cluster.members.get(command.on) == "worker"
    if lacks_rights or command.name in _NEVER_WAIT or any(each in command.line for each in _WITHOUT_WAITING):
        return
    for (store, name), (before, lowest, after) in result.availability.items():
        if not any(member.store is store for member in centre.running(Etcd)):
            continue  # A restore has replaced this data, which still lists the same pods.
        if lowest < before - 1 and store not in cramped:
            yield f"{name} lost {before - lowest} of its {before} replicas at once"
        if result.code == 0 and after < before and store not in without_room(centre):
            yield f"it reported success while {name} had only {after} of its {before} replicas"
