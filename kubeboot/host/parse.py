"""Parsers of commands' output and of files in /proc: pure functions from bytes to typed values."""

from __future__ import annotations

import json
import re
import socket
import struct
from collections.abc import Mapping
from typing import Any, Literal

from kubeboot.host.model import Link, Listener, Mount, Process, Unit

_SOCKET = re.compile(rb"socket:\[(\d+)\]")
_LISTEN = {"tcp": "0A", "udp": "07"}
_ENABLED = ("enabled", "enabled-runtime")
_ALSO_ACTIVE = ("reloading", "refreshing")
"""`systemctl is-active` also accepts these states, in which a unit keeps running."""


def properties(out: bytes) -> dict[str, str]:
    """Parse `KEY=value` lines, as `systemctl show` prints them."""
    lines = out.decode(errors="replace").splitlines()
    return {key: value for key, separator, value in (line.partition("=") for line in lines) if separator}


def unit(name: str, fields: Mapping[str, str], environ: bytes) -> Unit:
    """Return a unit from its properties and the environment of its main process."""
    state = fields.get("ActiveState", "inactive")
    never_ran = fields.get("InactiveExitTimestampMonotonic") == "0"
    ends = (fields.get("Type"), fields.get("RemainAfterExit")) == ("oneshot", "no")
    is_skipped = fields.get("ConditionResult") == "no" and fields.get("ConditionTimestampMonotonic") != "0"
    return Unit(
        name=name,
        loaded=fields.get("LoadState") == "loaded",
        active="active" if state in _ALSO_ACTIVE else state,
        enabled=fields.get("UnitFileState") in _ENABLED,
        pid=int(fields.get("MainPID", "0")),
        environment=environment(environ),
        result=fields.get("Result", "success"),
        restarts=int(fields.get("NRestarts") or 0),
        stale=fields.get("NeedDaemonReload") == "yes",
        never_ran=never_ran,
        is_static=fields.get("UnitFileState") in ("static", "generated", "indirect", "alias"),
        has_finished=fields.get("ActiveState") == "inactive" and (is_skipped or (ends and not never_ran)),
    )


def environment(out: bytes) -> dict[str, str]:
    """Parse /proc/PID/environ."""
    pairs = (entry.partition("=") for entry in out.decode(errors="replace").split("\0"))
    return {key: value for key, separator, value in pairs if separator}


def links(out: bytes) -> tuple[Link, ...]:
    """Parse `ip -details -json address show`."""
    return tuple(_link(data) for data in json.loads(out or b"[]") if data.get("ifname"))


def _link(data: Mapping[str, Any]) -> Link:
    loopback = "loopback" if data.get("link_type") == "loopback" else ""
    return Link(
        name=data["ifname"],
        kind=data.get("linkinfo", {}).get("info_kind", loopback),
        up="UP" in data.get("flags", ()),
        master=data.get("master", ""),
        mtu=int(data.get("mtu", 0)),
        addresses=tuple(
            f"{address['local']}/{address['prefixlen']}"
            for address in data.get("addr_info", ())
            if "local" in address
        ),
    )


def route_source(out: bytes) -> str | None:
    """Return the word after `src` in the output of `ip route get`."""
    words = out.decode().split()
    return words[words.index("src") + 1] if "src" in words[:-1] else None


def route_devices(out: bytes) -> Mapping[str, str]:
    """Return the devices by address from lines of `ip route get`: `[TYPE] ADDRESS … dev DEVICE …`."""
    return dict(re.findall(r"^(?:[a-z]+ )?(\S+).*? dev (\S+)", out.decode(), re.MULTILINE))


def nft_tables(out: bytes) -> tuple[tuple[str, str], ...]:
    """Parse the lines that start with `table FAMILY NAME`."""
    rows = (line.split() for line in out.decode(errors="replace").splitlines())
    return tuple((row[1], row[2]) for row in rows if len(row) >= 3 and row[0] == "table")


def mounts(out: bytes) -> tuple[Mount, ...]:
    """Parse /proc/self/mounts."""
    rows = (line.split(" ") for line in out.decode(errors="surrogateescape").splitlines())
    return tuple(
        Mount(_unescape(source), _unescape(point), fstype, tuple(options.split(",")))
        for source, point, fstype, options, *_ in rows
    )


def _unescape(text: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), text)


def sockets(kind: Literal["tcp", "udp"], out: bytes) -> tuple[tuple[Listener, str], ...]:
    """Return the listening sockets in /proc/net/{tcp,tcp6,udp,udp6}, each with its inode."""
    rows = (line.split() for line in out.decode().splitlines()[1:])
    state = _LISTEN[kind]
    return tuple((_listener(kind, row[1]), row[9]) for row in rows if len(row) > 9 and row[3] == state)


def _listener(kind: Literal["tcp", "udp"], local: str) -> Listener:
    address, _, port = local.partition(":")
    words = [int(address[start : start + 8], 16) for start in range(0, len(address), 8)]
    family = socket.AF_INET if len(words) == 1 else socket.AF_INET6
    raw = struct.pack(f"={len(words)}I", *words)
    return Listener(kind, socket.inet_ntop(family, raw), int(port, 16))


def socket_inode(target: bytes) -> str | None:
    """Return the inode of an open file that is a socket, from its link in /proc/PID/fd."""
    match = _SOCKET.search(target)
    return match[1].decode() if match else None


def process(pid: int, name: bytes, cgroup: bytes, cmdline: bytes) -> Process:
    """Return a process from /proc/PID/{comm,cgroup,cmdline}."""
    words = cmdline.decode(errors="replace").rstrip("\0").split("\0") if cmdline.strip(b"\0") else []
    return Process(pid, name.decode(errors="replace").rstrip("\n"), _cgroup(cgroup.decode()), tuple(words))


def _cgroup(text: str) -> str:
    """Return the path in systemd's hierarchy on cgroup v1, or in the only one on v2."""
    rows = [line.split(":", 2) for line in text.splitlines()]
    paths = {row[1]: row[2] for row in rows if len(row) == 3}
    return paths.get("name=systemd") or paths.get("") or ""
