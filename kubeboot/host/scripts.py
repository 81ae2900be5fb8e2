"""The machine commands that need a shell, and the parsers of their output."""

from __future__ import annotations

import base64
import dataclasses
import hashlib
from collections.abc import Iterable, Mapping
from typing import Literal

from kubeboot.host import files, parse, proc, transfer
from kubeboot.host.command import Command, Query
from kubeboot.host.commands import ABSENT_STATUS, UNIT_PROPERTIES, sh
from kubeboot.host.model import Listener, Process, Stat, Unit
from kubeboot.host.shell import read as shell_read
from kubeboot.host.shell import run, write
from kubeboot.host.transfer import DownloadedFile, FileSlice, Part

_ABSENT = (ABSENT_STATUS,)


def read(path: str) -> Query[bytes | None]:
    """Query a file's bytes."""
    return Query(
        sh("read", shell_read.READ, path), lambda out: out, if_absent=(None,), absent_statuses=_ABSENT
    )


def read_end(path: str, max_bytes: int) -> Query[bytes | None]:
    """Query a file's last bytes."""
    script = sh("read end", shell_read.READ_END, path, str(max_bytes))
    return Query(script, lambda out: out, if_absent=(None,), absent_statuses=_ABSENT)


def read_part(path: str, offset: int, max_bytes: int) -> Query[bytes | None]:
    """Query a file's bytes from an offset."""
    script = sh("read part", shell_read.READ_PART, path, str(offset), str(max_bytes))
    return Query(script, lambda out: out, if_absent=(None,), absent_statuses=_ABSENT)


def stat(path: str) -> Query[Stat | None]:
    """Query one directory entry."""
    return Query(sh("stat", shell_read.STAT, path), parse_stat, if_absent=(None,), absent_statuses=_ABSENT)


def stats(paths: tuple[str, ...]) -> Query[Mapping[str, Stat | None]]:
    """Several directory entries, by one process."""

    def answer(out: bytes) -> Mapping[str, Stat | None]:
        lines = parse_stats(out)
        return {path: parse_stat(lines[path]) if path in lines else None for path in paths}

    return Query(sh("stats", shell_read.STAT_MANY, *paths), answer)


def listdir(path: str) -> Query[tuple[str, ...]]:
    """Query the names in a directory."""

    def names(out: bytes) -> tuple[str, ...]:
        return tuple(sorted(out.decode(errors="surrogateescape").split("\0")[:-1]))

    return Query(sh("listdir", shell_read.LISTDIR, path), names, if_absent=((),), absent_statuses=_ABSENT)


def sha256(path: str) -> Query[str | None]:
    """Query a file's SHA-256 in hex."""
    script = sh("sha256", shell_read.SHA256, transfer.CHECKSUMS_PATH, path)
    return Query(
        script,
        lambda out: out.split()[0].decode(),
        if_absent=(None,),
        absent_statuses=_ABSENT,
        deadline=300.0,
    )


def real_path(path: str) -> Query[str]:
    """Query the path with all symbolic links resolved."""
    return Query(sh("real path", shell_read.REAL_PATH, path), lambda out: out.decode().rstrip("\n"))


def unit(name: str) -> Query[Unit]:
    """Query a unit's properties and the environment of its main process."""

    def answer(out: bytes) -> Unit:
        properties, _, environ = out.partition(b"ENVIRON\n")
        return parse.unit(name, parse.properties(properties), environ)

    return Query(sh("unit", shell_read.UNIT, UNIT_PROPERTIES, name), answer)


def has_module(name: str) -> Query[bool]:
    """Query whether the kernel module is loaded or built in."""
    name = name.replace("-", "_")
    pattern = f"/{name.replace('_', '[-_]')}\\.ko"
    script = sh("module", shell_read.MODULE, name, proc.BUILT_IN.get(name, ""), pattern)
    return Query(script, lambda out: True, if_absent=(False,), absent_statuses=_ABSENT)


def listeners() -> Query[tuple[Listener, ...]]:
    """Listening sockets and their processes."""
    return Query(sh("listeners", shell_read.LISTENERS), parse_listeners)


def processes() -> Query[tuple[Process, ...]]:
    """Running processes."""
    return Query(sh("processes", shell_read.PROCESSES), parse_processes)


def free_bytes(path: str) -> Query[int]:
    """Query the space that a user without privileges may use on the file system of a path."""

    def answer(out: bytes) -> int:
        blocks, size = out.split()
        return int(blocks) * int(size)

    return Query(sh("free", shell_read.FREE, path), answer)


def replace(path: str, checksum: str, mode: int, owner: str, notes: str = "") -> Command:
    """Write stdin to the file if it has this SHA-256, which is noted."""
    return Command(sh("write", write.REPLACE, path, checksum, _octal(mode), owner, notes), deadline=3600.0)


def part_size(part: str) -> Query[int]:
    """Query how many bytes of an upload have arrived."""
    return Query(sh("part", write.PART, part), int)


def receive(path: str, part: str, offset: int) -> Command:
    """Append stdin to a partial upload from this offset on."""
    return Command(sh("put", write.RECEIVE, path, part, str(offset)), deadline=3600.0)


def commit(path: str, checksum: str, mode: int, part: str, size: int, read: bool) -> Command:
    """Turn a complete upload into the file. `read`: verify its SHA-256 first."""
    arguments = (
        path,
        checksum,
        _octal(mode),
        part,
        str(size),
        "read" if read else "",
        transfer.CHECKSUMS_PATH,
    )
    return Command(sh("commit", write.COMMIT, *arguments), deadline=600.0, repeatable=False)


def append(path: str, data: bytes, mode: int) -> Command:
    """Append stdin, which is `data`, to the file."""
    checksum = hashlib.sha256(data).hexdigest()
    return Command(sh("append", write.APPEND, path, checksum, _octal(mode)), repeatable=False)


def mkdir(path: str, mode: int) -> Command:
    """Create a directory and its parents; the mode is that of the last one."""
    return Command(sh("mkdir", write.MKDIR, path, _octal(mode)))


def symlink(path: str, target: str) -> Command:
    """Create or replace a symbolic link atomically."""
    return Command(sh("symlink", write.SYMLINK, path, target))


def chmod(path: str, mode: int, owner: str) -> Command:
    """Set mode and owner (`user:group`); refuses a symbolic link."""
    return Command(sh("chmod", write.CHMOD, path, _octal(mode), owner))


def remove(path: str) -> Command:
    """Remove a file, a link or an empty directory, if it exists."""
    return Command(sh("remove", write.REMOVE, path))


def remove_tree(path: str, mount_points: tuple[str, ...]) -> Command:
    """Remove everything at and below the path, except for mounts at these points."""
    return Command(sh("remove tree", write.REMOVE_TREE, path, *mount_points), deadline=600.0)


def rename(path: str, to: str) -> Command:
    """Rename within a file system; does nothing if only `to` exists."""
    return Command(sh("rename", write.RENAME, path, to))


def copy_file(path: str, to: str, checksum: str, mode: int) -> Command:
    """Copy a file that has this SHA-256, and note it for the copy."""
    arguments = (transfer.CHECKSUMS_PATH, to, path, checksum, _octal(mode))
    return Command(sh("copy file", write.COPY_FILE, *arguments), deadline=600.0)


def copy_tree(path: str, to: str) -> Command:
    """Copy a directory with modes, owners and links, and sync it."""
    return Command(sh("copy", write.COPY_TREE, path, to), deadline=1800.0, repeatable=False)


def remove_cgroup(path: str) -> Command:
    """Remove a control group without processes, and those below it."""
    return Command(sh("remove cgroup", write.REMOVE_CGROUP, path))


def set_sysctl(key: str, value: str) -> Command:
    """Change a kernel setting until the next boot."""
    return Command(sh("sysctl", write.SET_SYSCTL, proc.sysctl_path(key), value, key))


def kill(pid: int, signal: int) -> Command:
    """Send a signal to a process, if it still exists."""
    return Command(sh("kill", write.KILL, str(pid), str(signal)))


def _octal(mode: int) -> str:
    """Five digits, with which chmod also clears a directory's special bits."""
    return f"{mode:05o}"


# Parsers of the scripts' output.

_KINDS: dict[str, Literal["tcp", "udp"]] = {name: kind for kind, name in proc.NET}


def parse_stat(out: bytes) -> Stat:
    """Parse a line of `stat -c '%f %u %g %s'` and a link's target."""
    numbers, _, target = out.partition(b"\n")
    mode, uid, gid, size = numbers.split()
    return files.make_stat(
        int(mode, 16), int(uid), int(gid), int(size), target.decode(errors="surrogateescape")
    )


def parse_stats(out: bytes) -> Mapping[str, bytes]:
    """Return the lines of `stat` by path; the target of a link follows its line."""
    entries: dict[str, bytes] = {}
    lines = iter(out.splitlines())
    for line in lines:
        if line.startswith(b"LINK "):
            entries[line[5:].decode()] += next(lines, b"")
        else:
            *numbers, name = line.split(b" ", 4)
            entries[name.decode()] = b" ".join(numbers) + b"\n"
    return entries


def sums(out: bytes) -> Mapping[str, bytes]:
    """Checksums by name."""
    pairs = (line.split(b"  ", 1) for line in out.splitlines())
    return {name.decode(): checksum for checksum, name in pairs}


def parse_listeners(out: bytes) -> tuple[Listener, ...]:
    """Parse the sections `NET <name>`, OWNERS (`ls -l` of descriptors) and NAMES (pid and name)."""
    sockets, _, rest = out.partition(b"OWNERS\n")
    open_files, _, names = rest.rpartition(b"NAMES\n")
    tables = (table.partition(b"\n") for table in sockets.split(b"NET ")[1:])
    listening = [entry for name, _, text in tables for entry in parse.sockets(_KINDS[name.decode()], text)]
    owners = _owners(open_files)
    named = dict(line.split(" ", 1) for line in names.decode(errors="replace").splitlines())
    return tuple(
        dataclasses.replace(
            listener, pid=owners.get(inode, 0), process=named.get(str(owners.get(inode, 0)), "")
        )
        for listener, inode in listening
    )


def _owners(listing: bytes) -> dict[str, int]:
    """Return the lowest pid that has a socket open, by the socket's inode."""
    owners: dict[str, int] = {}
    pid = 0
    for line in listing.splitlines():
        if line.startswith(b"/proc/"):
            pid = int(line.split(b"/")[2])
        elif inode := parse.socket_inode(line):
            owners[inode] = min(pid, owners.get(inode, pid))
    return owners


def parse_processes(out: bytes) -> tuple[Process, ...]:
    """Parse `PID/comm:NAME`, `PID/cgroup:LINES` and `PID/cmdline:WORD`, each ended by a NUL."""
    found: dict[int, dict[bytes, list[bytes]]] = {}
    for record in out.split(b"\0")[:-1]:
        path, _, data = record.partition(b":")
        pid, _, file = path.partition(b"/")
        found.setdefault(int(pid), {b"comm": [], b"cgroup": [], b"cmdline": []})[file].append(data)
    return tuple(
        parse.process(pid, files[b"comm"][0], b"".join(files[b"cgroup"]), b"\0".join(files[b"cmdline"]))
        for pid, files in sorted(found.items())
        if files[b"comm"]
    )


# Commands with a stream: assembled input, a relayed connection, a lock that is held.

LOCK_TAKEN = 75
"""The exit status of the lock script if someone else holds the lock."""


def consume(part: str, command: Command) -> Command:
    """The same command with the uploaded file as its input, which is removed afterwards."""
    return dataclasses.replace(command, argv=sh("import", run.WITH_FILE_AS_INPUT, part, *command.argv))


def with_concatenated_input(parts: Iterable[Part], argv: tuple[str, ...]) -> tuple[str, ...]:
    """Return the same command; the machine concatenates its input from these parts."""
    sources = [word for part in parts for word in _source(part)]
    return sh(
        argv[3] if argv[:2] == ("sh", "-c") else argv[0],
        run.WITH_CONCATENATED_INPUT,
        str(len(sources) // 2),
        *sources,
        *argv,
    )


def _source(part: Part) -> tuple[str, str]:
    if isinstance(part, FileSlice):
        return part.path, f"{part.offset}:{part.size}"
    if isinstance(part, DownloadedFile):
        return "take", part.path
    return "data", base64.b64encode(part).decode()


def relay(address: str, port: int) -> tuple[str, ...]:
    """Connect standard input and output with an address."""
    return sh("relay", run.RELAY, address, str(port))


def lock(path: str, holder: str, run_id: str, silence: float) -> tuple[str, ...]:
    """Hold a lock until stdin ends or is silent for `silence` seconds; an empty line keeps it alive.

    Prints `held`. If the lock is taken by another run, it prints the holder's description and ends with
    status 75.
    """
    return sh("lock", run.LOCK, path, holder, run_id, f"{silence:g}")
