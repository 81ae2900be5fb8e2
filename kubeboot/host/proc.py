"""Reads /proc and /sys of this machine."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Iterator
from typing import Literal

from kubeboot.host import parse
from kubeboot.host.model import Listener, Process

_GONE = (FileNotFoundError, ProcessLookupError, NotADirectoryError, PermissionError)

NET: tuple[tuple[Literal["tcp", "udp"], str], ...] = (
    ("tcp", "tcp"),
    ("tcp", "tcp6"),
    ("udp", "udp"),
    ("udp", "udp6"),
)
"""Protocols and their files in /proc/net."""

BUILT_IN = {"br_netfilter": "/proc/sys/net/bridge", "overlay": "/sys/module/overlay"}
"""Paths that exist if a kernel has a module that it does not list."""


def sysctl_path(key: str) -> str:
    """The path of `net.ipv4.ip_forward`, or of `net/ipv4/conf/eth0.1/rp_filter`, if a name contains dots."""
    separator = next((letter for letter in key if letter in "./"), ".")
    swapped = key if separator == "/" else key.translate(str.maketrans("./", "/."))
    return f"/proc/sys/{swapped}"


def has_module(name: str) -> bool:
    """Return whether the kernel module is loaded or built in."""
    name = name.replace("-", "_")
    paths = (f"/sys/module/{name}", BUILT_IN.get(name, ""))
    return any(path and os.path.exists(path) for path in paths) or name in _built_in_modules()


def _built_in_modules() -> frozenset[str]:
    lines = _read(f"/lib/modules/{os.uname().release}/modules.builtin").decode().splitlines()
    return frozenset(line.rpartition("/")[2].removesuffix(".ko").replace("-", "_") for line in lines)


def processes() -> tuple[Process, ...]:
    """Return all visible processes."""
    return tuple(_process(pid) for pid in _pids() if os.path.exists(f"/proc/{pid}/comm"))


def _process(pid: int) -> Process:
    comm, cgroup, cmdline = (_read(f"/proc/{pid}/{name}") for name in ("comm", "cgroup", "cmdline"))
    return parse.process(pid, comm, cgroup, cmdline)


def listeners() -> tuple[Listener, ...]:
    """Listening sockets, each with its process."""
    sockets = [entry for kind, name in NET for entry in parse.sockets(kind, _read(f"/proc/net/{name}"))]
    owners = _owners({inode for _, inode in sockets})
    return tuple(
        dataclasses.replace(
            listener, pid=pid, process=_read(f"/proc/{pid}/comm").decode().strip() if pid else ""
        )
        for listener, pid in ((listener, owners.get(inode, 0)) for listener, inode in sockets)
    )


def _owners(inodes: set[str]) -> dict[str, int]:
    """Return the lowest pid that has a socket open, by the socket's inode."""
    owners: dict[str, int] = {}
    for pid in _pids():
        for inode in _socket_inodes(pid):
            if inode in inodes:
                owners.setdefault(inode, pid)
    return owners


def _socket_inodes(pid: int) -> Iterator[str]:
    folder = f"/proc/{pid}/fd"
    try:
        descriptors = os.listdir(folder)
    except _GONE:
        return
    for descriptor in descriptors:
        try:
            inode = parse.socket_inode(os.fsencode(os.readlink(f"{folder}/{descriptor}")))
        except _GONE:
            continue
        if inode:
            yield inode


def _pids() -> list[int]:
    return sorted(int(name) for name in os.listdir("/proc") if name.isdigit())


def _read(path: str) -> bytes:
    try:
        with open(path, "rb", buffering=0) as file:  # A buffer would add two system calls for each file.
            return file.read()
    except _GONE:
        return b""
