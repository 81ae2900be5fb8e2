"""The pools of a run's machines, and how many machines of each pool it may disrupt at once."""

from __future__ import annotations

import collections
import dataclasses
from collections.abc import Callable, Collection, Iterable, Mapping

from kubeboot.config import pools
from kubeboot.config.spec import Pool
from kubeboot.fleet.options import share_of
from kubeboot.inventory.model import Machine


@dataclasses.dataclass(frozen=True)
class PoolLimits:
    """A claim can add limits to a machine, but raises none of a pool that has listed machines."""

    limits: Mapping[str, int] = dataclasses.field(default_factory=dict)
    pools_of: Callable[[str], Collection[str]] = lambda machine: ()
    replaces_default: bool = False
    """Whether a larger limit counts instead of the command's, which the user has not set."""

    def fit(self, machines: Iterable[str]) -> list[str]:
        """Return the first of these machines, and each further one for which all its pools have room."""
        taken, found = collections.Counter[str](), []
        for machine in machines:
            if all(taken[pool] < limit for pool, limit in self.of(machine).items()):
                taken.update(self.of(machine).keys())
                found.append(machine)
        return found

    def batch_size(self, machine: str, size: int) -> int:
        """Return the size of the largest batch that may have this machine. `size` is the command's."""
        return max(size, min(self.of(machine).values(), default=0)) if self.replaces_default else size

    def of(self, machine: str) -> Mapping[str, int]:
        """Return the limits of a machine's pools."""
        return {pool: limit for pool, limit in self.limits.items() if pool in self.pools_of(machine)}


def count(defined: Mapping[str, Pool], machines: Collection[Machine]) -> dict[str, int]:
    """Return the limit of each pool that has one, as a number of machines."""

    def size(pool: str) -> int:
        members = [each for each in machines if pool in pools.names(each.role, each.placement)]
        return sum(pool in each.placement.listed for each in members) or len(members)

    shares = {name: pool.max_unavailable for name, pool in defined.items() if pool.max_unavailable}
    return {name: share_of(str(share), size(name)) for name, share in shares.items()}
