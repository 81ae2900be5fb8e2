"""Chosen commands instead of random ones, with the checks of the model."""

from __future__ import annotations

import copy
from typing import Any, Self

from tests.fakes.datacentre.centre import KillPoint, Result
from tests.model import facts
from tests.model.commands import Command, Force, Inventory, Obstacle, Source, Way
from tests.model.estate import Estate
from tests.model.session import Session

_ANY_OUTCOME = (Obstacle("the test judges the outcome", "", Force.MAY_STOP),)


class Script(Session):
    def __init__(self, topology: str, neighbour: str = "small") -> None:
        super().__init__(Estate.of(topology, neighbour))
        self.cluster = self.estate.clusters[0]
        del self.cluster.wanted[facts.VERSION]

    def fork(self) -> Self:
        """Return an independent copy of the machines and of the model."""
        return copy.deepcopy(self, {id(self.centre): self.centre.fork()})

    def config(self, machines: Inventory | None = None, **settings: object) -> str:
        file = self.centre.config(machines or self.cluster.members, clusterName=self.cluster.name, **settings)
        return f"--config {file}"

    def fleet(
        self, line: str, machines: Inventory | None = None, kill: KillPoint | None = None, **more: Any
    ) -> Result:
        """Run a command on the workstation. It ends an unfinished one that begins with the same word."""
        cluster, word = self.cluster, line.split()[0]
        machines = machines or cluster.members
        command = Command(
            line,
            cluster,
            (Source(Way.FILE, cluster, machines),),
            members=machines if word in ("up", "restore") else None,
            ends=next((each for each in cluster.unfinished if each.line.split()[0] == word), None),
            obstacles=_ANY_OUTCOME,
            **more,
        )
        return self.execute(command, kill)

    def local(self, on: str, line: str, **more: Any) -> Result:
        self.cluster.is_converged = False
        return self.execute(Command(line, self.cluster, on=on, obstacles=_ANY_OUTCOME, **more))
