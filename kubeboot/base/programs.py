"""Limits the time, memory and output of a program on the workstation, such as Helm or Ansible.

A thread watches the process, because macOS does not enforce resource limits on memory. The process stays in
kubeboot's process group, so that it receives Ctrl-C and a vault password script can use the terminal.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO, cast

MAX_MEMORY = 1 << 30
MAX_OUTPUT = 256 << 20
_INTERVAL = 0.5
_PROC = Path("/proc")


class Stopped(Exception):
    """A program did not finish. The message says how it ended."""


class TooMuchOutput(Stopped):
    """A program has exceeded the limit on one of its outputs."""


def run(
    name: str,
    argv: Sequence[str | Path],
    seconds: float,
    *,
    max_output: int = MAX_OUTPUT,
    env: Mapping[str, str] | None = None,
) -> subprocess.CompletedProcess[bytes]:
    """Run a program without input. Raise Stopped like `enforced`, and OSError if it cannot be started."""
    pipe = subprocess.PIPE
    process = subprocess.Popen(argv, env=env, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe)

    def read(stream: IO[bytes] | None) -> bytes:
        if len(data := cast(IO[bytes], stream).read(max_output + 1)) > max_output:
            _kill(process.pid)
            raise TooMuchOutput(f"{name} was stopped because it printed more than {max_output >> 20} MiB")
        return data

    with enforced(name, process, seconds), ThreadPoolExecutor(1) as executor:
        messages = executor.submit(read, process.stderr)
        try:
            out, err = read(process.stdout), messages.result()
        except BaseException:
            _kill(process.pid)
            raise
    return subprocess.CompletedProcess(argv, process.returncode, out, err)


@contextlib.contextmanager
def enforced(name: str, process: subprocess.Popen[bytes], seconds: float) -> Iterator[None]:
    """Watch the process until it exits. Raise Stopped if it exceeds a limit or a signal ends it."""
    finished = threading.Event()
    with ThreadPoolExecutor(1) as executor:
        exceeded = executor.submit(_watch, process.pid, seconds, finished)
        try:
            with process:
                yield
        finally:
            finished.set()
    if reason := exceeded.result():
        raise Stopped(f"{name} was stopped because it {reason}")
    if (number := -process.returncode) > 0:
        killer = next((each.name for each in signal.Signals if each == number), f"signal {number}")
        cause = ", possibly for lack of memory" if number == signal.SIGKILL else ""
        raise Stopped(f"{name} was ended by {killer}{cause}")


def _watch(pid: int, seconds: float, finished: threading.Event) -> str:
    """Kill the process and its descendants at a limit. Return the reason, or "" if it finished before."""
    deadline = time.monotonic() + seconds
    while not finished.wait(_INTERVAL):
        if max(_memory_of_tree(pid).values()) > MAX_MEMORY:
            reason = f"used more than {MAX_MEMORY >> 20} MiB of memory"
        elif time.monotonic() > deadline:
            reason = f"ran for more than {seconds:g} seconds"
        else:
            continue
        _kill(pid)
        return reason
    return ""


def _kill(root: int) -> None:
    for pid in _memory_of_tree(root):
        with contextlib.suppress(OSError):
            os.kill(pid, signal.SIGKILL)


def _memory_of_tree(root: int) -> dict[int, int]:
    """Return the resident memory of a process and of each descendant, by process ID."""
    processes, tree = tuple(_processes()), {root: 0}
    while True:
        known = len(tree)
        tree |= {pid: size for pid, parent, size in processes if pid == root or parent in tree}
        if len(tree) == known:
            return tree


def _processes() -> Iterator[tuple[int, int, int]]:
    """Yield each process's ID, parent and resident bytes. macOS has no /proc, and Linux may have no `ps`."""
    if (_PROC / "self/stat").exists():
        for directory in _PROC.glob("[0-9]*"):
            with contextlib.suppress(OSError, IndexError):  # the process has exited
                fields = (directory / "stat").read_bytes().rpartition(b")")[2].split()
                yield int(directory.name), int(fields[1]), int(fields[21]) * os.sysconf("SC_PAGE_SIZE")
        return
    with contextlib.suppress(OSError):  # the time limit still applies
        argv = ("/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "rss=")
        listed = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, check=False).stdout
        for pid, parent, kibibytes in re.findall(rb"(\d+) +(\d+) +(\d+)", listed):
            yield int(pid), int(parent), int(kibibytes) << 10
