"""How many replicas of each application really serve. It asks the machines, not the statuses in the API."""

from __future__ import annotations

import collections
from typing import TYPE_CHECKING, NamedTuple

from tests.fakes.datacentre import pods
from tests.fakes.datacentre.store import Store

if TYPE_CHECKING:
    from tests.fakes.datacentre.centre import DataCentre


class Replicas(NamedTuple):
    """The serving replicas when a command began, at their fewest, and when it ended."""

    before: int
    lowest: int
    after: int


Availability = dict[tuple[Store, str], Replicas]
"""By cluster and `namespace/app`."""


def serving(centre: DataCentre) -> collections.Counter[tuple[Store, str]]:
    """Count the containers that run and are ready, unless their pod is being deleted."""
    stores = dict.fromkeys(centre.stores.values())
    return collections.Counter(
        (store, container.workload)
        for machine in centre.machines.values()
        for uid, container in machine.pod_containers.items()
        if container.workload and container.is_ready(centre.now)
        for store in stores
        if (pod := store.get("pods", container.pod))
        if pod["metadata"]["uid"] == uid and not pods.is_terminating(pod)
    )


def begin(centre: DataCentre) -> Availability:
    return {key: Replicas(count, count, count) for key, count in serving(centre).items()}


def update(centre: DataCentre, record: Availability) -> None:
    now = serving(centre) if record else collections.Counter()
    record |= {key: Replicas(old.before, min(old.lowest, now[key]), now[key]) for key, old in record.items()}
