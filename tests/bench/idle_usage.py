"""A machine's CPU time and memory, in total and by process, read from outside without adding load."""

from __future__ import annotations

import dataclasses
import os
import statistics
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from tests.bench.machines import Machine

WHOLE = "whole machine"
WITHOUT_FILES = "whole machine without page cache"
SHORT_LIVED = "short-lived processes"
_TICKS = os.sysconf("SC_CLK_TCK")
_GROUPS = "/sys/fs/cgroup"
_MEMORY = (
    ("memory/memory.usage_in_bytes", "memory/memory.stat", "total_"),
    ("memory.current", "memory.stat", ""),
)
"""For cgroup v1 and v2: the memory usage file, the statistics file, and the prefix of its field names."""
_SHELLS = ("sh", "bash", "dash")


@dataclasses.dataclass(frozen=True)
class Process:
    """`own` and `children` are seconds of CPU time; only children that have exited count."""

    name: str
    parent: int
    started: str
    own: float = 0.0
    children: float = 0.0


_UNBORN = Process("", 0, "")


@dataclasses.dataclass(frozen=True)
class Moment:
    """A snapshot of a machine: the CPU seconds used so far, and its processes by PID."""

    at: float
    total: float
    processes: Mapping[int, Process]


@dataclasses.dataclass(frozen=True)
class Usage:
    """CPU usage in percent of a core and memory in MiB, by process name.

    `short_lived` is the CPU usage of processes that exited too soon to be observed, keyed by the process that
    reaped them.
    """

    cpu: Mapping[str, float]
    short_lived: Mapping[str, float]
    memory: Mapping[str, float]


def measure(machines: Mapping[str, Machine], seconds: float) -> dict[str, Usage]:
    """Measure the CPU time of several machines at once for `seconds`, then measure their memory."""
    before = {name: look(machine) for name, machine in machines.items()}
    time.sleep(seconds)
    after = {name: look(machine) for name, machine in machines.items()}
    return {
        name: Usage(*processor(before[name], after[name]), memory(machine))
        for name, machine in machines.items()
    }


def look(machine: Machine) -> Moment:
    return Moment(time.monotonic(), _total(machine), dict(_processes(machine)))


def _total(machine: Machine) -> float:
    """Return the CPU seconds of the machine's cgroup, which include every process that ever ran there."""
    if used := machine.read(f"{_GROUPS}/cpuacct/cpuacct.usage"):
        return int(used) / 1e9
    return _fields(machine.read(f"{_GROUPS}/cpu.stat"))["usage_usec"] / 1e6


def _fields(text: bytes | None) -> dict[str, int]:
    return {name: int(value) for name, value in map(str.split, (text or b"").decode().splitlines())}


def _processes(machine: Machine) -> Iterator[tuple[int, Process]]:
    for pid in _ids(machine):
        if stat := machine.read(f"/proc/{pid}/stat"):
            head, _, tail = stat.decode(errors="replace").rpartition(")")
            fields = tail.split()
            own, children = (sum(map(int, fields[n : n + 2])) / _TICKS for n in (11, 13))
            name = _name(head.partition("(")[2], machine.read(f"/proc/{pid}/cmdline") or b"")
            yield pid, Process(name, int(fields[1]), fields[19], own, children)


def _ids(machine: Machine) -> list[int]:
    return [int(entry.name) for entry in (machine.root / "proc").iterdir() if entry.name.isdigit()]


def _name(short: str, command: bytes) -> str:
    """Return a process's full name, which the kernel cuts to 15 characters, or its shell script's name."""
    words = command.decode(errors="replace").split("\0")
    program = words[0].rpartition("/")[2]
    if short in _SHELLS and words[1:] and words[1].startswith("/"):
        return words[1].rpartition("/")[2]
    return program if program.startswith(short) else short


def processor(before: Moment, after: Moment) -> tuple[dict[str, float], dict[str, float]]:
    """Return the percent of a core used between two snapshots, in two mappings.

    The first is by process. The second covers short-lived processes, keyed by the process that reaped them.
    """
    own: defaultdict[str, float] = defaultdict(float)
    waited: defaultdict[str, float] = defaultdict(float)
    for pid, process in after.processes.items():
        earlier = before.processes.get(pid, _UNBORN)
        known = earlier if earlier.started == process.started else _UNBORN
        own[process.name] += process.own - known.own
        waited[process.name] += process.children - known.children
    for pid, process in before.processes.items():
        if not _lives(pid, before, after) and (heir := _heir(process, before, after)):
            waited[heir] -= process.own + process.children
    total = after.total - before.total
    percent = 100 / (after.at - before.at)
    cpu = {WHOLE: total, SHORT_LIVED: max(0.0, total - sum(own.values())), **own}
    return (
        {name: seconds * percent for name, seconds in cpu.items()},
        {name: seconds * percent for name, seconds in waited.items() if seconds > 0},
    )


def _lives(pid: int, before: Moment, after: Moment) -> bool:
    return pid in after.processes and after.processes[pid].started == before.processes[pid].started


def _heir(process: Process, before: Moment, after: Moment) -> str | None:
    """Return the nearest surviving ancestor, which has inherited the CPU time of its exited descendants."""
    while process.parent in before.processes:
        if _lives(process.parent, before, after):
            return after.processes[process.parent].name
        process = before.processes[process.parent]
    return None


def memory(machine: Machine) -> dict[str, float]:
    """Return the working set as Kubernetes counts it, and the PSS of each process, in MiB."""
    found: defaultdict[str, float] = defaultdict(float)
    for pid, process in _processes(machine):
        for line in (machine.read(f"/proc/{pid}/smaps_rollup") or b"").decode().splitlines():
            if line.startswith("Pss:"):
                found[process.name] += int(line.split()[1]) / 1024
    return {**_whole(machine), **found}


def _whole(machine: Machine) -> dict[str, float]:
    for current, parts, prefix in _MEMORY:
        if used := machine.read(f"{_GROUPS}/{current}"):
            files = _fields(machine.read(f"{_GROUPS}/{parts}"))
            working_set = int(used) - files[f"{prefix}inactive_file"]
            without_files = working_set - files[f"{prefix}active_file"]
            return {WHOLE: working_set / 2**20, WITHOUT_FILES: without_files / 2**20}
    raise FileNotFoundError(f"{machine.name}: no control group of memory")


def median(samples: Sequence[Usage]) -> Usage:
    """Return the median of each value. A process that is missing from a sample counts as zero there."""
    return Usage(
        _median([one.cpu for one in samples]),
        _median([one.short_lived for one in samples]),
        _median([one.memory for one in samples]),
    )


def _median(samples: Sequence[Mapping[str, float]]) -> dict[str, float]:
    names = dict.fromkeys(name for one in samples for name in one)
    return {name: round(statistics.median(one.get(name, 0.0) for one in samples), 2) for name in names}
