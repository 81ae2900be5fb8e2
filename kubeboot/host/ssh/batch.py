"""Many reads in one round trip: unknown values are requested, fetched together, and read again.

A check reads one value after another, and over SSH each costs a channel and processes. Here the first pass
over all checks only requests what they read, as each ends at its first unknown value. One command answers all
of it, and so on until nothing is unknown: a plan of a hundred steps takes five or six round trips.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator, Mapping
from typing import Any, TypeVar

from kubeboot import errors
from kubeboot.host import batch_reads, commands, scripts
from kubeboot.host.api import NotFetchedYet
from kubeboot.host.command import Query, Result
from kubeboot.host.commands import ABSENT_STATUS, sh
from kubeboot.host.shell import read, run
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.host import SshView

T = TypeVar("T")
Key = tuple[str, ...]

MAX_ARGUMENTS = 60_000
"""Characters of a batch's arguments; a command line may have twice as many."""
TIMEOUT = 300.0
_SCRIPT_INDEX, _ARGUMENTS_INDEX = 2, 4
"""The places of the script and its first argument in the result of `commands.sh`; a path is the last one."""


class BatchView(SshView):
    """A view of a machine that answers from fetched values. Only one thread may read through it."""

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection)
        self._known: dict[tuple[Key, bytes], Result] = {}
        self.pending: dict[Key, Query[Any]] = {}
        """The commands that the next `fetch` runs."""

    def _query(self, query: Query[T]) -> T:
        key = (query.argv, query.stdin)
        if key not in self._known and (query.stdin or not batch_reads.is_collecting()):
            self._known[key] = self.connection.run(query.argv, (query.stdin,), query.deadline)
        if key not in self._known:
            self.pending[query.argv] = query
            raise NotFetchedYet
        return query.parse_result(self._known[key], self.name)

    def sync_seconds(self, path: str) -> float | None:
        """Measured on each call."""
        query = commands.sync_seconds(path)
        return query.parse_result(self.connection.run(query.argv, (query.stdin,), query.deadline), self.name)

    def fetch(self) -> None:
        """Run the wanted commands, as many as fit on one command line."""
        if not self.pending:
            return
        batch: list[Key] = []
        length = 0
        for argv in self.pending:
            length += sum(map(len, argv))
            if not batch or length < MAX_ARGUMENTS:
                batch.append(argv)
        results = dict(self._together(batch))
        for argv in batch:
            query = self.pending.pop(argv)
            self._known[argv, b""] = results.get(argv) or self.connection.run(argv, (), query.deadline)

    def _together(self, requested: list[Key]) -> Mapping[Key, Result]:
        """Run the requested commands in one batch. The result omits those that must run separately."""
        groups = {
            script: [argv for argv in requested if argv[_SCRIPT_INDEX : _SCRIPT_INDEX + 1] == (script,)]
            for script in MANY
        }
        grouped = {argv for group in groups.values() for argv in group}
        separate = [argv for argv in requested if argv not in grouped]
        merged = [(script, group) for script, group in groups.items() if group]
        commands = [
            sh("many", MANY[script][0], *group[0][_ARGUMENTS_INDEX:-1], *(argv[-1] for argv in group))
            for script, group in merged
        ]
        results = self._run([*commands, *separate])
        answers: dict[Key, Result] = {}
        for (script, group), result in zip(merged, results, strict=False):
            answers |= _split_by_path(group, MANY[script][1], result)
        single = zip(separate, results[len(merged) :], strict=True)
        return answers | {argv: result for argv, result in single if self._usable(argv, result)}

    def _usable(self, argv: Key, result: Result) -> bool:
        """Return whether a batch result is enough. A batch drops error messages, which may matter."""
        return result.status == 0 or result.status in self.pending[argv].absent_statuses

    def _run(self, commands: list[Key]) -> list[Result]:
        arguments = [word for argv in commands for word in (str(len(argv)), *argv)]
        mark = secrets.token_hex(16)  # no output has it
        stdin = (f"{mark}\n".encode(),)
        result = self.connection.run(sh("batch", run.BATCH, *arguments), stdin, TIMEOUT)
        results = list(_split_results(result.out, mark.encode()))
        if result.status != 0 or len(results) != len(commands):
            raise errors.Unreachable(f"{self.name}: a batch of commands was interrupted", host=self.name)
        return results


def _split_results(out: bytes, mark: bytes) -> Iterator[Result]:
    """Return the output of each command, which ends at a mark, and the exit status after that."""
    output, *rest = out.split(mark)
    for part in rest:
        status, _, next_output = part.partition(b"\n")
        yield Result(int(status), output, b"")
        output = next_output


def _split_by_path(
    requested: list[Key], parse: Callable[[bytes], Mapping[str, bytes]], result: Result
) -> dict[Key, Result]:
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


MANY: Mapping[str, tuple[str, Callable[[bytes], Mapping[str, bytes]]]] = {
    read.STAT: (read.STAT_MANY, scripts.parse_stats),
    read.READ: (read.READ_MANY, scripts.reads),
    read.SHA256: (read.SHA256_MANY, scripts.sums),
}
"""The script that does the same for many paths, and the parser of its output."""
