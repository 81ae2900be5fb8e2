"""An application that writes to every cluster that serves, and remembers what was acknowledged."""

from __future__ import annotations

import dataclasses

from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.etcd import DATABASE, Etcd
from tests.fakes.datacentre.machine import Machine
from tests.fakes.datacentre.store import Store


def quorums(centre: DataCentre) -> set[Store]:
    return {each.store for each in centre.running(Etcd) if each.is_ready()}


def serving(centre: DataCentre) -> set[Store]:
    return {each.store for each in centre.running(ApiServer) if each.store}


@dataclasses.dataclass
class Writer:
    centre: DataCentre
    acknowledged: set[str] = dataclasses.field(default_factory=set)
    dropped: set[str] = dataclasses.field(default_factory=set)
    """The writes that the operator has agreed to lose. A copy must stay nevertheless."""

    def write(self, *stores: Store) -> None:
        for store in stores or sorted(serving(self.centre), key=lambda each: each.id):
            name = f"order-{self.centre.next_number()}"
            store.ensure("v1", "ConfigMap", {"name": name, "namespace": "default"})
            self.acknowledged.add(name)

    def found_in(self, store: Store) -> set[str]:
        return {name for name in self.acknowledged if store.get("configmaps", f"default/{name}")}

    def keep_only(self, machine: Machine) -> None:
        """Agree to lose the writes that this machine's member does not have."""
        kept = self._decode(machine.content(f"/var/lib/etcd/{DATABASE}"))
        self.dropped = self.acknowledged - (self.found_in(kept) if kept else set())

    def on_disks(self) -> set[str]:
        """Return the writes that a database or a snapshot on some machine has."""
        files = (file.data for machine in self.centre.machines.values() for file in machine.files.values())
        return set().union(*map(self.found_in, filter(None, map(self._decode, files))))

    def _decode(self, data: bytes) -> Store | None:
        centre, key = self.centre, data.decode() if data.isdigit() else ""
        if key in centre.stopped:
            return centre.stopped[key].state
        return centre.stores.get(key) or centre.snapshots.get(data[-32:])
