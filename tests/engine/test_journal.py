"""The engine's journal: written before the change, together, once, whole."""

from __future__ import annotations

import dataclasses
import hashlib
import threading
import time
from collections.abc import Sequence
from unittest import mock

import pytest

from kubeboot import errors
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
    """Its journal takes no more at a time than is let through; the first `full` ones find no room."""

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
    """The steps, each in a thread of its own, whose entry was not on the disk when `intend` had returned."""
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


def test_steps_that_note_something_at_the_same_time_share_a_write() -> None:
    host = SlowDisk()
    assert noted(host, ["a", "b", "c", "d"]) == []
    assert host.appends == 2
    assert sorted(step for step, _ in engine_journal.read_undos(host)) == ["a", "b", "c", "d"]


def test_what_one_step_could_not_note_for_all_the_next_one_notes() -> None:
    host = SlowDisk()
    assert noted(host, ["a", "b", "c"], full=1) == []
    assert sorted(step for step, _ in engine_journal.read_undos(host)) == ["a", "b", "c"]


def test_nobody_goes_on_while_the_journal_takes_nothing() -> None:
    host = SlowDisk()
    assert noted(host, ["a", "b", "c"], full=99) == []
    assert engine_journal.read_undos(host) == () and host.appends == 3


def test_a_torn_last_line_of_the_journal_is_mended() -> None:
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
def test_a_run_that_writes_nothing_here_leaves_the_sweep_to_one_that_does(
    sweeps: bool, left: tuple[str, ...]
) -> None:
    host = FakeHost()
    host.write(f"{engine_journal.STATE_DIR}/.journal.jsonl.kubeboot-12345678", b"half")
    Journal(host).begin("test", remove_leftovers=sweeps)
    assert host.listdir(engine_journal.STATE_DIR) == (*left, "journal.jsonl")


def test_old_bytes_are_kept_once_and_privately() -> None:
    host = FakeHost()
    host.write("/etc/a", b"old")
    journal = Journal(host)
    journal.begin("test")
    digest = host.sha256("/etc/a") or ""
    journal.record_undo("a", (RestoreFile("/etc/a", digest, 0o644, "root:root"),))
    kept = host.stat(f"{engine_journal.SAVED_FILES_DIR}/{digest}")
    assert host.read(f"{engine_journal.SAVED_FILES_DIR}/{digest}") == b"old"
    assert kept is not None and kept.mode == 0o600


def test_an_adopted_machine_can_be_reset_and_given_back() -> None:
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
