"""An application that writes to every cluster that serves, and remembers what was acknowledged."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.etcd import Etcd
from tests.fakes.datacentre.store import Store


def quorums(centre: DataCentre) -> set[Store]:
    return {each.store for each in centre.running(Etcd) if each.is_ready()}


def serving(centre: DataCentre) -> set[Store]:
    return {each.store for each in centre.running(ApiServer) if each.store}


@dataclasses.dataclass
class Writer:
    centre: DataCentre
    acknowledged: set[str] = dataclasses.field(default_factory=set)

    def write(self, *stores: Store) -> None:
        for store in stores or sorted(serving(self.centre), key=lambda each: each.id):
            name = f"order-{self.centre.next_number()}"
            store.ensure("v1", "ConfigMap", {"name": name, "namespace": "default"})
            self.acknowledged.add(name)

    def found_in(self, store: Store) -> set[str]:
        return {name for name in self.acknowledged if store.get("configmaps", f"default/{name}")}

    def on_disks(self) -> set[str]:
        """Return the writes that a database or a snapshot on some machine has."""
        return set().union(*map(self.found_in, self._stored()))

    def _stored(self) -> Iterator[Store]:
        centre = self.centre
        for data in (file.data for machine in centre.machines.values() for file in machine.files.values()):
            key = data.decode() if data.isdigit() else ""
            if key in centre.stopped:
                yield centre.stopped[key].state
            elif store := centre.stores.get(key) or centre.snapshots.get(data[-32:]):
                yield store
