"""Many reads in one round trip: unknown values are requested, fetched together, and read again.

A check reads one value after another, and over SSH each costs a channel and processes. Here the first pass
over all checks only requests what they read, as each ends at its first unknown value. One command answers all
of it, and so on until nothing is unknown: a plan of a hundred steps takes five or six round trips.
"""

from __future__ import annotations

import contextlib
import functools
from typing import Any, TypeVar

from kubeboot.base import read_only
from kubeboot.host import batch_reads, repeats
from kubeboot.host.api import NotFetchedYet
from kubeboot.host.command import Query, Result
from kubeboot.host.model import Process
from kubeboot.host.ssh import many
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.host import SshView

T = TypeVar("T")
Key = tuple[str, ...]

MAX_ARGUMENTS = 60_000
"""Characters of a batch's arguments; a command line may have twice as many."""


class BatchView(SshView):
    """A view of a machine that answers from fetched values. Only one thread may read through it."""

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection)
        self._known: dict[tuple[Key, bytes], Result] = {}
        self._processes: tuple[Process, ...] = ()
        self.pending: dict[Key, Query[Any]] = {}
        """The commands that the next `fetch` runs."""

    def _query(self, query: Query[T]) -> T:
        if read_only.is_afresh():
            return super()._query(query)
        key = (query.argv, query.stdin)
        if key not in self._known:
            self._known[key] = self._read_or_postpone(query)
        return query.parse_result(self._known[key], self.name)

    def _read_or_postpone(self, query: Query[T]) -> Result:
        if query.stdin:
            return self._run_query(query)
        if shared := self._shared(query.argv):
            return shared
        if batch_reads.is_collecting():
            self.pending[query.argv] = query
            raise NotFetchedYet
        return read_only.once((self.connection, query.argv), lambda: self._run_query(query))

    def _shared(self, argv: Key) -> Result | None:
        """Return what another view of a read-only command has read."""
        scope = read_only.Scope.current
        return (scope.find((self.connection, argv)) or self._copied(argv)) if scope else None

    def processes(self) -> tuple[Process, ...]:
        """Parsed once, because many checks ask for this long list in each of their passes."""
        self._processes = self._processes or super().processes()
        return self._processes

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
        scope = read_only.Scope.current or read_only.Scope()
        with contextlib.ExitStack() as stack:
            claims = {argv: stack.enter_context(scope.claim((self.connection, argv))) for argv in batch}
            own = [argv for argv, (_, is_own) in claims.items() if is_own]
            fetch = functools.partial(many.run_merged, self.connection, own)
            for argv, result in (repeats.read(self.connection, fetch) if own else {}).items():
                claims[argv][0].set_result(self._with_messages(self.pending[argv], result))
        for argv, (future, _) in claims.items():
            del self.pending[argv]
            self._known[argv, b""] = future.result()

    def _with_messages(self, query: Query[Any], result: Result) -> Result:
        """A batch drops error messages, so a command that has failed runs again alone."""
        return result if result.status in (0, *query.absent_statuses) else self._run_query(query)
