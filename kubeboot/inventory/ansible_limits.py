"""Limits the size of an inventory, and the time and memory that Ansible may use to read it.

A thread watches the process, because macOS does not enforce resource limits on memory. The process stays in
kubeboot's process group, so that it receives Ctrl-C and a vault password script can use the terminal.
"""

from __future__ import annotations

import contextlib
import math
import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

MAX_SECONDS = 120.0
MAX_MEMORY = 1 << 30
MAX_FILE_SIZE = 16 << 20
MAX_RANGE = 20_000
MAX_VALUES = 1_000_000
_INTERVAL = 0.5
_PROC = Path("/proc")
_YAML_SUFFIXES = ("", ".yml", ".yaml", ".json")
_HOST_PATTERN = re.compile(rb"(?:^|(?<!\{)\{|,)[ \t]*[\"']?([\w.:\[\]-]+)")
"""The first word of a line, or a key in JSON."""
_NOT_HOSTS = re.compile(rb"[#;=].*|\{[{%].*")
_RANGE = re.compile(rb"\[(?:(\d{0,30}):(\d{1,30})|([a-zA-Z]):([a-zA-Z]))(?::([1-9]\d{0,30}))?\]")


class Stopped(Exception):
    """Ansible did not finish. The message says how it ended."""


def find_oversized(path: Path) -> Iterator[str]:
    """Name the files that are too large or expand too far, which is much quicker than waiting for Ansible."""
    home = path if path.is_dir() else path.parent
    sources = sorted(path.glob("*")) if path.is_dir() else [path]
    variables = [file for name in ("group_vars", "host_vars") for file in sorted((home / name).rglob("*"))]
    for file in (*sources, *variables):
        is_hidden = any(part.startswith(".") for part in file.relative_to(home).parts)
        is_read = file == path or (file.suffix in (*_YAML_SUFFIXES, ".ini") and not is_hidden)
        with contextlib.suppress(OSError):  # Ansible reports unreadable files
            if is_read and file.is_file():
                yield from _check_file(file, has_hosts=file.parent == home)


def _check_file(file: Path, *, has_hosts: bool) -> Iterator[str]:
    with file.open("rb") as opened:
        data = opened.read(MAX_FILE_SIZE + 1)
    if has_hosts and (data.startswith(b"#!") or b"\0" in data):  # a program
        return
    if len(data) > MAX_FILE_SIZE:
        yield f"{file}: the file is larger than {MAX_FILE_SIZE >> 20} MiB"
        return
    if has_hosts and (line := _line_with_too_many_hosts(data)):
        yield f"{file}:{line}: the host ranges expand to more than {MAX_RANGE:,} hosts"
    if file.suffix in _YAML_SUFFIXES and b"&" in data and b"*" in data and _expands_too_far(data):
        yield f"{file}: the file has more than {MAX_VALUES:,} values once its YAML aliases are expanded"


def _line_with_too_many_hosts(data: bytes) -> int | None:
    total, seen = 0, set[bytes]()
    for number, line in enumerate(data.splitlines() if _RANGE.search(data) else (), 1):
        for pattern in _HOST_PATTERN.findall(_NOT_HOSTS.sub(b"", line)):
            if pattern not in seen and (ranges := _RANGE.findall(pattern)):
                seen.add(pattern)
                total += math.prod(_range_size(*each) for each in ranges)
        if total > MAX_RANGE:
            return number
    return None


def _range_size(first: bytes, last: bytes, first_letter: bytes, last_letter: bytes, step: bytes) -> int:
    distance = int(last) - int(first or 0) if last else ord(last_letter) - ord(first_letter)
    return max(distance // int(step or 1) + 1, 0)


def _expands_too_far(data: bytes) -> bool:
    import yaml  # imported late, so that it does not delay the start of Ansible

    total, sizes, enclosing = 0, dict[str | None, int](), list[tuple[str | None, int]]()
    with contextlib.suppress(yaml.YAMLError):  # Ansible reports invalid files
        for event in yaml.parse(data, yaml.CSafeLoader):
            if isinstance(event, yaml.CollectionEndEvent):
                anchor, before = enclosing.pop()
                sizes[anchor] = total - before
                continue
            if isinstance(event, yaml.CollectionStartEvent):
                enclosing.append((event.anchor, total))
            total += sizes.get(event.anchor, 1) if isinstance(event, yaml.AliasEvent) else 1
            if total > MAX_VALUES:
                return True
    return False


@contextlib.contextmanager
def enforced(process: subprocess.Popen[bytes]) -> Iterator[None]:
    """Watch the process until it exits. Raise Stopped if it exceeds a limit or a signal ends it."""
    finished = threading.Event()
    with ThreadPoolExecutor(1) as executor:
        exceeded = executor.submit(_watch, process.pid, finished)
        try:
            with process:
                yield
        finally:
            finished.set()
    if reason := exceeded.result():
        raise Stopped(f"Ansible was stopped because it {reason}")
    if (number := -process.returncode) > 0:
        name = next((each.name for each in signal.Signals if each == number), f"signal {number}")
        cause = ", possibly for lack of memory" if number == signal.SIGKILL else ""
        raise Stopped(f"Ansible was ended by {name}{cause}")


def _watch(pid: int, finished: threading.Event) -> str:
    """Kill the process and its descendants at a limit. Return the reason, or "" if it finished before."""
    deadline = time.monotonic() + MAX_SECONDS
    while not finished.wait(_INTERVAL):
        memory = _memory_of_tree(pid)
        if max(memory.values()) > MAX_MEMORY:
            reason = f"used more than {MAX_MEMORY >> 20} MiB of memory"
        elif time.monotonic() > deadline:
            reason = f"ran for more than {MAX_SECONDS:g} seconds"
        else:
            continue
        for each in memory:
            with contextlib.suppress(OSError):
                os.kill(each, signal.SIGKILL)
        return reason
    return ""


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
