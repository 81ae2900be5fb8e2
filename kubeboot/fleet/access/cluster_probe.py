"""Reads over SSH which cluster some machines are in, before a command uses them.

The command takes over the logins, including failed and unfinished ones. It therefore logs in only once, and
cannot use a machine that responded too late for the comparison.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait

from kubeboot.base import errors
from kubeboot.cluster.machine import affiliation, named_cluster
from kubeboot.cluster.machine.named_cluster import Found, Named
from kubeboot.fleet.access.connect import GRACE, Connector, map_all
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.access.login import LoginPrompter
from kubeboot.inventory.model import Machine

_Reading = Future[tuple[ConnectedMachine, Found | None]]


@dataclasses.dataclass(frozen=True)
class Survey:
    """The clusters that the machines are in. If none is found, all have responded or failed."""

    found: tuple[Found, ...]
    failures: Mapping[str, errors.KubebootError]
    machines: tuple[ConnectedMachine, ...] = ()
    """Those that were read."""

    @property
    def has_drill(self) -> bool:
        """Whether a machine runs a restore drill, which is no cluster, but does not leave it empty."""
        files = map_all(
            {each.name: each for each in self.machines}, lambda m: affiliation.read_files(m.view())
        )
        return any(each.is_drill for each in files.values())


@contextlib.contextmanager
def probing(
    machines: Sequence[Machine],
    prompter: LoginPrompter,
    named: Sequence[Named],
    meanwhile: Callable[[Callable[[], bool]], None] = lambda is_over: None,
    on_found: Callable[[Found], None] = lambda cluster: None,
) -> Iterator[Survey]:
    """Raise Occupied if a machine is not in the named cluster. The logins last until the block ends."""
    prompter.expect(machines)
    with Connector(lambda event: None, prompter, takes_over=False) as connector:
        readings = [connector.connect_and_read(machine, _read) for machine in machines]
        meanwhile(lambda: all(each.done() for each in readings))
        while (pending := [each for each in readings if not each.done()]) and not any(_results(readings)):
            wait(pending, return_when=FIRST_COMPLETED)
        wait(readings, GRACE)
        found = tuple(filter(None, _results(readings)))
        has_id = any(each.id for each in found)

        def compare(cluster: Found | None) -> None:
            if cluster and (cluster.id or not has_id):  # `affiliation` decides about the others.
                named_cluster.require_same(named, cluster)

        def take_over(reading: _Reading) -> ConnectedMachine:
            connected, cluster = reading.result()
            if cluster:
                on_found(cluster)
            compare(cluster)
            return connected

        for each in found:
            on_found(each)
        for each in found:
            compare(each)
        failures = {}
        for machine, reading in zip(machines, readings, strict=True):
            prompter.started[machine] = functools.partial(take_over, reading)
            if reading.done() and isinstance(error := reading.exception(), errors.KubebootError):
                failures[machine.name] = error
        read = (each.result()[0] for each in readings if each.done() and each.exception() is None)
        yield Survey(found, failures, tuple(read))


def _read(machine: ConnectedMachine) -> tuple[ConnectedMachine, Found | None]:
    return machine, named_cluster.read_machine(machine.view(), machine.name)


def _results(readings: Iterable[_Reading]) -> list[Found | None]:
    done = (each for each in readings if each.done())
    return [each.result()[1] for each in done if not isinstance(each.exception(), errors.KubebootError)]
