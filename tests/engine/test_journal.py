"""The engine's journal: entries are written before the change, in batches, once and completely."""

from __future__ import annotations

import dataclasses
import hashlib
import threading
import time
from collections.abc import Sequence
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.engine import journal as engine_journal
from kubeboot.engine.journal import Journal
from kubeboot.engine.undo import EmptyTree, RemovePath, RestoreFile, RestoreMode, RestoreUnit
from kubeboot.host.api import CommandFailed
from tests.fakes.engine_steps import go, put
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim


def test_the_journal_is_written_before_the_change() -> None:
    host = FakeHost()
    go(host, put("a"))
    ops = [(c.op, c.subject) for c in host.changes if c.subject in ("/etc/a", engine_journal.PATH)]
    assert ops.index(("write", "/etc/a")) > ops.index(("append", engine_journal.PATH))
    assert engine_journal.read_undos(host) == (("a", RemovePath("/etc/a")),)


def test_a_kill_between_journal_and_change_keeps_the_oldest_undo() -> None:
    host = FakeHost()
    journal = Journal(host)
    journal.begin("test")
    journal.record_undo("a", (RemovePath("/etc/a"),))
    host.write("/etc/a", b"half")
    go(host, dataclasses.replace(put("a"), data=b"whole"))
    assert engine_journal.read_undos(host) == (("a", RemovePath("/etc/a")),)


class SlowDisk(FakeHost):
    """A host whose appends block until the test releases them. The first `full` appends fail: disk full."""

    def __init__(self) -> None:
        super().__init__()
        self.through = threading.Semaphore(1)
        self.full = 0
        self.appends = 0

    def append(self, path: str, data: bytes, mode: int = 0o600) -> None:
        self.appends += 1
        self.through.acquire()
        if self.appends <= self.full:
            raise CommandFailed("no space left on device")
        super().append(path, data, mode)


def noted(host: SlowDisk, names: Sequence[str], full: int = 0) -> list[str]:
    """Record each step's undo in its own thread. Return the steps that were not on disk after the call."""
    journal = Journal(host)
    journal.begin("test")
    host.appends, host.full, bad = 0, full, []

    def one(name: str) -> None:
        try:
            journal.record_undo(name, (RemovePath(f"/etc/{name}"),))
        except CommandFailed:
            return
        if name not in [step for step, _ in engine_journal.read_undos(host)]:
            bad.append(name)

    threads = [threading.Thread(target=one, args=(name,)) for name in names]
    for number, thread in enumerate(threads):
        thread.start()
        while not host.appends or len(journal._unwritten) < number:
            time.sleep(0.001)
    for _ in names:
        host.through.release()
    for thread in threads:
        thread.join()
    return bad


def test_concurrent_steps_share_one_journal_write() -> None:
    host = SlowDisk()
    assert noted(host, ["a", "b", "c", "d"]) == []
    assert host.appends == 2
    assert sorted(step for step, _ in engine_journal.read_undos(host)) == ["a", "b", "c", "d"]


def test_the_entries_of_a_failed_write_are_written_by_the_next_step() -> None:
    host = SlowDisk()
    assert noted(host, ["a", "b", "c"], full=1) == []
    assert sorted(step for step, _ in engine_journal.read_undos(host)) == ["a", "b", "c"]


def test_no_step_proceeds_while_journal_writes_fail() -> None:
    host = SlowDisk()
    assert noted(host, ["a", "b", "c"], full=99) == []
    assert engine_journal.read_undos(host) == () and host.appends == 3


def test_a_truncated_last_line_of_the_journal_is_repaired() -> None:
    host = FakeHost()
    go(host, put("a"))
    host.append(engine_journal.PATH, b'{"step": "b", "un')
    go(host, put("c"))
    assert [step for step, _ in engine_journal.read_undos(host)] == ["c", "a"]


def test_a_damaged_journal_is_refused() -> None:
    host = FakeHost()
    host.mkdir(engine_journal.STATE_DIR)
    host.write(engine_journal.PATH, b"nonsense\n{}\n")
    with pytest.raises(errors.KubebootError, match="damaged"):
        engine_journal.read_undos(host)


@pytest.mark.parametrize(("sweeps", "left"), [(True, ()), (False, (".journal.jsonl.kubeboot-12345678",))])
def test_leftover_temporary_files_are_removed_only_on_request(sweeps: bool, left: tuple[str, ...]) -> None:
    host = FakeHost()
    host.write(f"{engine_journal.STATE_DIR}/.journal.jsonl.kubeboot-12345678", b"half")
    Journal(host).begin("test", remove_leftovers=sweeps)
    assert host.listdir(engine_journal.STATE_DIR) == (*left, "journal.jsonl")


def test_previous_file_content_is_saved_with_mode_0600() -> None:
    host = FakeHost()
    host.write("/etc/a", b"old")
    journal = Journal(host)
    journal.begin("test")
    digest = host.sha256("/etc/a") or ""
    journal.record_undo("a", (RestoreFile("/etc/a", digest, 0o644, "root:root"),))
    kept = host.stat(f"{engine_journal.SAVED_FILES_DIR}/{digest}")
    assert host.read(f"{engine_journal.SAVED_FILES_DIR}/{digest}") == b"old"
    assert kept is not None and kept.mode == 0o600


def test_an_adopted_machine_can_be_reset_or_rolled_back() -> None:
    host = FakeHost()
    host.write("/etc/kubernetes/admin.conf", b"kubeadm's")
    digest = host.sha256("/etc/kubernetes/admin.conf") or ""
    journal, given = Journal(host), RestoreFile("/etc/kubernetes/admin.conf", digest, 0o644, "0:0")
    journal.begin("join", adopted={"/etc/kubernetes", "kubelet.service"})
    runs = RestoreUnit("kubelet.service", active=True, enabled=True)
    journal.record_undo("a", (given, RestoreMode("/etc/kubernetes", 0o755, "0:0"), runs))
    assert [undo for _, undo in engine_journal.read_undos(host)] == [
        RestoreUnit("kubelet.service", active=False, enabled=False),
        EmptyTree("/etc/kubernetes"),
        RemovePath("/etc/kubernetes/admin.conf"),
    ]
    assert {undo for _, undo in engine_journal.read_undos(host, "before")} == {
        given,
        RestoreMode("/etc/kubernetes", 0o755, "0:0"),
        runs,
    }
    assert host.read(f"{engine_journal.SAVED_FILES_DIR}/{digest}") == b"kubeadm's"


def test_a_large_file_is_saved_without_a_transfer() -> None:
    host, data = FakeHost(), bytes(2 << 20)
    sha256 = hashlib.sha256(data).hexdigest()
    host.write("/usr/local/bin/kubelet", data, 0o755)
    connection = mock.Mock(wraps=host)
    Journal(connection).record_undo("a", (RestoreFile("/usr/local/bin/kubelet", sha256, 0o755, "0:0"),))
    assert host.read(f"{engine_journal.SAVED_FILES_DIR}/{sha256}") == data
    assert not connection.read.called and not connection.write.called
