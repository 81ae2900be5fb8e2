"""The process that tests/bench/workloads measures: the waits of `os reboot`, without any work on machines.

It reads its settings as JSON from stdin, and prints its usage as JSON.
"""

from __future__ import annotations

import collections
import contextlib
import gc
import itertools
import json
import re
import sys
import time
import types
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from kubeboot.actions.options import WorkloadOptions
from kubeboot.actions.workloads.guard import WorkloadGuard
from kubeboot.fleet.runs.disruptions import Disruptions
from kubeboot.fleet.runs.results import MachineResults
from kubeboot.kube.clients import client, http


def run(given: Mapping[str, Any]) -> dict[str, Any]:
    """Reboot the simulated Nodes in batches. Return the growth of the memory, and the seconds by phase."""
    session = http.Session(http.Endpoint(given["server"], given["authority"].encode()))
    api, events = client.Client(session), list[object]()
    tasks: list[Any] = [
        types.SimpleNamespace(name=name, on=name, node=types.SimpleNamespace(name=name, is_node=True))
        for name in given["nodes"]
    ]
    guard = WorkloadGuard(api, "os", WorkloadOptions(), events.append)
    disruptions = Disruptions(guard, MachineResults(events.append), tasks[0].name)
    seconds: dict[str, float] = collections.defaultdict(float)

    @contextlib.contextmanager
    def phase(name: str) -> Iterator[None]:
        began = time.monotonic()
        yield
        seconds[name] += time.monotonic() - began

    def require(problem: str | None) -> None:
        if problem:
            sys.exit(f"{problem}: {events[-1]}")

    api.get("v1", "ConfigMap", "absent", "default")  # the first request imports the HTTP library
    memory, cpu = _memory("VmRSS"), time.process_time()
    disruptions.begin(tasks)
    batches = itertools.islice(disruptions.batches(tasks, given["size"]), given["batches"])
    while True:
        with phase("choosing batches"):
            batch = next(batches, None)
        if batch is None:
            break
        with phase("recording workloads"):
            require(disruptions.before(batch))
            for task in batch:
                guard.before_reboot(task.on)
        session.request("POST", "/reboot", json.dumps([task.on for task in batch]).encode())
        with phase("waiting"):
            require(disruptions.after(batch))
    require(disruptions.finish())
    return {
        "memory": _memory("VmHWM") - memory,
        "cpu": round(time.process_time() - cpu, 1),
        "seconds": {name: round(took, 1) for name, took in seconds.items()},
    }


def _memory(field: str) -> int:
    """Return bytes. `ru_maxrss` would include the peak of the parent, which holds the whole cluster."""
    return int(re.findall(rf"{field}:\s*(\d+)", Path("/proc/self/status").read_text())[0]) * 1024


if __name__ == "__main__":
    gc.set_threshold(50_000, 20, 20)  # as in kubeboot.cli.main, which affects both memory and time
    print(json.dumps(run(json.load(sys.stdin))))
