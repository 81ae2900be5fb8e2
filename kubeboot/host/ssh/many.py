"""Runs many read-only commands in one round trip, and those of the same kind in one process."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence

from kubeboot.host import scripts
from kubeboot.host.api import ConnectionLost
from kubeboot.host.command import Result
from kubeboot.host.commands import ABSENT_STATUS, sh
from kubeboot.host.shell import read, run
from kubeboot.host.ssh.connection import Connection

Argv = tuple[str, ...]

TIMEOUT = 300.0
FILE_SEPARATOR = f"END={secrets.token_hex(16)}"
"""Follows each file in the output of `read.READ_MANY`."""
_SCRIPT_INDEX, _ARGUMENTS_INDEX = 2, 4
"""The places of the script and its first argument in the result of `commands.sh`; a path is the last one."""


def run_each(connection: Connection, commands: Sequence[Argv], timeout: float = TIMEOUT) -> list[Result]:
    """Return the result of each command, without its error messages."""
    arguments = [word for argv in commands for word in (str(len(argv)), *argv)]
    mark = secrets.token_hex(16)  # no output has it
    result = connection.run(sh("batch", run.BATCH, *arguments), (f"{mark}\n".encode(),), timeout)
    results = list(_split_results(result.out, mark.encode()))
    if result.status != 0 or len(results) != len(commands):
        name = connection.name
        raise ConnectionLost(f"{name}: a batch of commands was interrupted", host=name)
    return results


def run_merged(connection: Connection, requested: Sequence[Argv]) -> dict[Argv, Result]:
    """Like `run_each`, with fewer processes. If one path spoils its group, that costs one more round trip."""
    groups: dict[str, list[Argv]] = {}
    for argv in requested:
        groups.setdefault(_mergeable_script(argv), []).append(argv)
    separate = groups.pop("", [])
    merged = [
        (*_MERGED[script][0], *group[0][_ARGUMENTS_INDEX:-1], *(argv[-1] for argv in group))
        for script, group in groups.items()
    ]
    results = run_each(connection, [*separate, *merged])
    answers = dict(zip(separate, results, strict=False))
    for (script, group), result in zip(groups.items(), results[len(separate) :], strict=True):
        answers |= _split_by_path(group, _MERGED[script][1], result)
    if spoiled := [argv for argv in requested if argv not in answers]:
        answers.update(zip(spoiled, run_each(connection, spoiled), strict=True))
    return answers


def _mergeable_script(argv: Argv) -> str:
    return argv[_SCRIPT_INDEX] if len(argv) > _ARGUMENTS_INDEX and argv[_SCRIPT_INDEX] in _MERGED else ""


def _split_results(out: bytes, mark: bytes) -> Iterator[Result]:
    """Return the output of each command, which ends at a mark, and the exit status after that."""
    output, *rest = out.split(mark)
    for part in rest:
        status, _, next_output = part.partition(b"\n")
        if not (status.isdigit() and len(status) <= 3):
            return
        yield Result(int(status), output, b"")
        output = next_output


def _split_by_path(
    requested: list[Argv], parse: Callable[[bytes], Mapping[str, bytes]], result: Result
) -> dict[Argv, Result]:
    """Return each command's own result; a path that the output does not contain does not exist."""
    try:
        contents = parse(result.out) if result.status == 0 else None
    except ValueError:
        contents = None
    if contents is None:
        return {}
    return {
        argv: Result(0, contents[argv[-1]], b"") if argv[-1] in contents else Result(ABSENT_STATUS, b"", b"")
        for argv in requested
    }


def parse_files(out: bytes) -> Mapping[str, bytes]:
    """Return the files in the output of `read.READ_MANY` by path. Raise ValueError if it is incomplete."""
    names, *contents = out.split(f"{FILE_SEPARATOR}\0".encode())
    return dict(zip(names.decode().split("\0")[:-1], contents[:-1], strict=True))


def parse_units(out: bytes) -> Mapping[str, bytes]:
    """Return what `read.UNIT` prints for each unit of `read.UNIT_MANY`; ValueError if one is missing."""
    names, shown, *processes = out.split(f"{FILE_SEPARATOR}\n".encode())
    environments = dict(each.split(b"\n", 1) for each in processes)
    return {
        name: b"%s\nENVIRON\n%s"
        % (block, b"".join(environments.get(line, b"") for line in block.splitlines()))
        for name, block in zip(names.decode().splitlines(), shown.rstrip(b"\n").split(b"\n\n"), strict=True)
    }


_MERGED: Mapping[str, tuple[Argv, Callable[[bytes], Mapping[str, bytes]]]] = {
    read.STAT: (sh("many", read.STAT_MANY), scripts.parse_stats),
    read.READ: (sh("many", read.READ_MANY, FILE_SEPARATOR), parse_files),
    read.SHA256: (sh("many", read.SHA256_MANY), scripts.sums),
    read.UNIT: (sh("many", read.UNIT_MANY, FILE_SEPARATOR), parse_units),
}
"""The command that does the same for many paths, and the parser of its output."""
