"""A large simulated cluster with applications, on which each command runs in a copy of the process."""

from __future__ import annotations

import contextlib
import dataclasses
import gc
import multiprocessing
import re
import shutil
import time
from collections.abc import Mapping
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from tests.bench import scale_objects, scale_ssh
from tests.bench.machines import Failed
from tests.bench.scale_api import Traffic
from tests.bench.scale_applications import Applications
from tests.fakes.datacentre import boundary, machine, threads
from tests.fakes.datacentre.clusters import OLD
from tests.fakes.datacentre.large import LargeCentre

BOOT = 60.0
PLANES = ("cp-1", "cp-2", "cp-3")
_TOP = 6


@dataclasses.dataclass(frozen=True)
class Cost:
    """`requests` are those other than watches. `memory` and `cpu` include the simulation's own."""

    code: int
    requests: int
    watches: int
    bytes: int
    seconds: int
    memory: int
    cpu: float
    batches: list[int]
    evictions: int
    lines: int
    top: list[tuple[str, int, int, str]]
    """The commonest and the largest kinds of requests, with their number, bytes and commonest callers."""


def _timing() -> contextlib.AbstractContextManager[None]:
    """Waits poll as often as they really would."""
    return boundary.replacing(
        (machine, "_BOOT_SECONDS", BOOT),
        (threads, "_LONGEST_JUMP", 1.0),
        (threads, "_LONGEST_COMMAND", 72 * 3600.0),
    )


class Cluster:
    def __init__(self, size: int) -> None:
        workers = [f"w-{number + 1}" for number in range(size - len(PLANES))]
        self._names, centre, padding = " ".join((*PLANES, *workers)), LargeCentre(), scale_objects.padding()
        for name in (*PLANES, *workers):
            centre[name].padding = padding
        config = centre.config(self._names, kubernetesVersion=OLD, networking={"podSubnet": "10.240.0.0/13"})
        with _timing():
            created = centre.run(f"up --config {config}")
        if created.code:
            raise Failed(f"the cluster was not created\n{created.text[-3000:]}")
        centre.run_timers()
        self._centre, self.applications = centre, Applications(centre, workers)
        centre.on_tick = self.applications.advance
        centre.wait()

    def measure(self, line: str, settings: Mapping[str, object]) -> tuple[Cost, str]:
        """Return the cost and the output of a command. The cluster stays as it is."""
        receiver, sender = multiprocessing.Pipe(duplex=False)
        child = multiprocessing.get_context("fork").Process(target=self._run, args=(line, settings, sender))
        child.start()
        sender.close()
        try:
            return receiver.recv()
        except EOFError:
            raise Failed(f"`{line}` has crashed") from None
        finally:
            child.kill()
            child.join()

    def _run(self, line: str, settings: Mapping[str, object], sender: Connection) -> None:
        centre, traffic = self._centre, Traffic(self.applications)
        centre.copy_directory()
        gc.freeze()
        gc.set_threshold(300_000, 10, 10)  # as in kubeboot.cli.main, which affects both memory and time
        memory, cpu, began = _memory("VmRSS"), time.process_time(), centre.now
        try:
            with _timing(), scale_ssh.pooled(), traffic.counted():
                result = centre.run(f"{line} --config {centre.config(self._names, **settings)}")
        finally:
            shutil.rmtree(centre.directory)
        watches = sum(count for kind, count in traffic.requests.items() if kind.startswith("watch"))
        cost = Cost(
            result.code,
            traffic.requests.total() - watches,
            watches,
            traffic.bytes.total(),
            round(centre.now - began),
            _memory("VmHWM") - memory,
            round(time.process_time() - cpu, 1),
            traffic.batches,
            self.applications.evictions,
            len(result.text.splitlines()),
            _top(traffic),
        )
        sender.send((cost, result.text))


def _top(traffic: Traffic) -> list[Any]:
    common = [kind for kind, _ in traffic.requests.most_common() if not kind.startswith("watch")]
    kinds = dict.fromkeys((*common[:_TOP], *dict(traffic.bytes.most_common(_TOP))))
    callers = {
        kind: "; ".join(f"{count} {name}" for name, count in traffic.callers[kind].most_common(3))
        for kind in kinds
    }
    return [(kind, traffic.requests[kind], traffic.bytes[kind], callers[kind]) for kind in kinds]


def _memory(field: str) -> int:
    """Return bytes. A new process starts with its parent's current memory as its peak."""
    return int(re.findall(rf"{field}:\s*(\d+)", Path("/proc/self/status").read_text())[0]) * 1024
