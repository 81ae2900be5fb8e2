"""A step's reads from its machine are cached until the step writes, and are repeated after that."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

import pytest

from kubeboot.engine import journal
from kubeboot.engine.step import Target, View
from kubeboot.engine.undo import RemoveDir, RemovePath, Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import ConnectionLost
from kubeboot.host.model import Stat
from kubeboot.steps.files import EnsureFile
from kubeboot.steps.units import UnitReader
from tests.fakes.engine_steps import Put, go
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim


class Asked(FakeHost):
    """Records each file read with the number of writes before it, and each call of `stats`."""

    def __init__(self) -> None:
        super().__init__()
        self.asked: list[tuple[str, int]] = []
        self.entries: list[tuple[str, ...]] = []

    def stats(self, paths: tuple[str, ...]) -> dict[str, Stat | None]:
        self.entries.append(paths)
        return super().stats(paths)

    def read(self, path: str) -> bytes | None:
        self.asked.append((path, sum(change.op == "write" for change in self.changes)))
        return super().read(path)


class Restores(Put):
    """A step whose undo reads the same file as its check."""

    def undo(self, view: View) -> Sequence[Undo]:
        return () if view.host.read(self.path) else super().undo(view)


def test_reads_are_cached_until_the_step_writes() -> None:
    host = Asked()
    go(host, Restores(id="a", title="", on="cp-1", path="/etc/a"))
    assert [entry for entry in host.asked if entry[0] == "/etc/a"] == [("/etc/a", 0), ("/etc/a", 1)]


class Looks(Put):
    """A step that reads its file `times` times before it writes, and may lose the connection in between."""

    times: int = 1
    lost: list[ConnectionLost] = dataclasses.field(default_factory=list)

    def apply(self, target: Target, values: Values) -> None:
        for _ in range(self.times):
            target.host.read(self.path)
        if self.lost:
            raise self.lost.pop()
        super().apply(target, values)


@pytest.mark.parametrize(("times", "before"), [(1, 1), (2, 2), (3, 3)])
def test_apply_reuses_the_read_of_its_check_once_and_then_reads_from_the_machine(
    times: int, before: int
) -> None:
    host = Asked()
    go(host, Looks(id="a", title="", on="cp-1", path="/etc/a", times=times))
    assert [at for path, at in host.asked if path == "/etc/a"] == [*[0] * before, 1]


def test_reads_are_repeated_after_a_lost_connection() -> None:
    host = Asked()
    go(host, Looks(id="a", title="", on="cp-1", path="/etc/a", lost=[ConnectionLost("gone")]))
    assert [at for path, at in host.asked if path == "/etc/a"] == [0, 0, 0, 1]


def test_a_file_that_is_known_to_be_missing_is_not_read() -> None:
    host = Asked()
    go(
        host,
        EnsureFile(
            id="a", title="", on="cp-1", path="/etc/a", data=b"x", reader=UnitReader("a.service", "1")
        ),
    )
    assert [entry for entry in host.asked if entry[0] == "/etc/a"] == [("/etc/a", 1)]


def test_a_path_and_its_parent_directories_are_checked_in_one_request() -> None:
    host = Asked()
    go(host, EnsureFile(id="a", title="", on="cp-1", path="/etc/new/deep/a", data=b"x"))
    assert host.entries == [("/etc/new/deep/a", "/etc/new/deep", "/etc/new", "/etc", "/")]
    undone = [undo for _, undo in journal.read_undos(host)]
    assert undone == [RemovePath("/etc/new/deep/a"), RemoveDir("/etc/new/deep"), RemoveDir("/etc/new")]
