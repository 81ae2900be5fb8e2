"""Observe which lab machines have a virtual IPv4 address."""

from __future__ import annotations

import dataclasses
import itertools
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.support.harness import Lab, eventually, repeatedly
from tests.e2e.support.power import container

Samples = list[tuple[float, frozenset[str]]]
"""Points in time, each with the names of the machines that had the address."""


@dataclasses.dataclass(frozen=True)
class VirtualIP:
    """A virtual IP in the lab's network. The kernel reports who has it, even for a frozen machine."""

    lab: Lab

    @property
    def address(self) -> str:
        return self.lab["cp-1"].address.rpartition(".")[0] + ".100"

    def holders(self) -> frozenset[str]:
        return self._holders(self._tables())

    def holder(self) -> str:
        """Return the only machine that has the address."""
        found = self.holders()
        assert len(found) == 1, found
        return next(iter(found))

    def await_move(self, away: str) -> float:
        """Wait until another machine has the address, even if `away` still has it. Return the seconds."""
        return eventually(f"the virtual IP to move from {away}", 60, lambda: self.holders() - {away})

    @contextmanager
    def watched(self) -> Iterator[Samples]:
        """Record which machines have the address, twenty times per second during the block."""
        seen: Samples = []
        tables = self._tables()
        with repeatedly(lambda: seen.append((time.monotonic(), self._holders(tables))), 0.05):
            yield seen

    def _tables(self) -> dict[str, Path]:
        """Return the path of each machine's routing table, which lists its addresses."""
        names = {machine.name: container(self.lab, machine) for machine in self.lab.machines}
        pids = subprocess.check_output(("docker", "inspect", "-f", "{{.State.Pid}}", *names.values())).split()
        return {name: Path(f"/proc/{int(pid)}/net/fib_trie") for name, pid in zip(names, pids, strict=True)}

    def _holders(self, tables: dict[str, Path]) -> frozenset[str]:
        return frozenset(name for name, table in tables.items() if self._is_in(table))

    def _is_in(self, table: Path) -> bool:
        try:
            pairs = itertools.pairwise(table.read_text().splitlines())
        except OSError:  # The machine is powered off.
            return False
        return any(line.strip() == f"|-- {self.address}" and "LOCAL" in below for line, below in pairs)


def shared(seen: Samples) -> float:
    """Return the number of seconds for which more than one machine had the address."""
    return sum(b[0] - a[0] for a, b in itertools.pairwise(seen) if len(a[1]) > 1)
