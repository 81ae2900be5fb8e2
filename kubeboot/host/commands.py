"""The closed table of commands that kubeboot runs on machines, local and remote ones alike.

Besides it only `containerd`, `cri`, `iptables`, `packages`, `routing`, `scripts` and `selinux` build command
lines for machines. A script goes through `sh`, with positional arguments for what varies: no value ever
becomes part of a script's text.
"""

from __future__ import annotations

import dataclasses
import functools
import os
import re
import sys
import time
from collections.abc import Mapping

from kubeboot.base import installation
from kubeboot.base.paths import KUBELET_DIR
from kubeboot.config import containerd
from kubeboot.host import files, model, parse
from kubeboot.host.command import NOT_FOUND_STATUS, Command, Query
from kubeboot.host.model import Chain, FileSystemSpace, Link, Rule
from kubeboot.pki.addresses import is_ip

UNIT_PROPERTIES = ",".join(
    ("LoadState", "ActiveState", "UnitFileState", "MainPID", "Result", "NRestarts", "NeedDaemonReload",
     "InactiveExitTimestampMonotonic", "Type", "RemainAfterExit", "ConditionResult",
     "ConditionTimestampMonotonic")
)  # fmt: skip
ABSENT_STATUS = 44
"""The exit status of our scripts for "does not exist"."""
_WITHOUT_UNIT = (b"not loaded", b"does not exist")
_NOT_MOUNTED = (b"not mounted", b"no mount point", b"not found")

_ROUTE = f"""\
found=$(getent ahosts "$1") || exit {ABSENT_STATUS}
exec ip -oneline route get "${{found%% *}}"
"""
"""`ip` does not resolve names."""
_ROUTES = "ip -force -oneline -batch - || [ $? = 1 ]"
"""`ip` exits with 1 if an address has no route."""


def sh(name: str, script: str, *args: str) -> tuple[str, ...]:
    """The only way to run shell text: a constant script, with `name` as $0 and the arguments as $1, $2 …"""
    return ("sh", "-c", script, name, *args)


def probe() -> Query[model.Facts]:
    """Query all facts of a machine."""
    script = installation.read(installation.PACKAGE / "host/probe.sh")
    return Query(("sh", "-s"), model.parse_facts, stdin=script)


def unit(name: str) -> Query[dict[str, str]]:
    """Query the properties of a systemd unit."""
    return Query(("systemctl", "show", f"--property={UNIT_PROPERTIES}", "--", name), parse.properties)


def links() -> Query[tuple[Link, ...]]:
    """Network interfaces."""
    return Query(("ip", "-details", "-json", "address", "show"), parse.links)


def route_source(host: str) -> Query[str | None]:
    """Query the source address for packets to an address, or to a name as the machine resolves it."""
    argv = ("ip", "-oneline", "route", "get", host) if is_ip(host) else sh("route", _ROUTE, host)
    messages = (b"unreachable", b"No route")
    return Query(
        argv,
        parse.route_source,
        if_absent=(None,),
        absent_messages=messages,
        absent_statuses=(ABSENT_STATUS,),
    )


def route_devices(addresses: tuple[str, ...]) -> Query[Mapping[str, str]]:
    """Query the outgoing device for each address that has a route."""
    requests = "".join(f"route get {address}\n" for address in addresses)
    return Query(sh("routes", _ROUTES), parse.route_devices, stdin=requests.encode())


def nft_tables() -> Query[tuple[tuple[str, str], ...]]:
    """nftables' tables as (family, name). `nft list tables` also reads all sets, which can crash it."""
    return Query(
        ("nft", "list", "chains"), parse.nft_tables, if_absent=((),), absent_statuses=(NOT_FOUND_STATUS,)
    )


def journal_tail(name: str, lines: int, seconds: float | None = None) -> Query[str]:
    """Query the last lines of a unit's log, not older than `seconds`."""
    argv = ("journalctl", "--unit", name, "--lines", str(lines), "--no-pager", "--quiet", "--output", "cat")
    if seconds is None:
        return Query(argv, lambda out: out.decode(errors="replace").rstrip("\n"))
    # --since alone would return the first lines since then, not the last
    since = ("--reverse", f"--since=-{seconds:.0f}s")
    return Query((*argv, *since), lambda out: "\n".join(reversed(out.decode(errors="replace").splitlines())))


def daemon_reload() -> Command:
    return Command(("systemctl", "daemon-reload"))


def _systemctl(verb: str, done_messages: tuple[bytes, ...], name: str) -> Command:
    return Command(("systemctl", verb, "--", name), done_messages)


start = functools.partial(_systemctl, "start", ())
reload_or_restart = functools.partial(_systemctl, "reload-or-restart", ())
stop = functools.partial(_systemctl, "stop", _WITHOUT_UNIT)
disable = functools.partial(_systemctl, "disable", _WITHOUT_UNIT)
reset_failed = functools.partial(_systemctl, "reset-failed", _WITHOUT_UNIT)


def restart(name: str) -> Command:
    return Command(("systemctl", "restart", "--", name), repeatable=False)


def enable(*names: str, reload: bool = True) -> Command:
    """`reload`: systemd reads all units again, which keeps it busy for a tenth of a second."""
    return Command(("systemctl", "enable", *(() if reload else ("--no-reload",)), "--", *names))


def load_module(name: str) -> Command:
    return Command(("modprobe", "--", name))


def flush(point: str) -> Command:
    return Command(("sync", "-f", "--", point))


def unmount(point: str, lazily: bool) -> Command:
    flags = ("-l",) if lazily else ()
    return Command(("umount", *flags, "--", point), _NOT_MOUNTED)


def force_unmount(point: str) -> Command:
    """Resolving the path (-c) and the file system's helper (-i) would both wait for the server."""
    return Command(("umount", "-f", "-l", "-c", "-i", "--", point), _NOT_MOUNTED)


def delete_link(name: str) -> Command:
    return Command(("ip", "link", "delete", "dev", name), (b"Cannot find device",))


_SET_MTU = """\
line=$(ip -oneline link show dev "$1") || exit
case $line in *" link-netns "*)
    namespace=${line##* link-netns }
    ip -netns "${namespace%%[ \\\\]*}" link set dev eth0 mtu "$2" || exit
esac
exec ip link set dev "$1" mtu "$2"
"""


def set_mtu(name: str, mtu: int) -> Command:
    """The pod's end of a veth pair comes first, because checks see only the machine's end."""
    gone = (b"Cannot find device", b"does not exist", b"No such file or directory")
    return Command(sh("mtu", _SET_MTU, name, str(mtu)), gone)


def delete_address(address: str, link: str) -> Command:
    gone = (b"Cannot assign requested address", b"Address not found", b"Cannot find device")
    return Command(("ip", "address", "delete", address, "dev", link), gone)


def run_nft() -> Command:
    return Command(("nft", "-f", "-"))


def delete_nft_table(family: str, name: str) -> Command:
    return Command(("nft", "delete", "table", family, name), (b"No such file or directory",))


# What preflight and doctor read.

_WRITE_SIZE = 2300
"""The size of a typical write of etcd, in bytes."""
_SYNCED_WRITES = 20
MAX_SYNC_SECONDS = 0.5
"""Seconds that a disk's measurement may take."""
EVICTION_THRESHOLDS = {KUBELET_DIR: 0.10, containerd.DATA_DIR: 0.15}
"""The share of free bytes below which the kubelet evicts pods (nodefs.available, imagefs.available)."""
_INODES_BELOW = 0.05
"""The share of free inodes below which the kubelet evicts pods, on both file systems."""

_TOOLS = ("containerd", "runc", "iptables")
_VERSION = re.compile(r"v?\d+\.\d+[^\s,]*")

_BLOCKS = re.compile(r"(^|\s)(drop|reject)(\s|$)")
_SPACE = """\
path=$1
while [ ! -e "$path" ]; do path=$(dirname -- "$path"); done
exec stat -f -c '%b %a %S %c %d' -- "$path"
"""
_VERSIONS = """\
for name; do
    command -v "$name" >/dev/null 2>&1 || continue
    printf '%s=%s\\n' "$name" "$("$name" --version 2>/dev/null | head -n 1)"
done
exit 0
"""
_SYNC = """\
path=$1
while [ ! -d "$path" ]; do path=$(dirname -- "$path"); done
name=$(mktemp -- "$path/.kubeboot-XXXXXXXX" 2>/dev/null) || exit 0
exec 9>"$name"
rm -f -- "$name"
LC_ALL=C timeout -s INT "$4" dd if=/dev/zero of=/dev/fd/9 bs="$2" count="$3" oflag=dsync 2>&1
exit 0
"""
"""The file has no name while it is written, so that a lost connection leaves nothing."""


def is_low_on_bytes(space: FileSystemSpace, share: float) -> bool:
    """Return whether less than this share is free."""
    return space.free < share * space.size


def is_low_on_inodes(space: FileSystemSpace) -> bool:
    """Whether the kubelet evicts pods for lack of inodes; False if the file system does not count them."""
    return space.free_inodes < _INODES_BELOW * space.inodes


def active_units() -> Query[frozenset[str]]:
    """Query the names of the active systemd units."""
    argv = ("systemctl", "list-units", "--state=active,activating", "--no-legend", "--plain", "--no-pager")
    return Query(
        argv,
        _first_words,
        if_absent=(frozenset(),),
        absent_statuses=(NOT_FOUND_STATUS,),
        absent_messages=(b"not been booted with systemd", b"Failed to connect to"),
    )


def _first_words(out: bytes) -> frozenset[str]:
    rows = (line.split() for line in out.decode(errors="replace").splitlines())
    return frozenset(row[0] for row in rows if row)


_CHANGED = """\
cat "/proc/$1/stat" /proc/uptime 2>/dev/null && date +%s.%N || exit 0
shift
LC_ALL=C stat -L -c '%.3Z %n' -- "$@" 2>/dev/null
exit 0
"""
_TICKS_PER_SECOND = 100
_START_TOLERANCE = 0.25
"""Seconds that may pass between reading the uptime and the clock, and the precision of both."""


def changed_since_start(pid: int, paths: tuple[str, ...]) -> Query[tuple[str, ...]]:
    """The files that changed after a process started. It uses ctime, because copies may keep their mtime."""
    return Query(sh("changed", _CHANGED, str(pid), *paths), _changed_paths)


def _changed_paths(out: bytes) -> tuple[str, ...]:
    lines = out.decode(errors="replace").splitlines()
    if len(lines) <= 3:
        return ()
    ticks, uptime, now = lines[0].rpartition(")")[2].split()[19], lines[1].split()[0], float(lines[2])
    started = now - float(uptime) + int(ticks) / _TICKS_PER_SECOND
    changes = (line.partition(" ") for line in lines[3:])
    # A time in the future comes from a wrong clock, and no restart would be later than it.
    return tuple(path for at, _, path in changes if started + _START_TOLERANCE < float(at) <= now)


def space(path: str) -> Query[FileSystemSpace]:
    """Query the size and free space of the file system of a path, which need not exist yet."""
    return Query(sh("space", _SPACE, path), _space)


def _space(out: bytes) -> FileSystemSpace:
    blocks, free_blocks, size, inodes, free_inodes = (int(word) for word in out.split())
    return FileSystemSpace(blocks * size, free_blocks * size, inodes, free_inodes)


def installed_versions() -> Query[Mapping[str, str]]:
    """Query the versions of containerd, runc and iptables, if they are installed."""
    return Query(sh("versions", _VERSIONS, *_TOOLS), _versions)


def _versions(out: bytes) -> Mapping[str, str]:
    versions: dict[str, str] = {}
    for line in out.decode(errors="replace").splitlines():
        name, _, output = line.partition("=")
        version = _VERSION.search(output)
        if version:
            legacy = " (legacy)" if "(legacy)" in output else ""
            versions[name] = version[0].lstrip("v") + legacy
    return versions


def nft_set(family: str, table: str, name: str) -> Query[tuple[str, ...]]:
    """Query the elements of a set of nftables."""
    argv = ("nft", "list", "set", family, table, name)
    return Query(argv, _elements, if_absent=((),), absent_statuses=(1, NOT_FOUND_STATUS))


def _elements(out: bytes) -> tuple[str, ...]:
    listed = out.decode(errors="replace").partition("elements = {")[2].partition("}")[0]
    return tuple(listed.replace(",", " ").split())


def nft_chains() -> Query[tuple[Chain, ...]]:
    """Query the chains of nftables."""
    return Query(("nft", "list", "chains"), _chains, if_absent=((),), absent_statuses=(1, NOT_FOUND_STATUS))


def _chains(out: bytes) -> tuple[Chain, ...]:
    chains: list[Chain] = []
    family = table = ""
    for line in out.decode(errors="replace").splitlines():
        words = line.split()
        if words[:1] == ["table"] and len(words) >= 3:
            family, table = words[1], words[2]
        elif words[:1] == ["chain"] and len(words) >= 2:
            chains.append(Chain(family, table, words[1]))
        elif words[:3] == ["type", "filter", "hook"] and chains:
            chains[-1] = dataclasses.replace(chains[-1], hook=words[3], policy=_policy(line))
    return tuple(chains)


def nft_blocking_rules() -> Query[tuple[Rule, ...]]:
    """Query the rules of nftables that drop or reject packets, without the elements of sets."""
    argv = nft_rules().argv
    return Query(argv, _blocking_rules, if_absent=((),), absent_statuses=(1, NOT_FOUND_STATUS))


def nft_rules() -> Query[tuple[Rule, ...]]:
    """Query all rules of nftables with their handles, without the elements of named sets."""
    return Query(("nft", "--terse", "--handle", "list", "ruleset"), _rules)


def _blocking_rules(out: bytes) -> tuple[Rule, ...]:
    return tuple(rule for rule in _rules(out) if _BLOCKS.search(f" {rule.text}"))


def _rules(out: bytes) -> tuple[Rule, ...]:
    rules: list[Rule] = []
    family = table = chain = ""
    for line in out.decode(errors="replace").splitlines():
        text, _, handle = line.partition(" # handle ")
        match words := text.split():
            case ["table", _, _, *_]:
                family, table, chain = words[1], words[2], ""
            case ["chain", name, *_]:
                chain = name
            case [] | ["}"] | ["type", *_]:
                pass
            case _ if chain or (words[0] == "flags" and "dormant" in text):
                rules.append(Rule(family, table, chain, " ".join(words), handle))
    return tuple(rules)


def _policy(line: str) -> str:
    """Return the policy in `type filter hook input priority filter; policy drop;`."""
    return line.rpartition("policy ")[2].strip(" ;") if "policy " in line else "accept"


def sync_seconds(path: str) -> Query[float | None]:
    """Query mean seconds of a small synced write, to a file without a name."""
    script = sh("sync", _SYNC, path, str(_WRITE_SIZE), str(_SYNCED_WRITES), str(MAX_SYNC_SECONDS))
    return Query(script, _mean_seconds)


def _mean_seconds(out: bytes) -> float | None:
    """Parse dd's last line: `46000 bytes (46 kB, 45 KiB) copied, 0.0312 s, 1.5 MB/s`."""
    summary = re.search(rb"(\d+) bytes.* copied, ([\d.e-]+) s", out)
    writes = int(summary[1]) // _WRITE_SIZE if summary else 0
    return float(summary[2]) / writes if summary and writes else None


def local_sync_seconds(path: str) -> float | None:
    """Measure a synced write on this machine; None if the file system is read-only or lacks O_TMPFILE."""
    if sys.platform != "linux":
        return None
    try:
        fd = os.open(files.nearest_existing(path), os.O_TMPFILE | os.O_WRONLY | os.O_CLOEXEC, 0o600)
    except OSError:
        return None
    data, writes, start = bytes(_WRITE_SIZE), 0, time.monotonic()
    try:
        while not writes or (writes < _SYNCED_WRITES and time.monotonic() - start < MAX_SYNC_SECONDS):
            os.write(fd, data)
            os.fdatasync(fd)
            writes += 1
    except OSError:
        return None
    finally:
        os.close(fd)
    return (time.monotonic() - start) / writes
