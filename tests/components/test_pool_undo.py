"""The undo of the files and sysctls that pools no longer list, also if it is interrupted at any write."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Callable, Mapping

import pytest

from kubeboot.components.node import pool_steps, pool_undo
from kubeboot.config.node import NodeSettings, PoolSettings
from kubeboot.config.spec import MachineFile
from kubeboot.engine import journal
from kubeboot.engine.edits.guard import COPIES_DIR
from kubeboot.engine.execute import RunContext, execute_step
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed
from kubeboot.steps import undo
from kubeboot.steps.files import EnsureFile
from tests.fakes.host import FakeHost
from tests.fakes.step_views import target

pytestmark = pytest.mark.sim

PATH, OTHER, MAPS = "/etc/app/conf.d/a.conf", "/etc/app/conf.d/b.conf", "vm.max_map_count"
EARLIER: Mapping[str, Callable[[FakeHost], object]] = {
    "absent": lambda host: None,
    "other content": lambda host: host.write(PATH, b"own", 0o640, "etcd:etcd"),
    "other owner": lambda host: host.write(PATH, b"pool", 0o600, "etcd:etcd"),
    "link": lambda host: (host.mkdir("/etc/app/conf.d"), host.symlink(PATH, "/etc/hostname")),
}


class Killed(BaseException):
    pass


def run(host: FakeHost, *paths: str, mode: int = 0o600, **sysctls: str) -> None:
    declared = tuple(MachineFile(path=path) for path in paths)
    pools = PoolSettings(sysctls=sysctls, files=declared)
    node = NodeSettings("w-1", "", "worker", pools=pools, undoes_pools=True)
    files = (
        EnsureFile(id=pool_undo.FILE + path[1:], title="", on="w-1", path=path, data=b"pool", mode=mode)
        for path in paths
    )
    own = journal.Journal(host)
    own.begin("join")
    for step in (*pool_steps.steps(node), *files):
        execute_step(step, target(host), own, RunContext(Values(), lambda event: None, threading.Event()))
    own.flush()


def reset(host: FakeHost) -> None:
    for _, change in journal.read_undos(host):
        if not undo.is_undone(change, target(host).view):
            undo.undo_change(change, target(host))


@pytest.mark.parametrize("earlier", EARLIER)
def test_the_earlier_state_returns_after_an_interruption_at_any_write(earlier: str) -> None:
    for number in itertools.count(1):
        host = FakeHost()
        EARLIER[earlier](host)
        before = host.snapshot()
        run(host, PATH, OTHER, **{MAPS: "1"})
        run(host, PATH, OTHER, mode=0o400, **{MAPS: "2"})
        host.fail_at(len(host.changes) + number, Killed(), after=True)
        with contextlib.suppress(Killed):
            run(host)
            break
        host.faults.clear()
        run(host)
        assert host.snapshot() == before, number
    assert number > 5 and host.snapshot() == before


@pytest.mark.parametrize("earlier", EARLIER)
def test_an_edit_is_saved_and_later_changes_are_the_new_earlier_state(earlier: str) -> None:
    host = FakeHost()
    EARLIER[earlier](host)
    run(host, PATH, **{MAPS: "1"})
    host.write(PATH, b"edited", 0o600)
    run(host)
    assert b"edited" in (
        file.data for path, file in host.files.items() if path.startswith((COPIES_DIR, PATH))
    )
    host.write(PATH, b"later")
    host.set_sysctl(MAPS, "7")
    later, copies = host.snapshot(), host.listdir(COPIES_DIR)
    run(host, PATH, **{MAPS: "1"})
    assert host.listdir(COPIES_DIR) == copies
    reset(host)
    assert host.snapshot() == later


def test_a_directory_goes_with_its_last_file_and_may_replace_a_file() -> None:
    host = FakeHost()
    before = host.snapshot()
    for paths in ((PATH, OTHER), (OTHER,), ("/etc/app",), (PATH,), ()):
        run(host, *paths)
        assert {path for path in host.files if path.startswith("/etc/app")} == {*paths}
    assert host.snapshot() == before


class Writeback(FakeHost):
    """Like the kernel, it has either a ratio or a number of bytes, and refuses 0 bytes."""

    def set_sysctl(self, key: str, value: str) -> None:
        if (key, value) == ("vm.dirty_bytes", "0"):
            raise CommandFailed("Invalid argument")
        self.sysctls |= {"vm.dirty_bytes": "0", "vm.dirty_ratio": "0", key: value}


def test_a_value_that_has_displaced_another_is_undone_through_that_one() -> None:
    host = Writeback()
    host.set_sysctl("vm.dirty_ratio", "20")
    before = host.snapshot()
    for sysctls in ({"vm.dirty_bytes": "8192"}, {"vm.dirty_bytes": "9000"}, {"vm.dirty_ratio": "5"}, {}):
        run(host, **sysctls)
    assert host.snapshot() == before


def test_a_value_that_only_a_reboot_resets_does_not_return_with_it() -> None:
    host = FakeHost()
    run(host, **{MAPS: "1", "vm.panic_on_oom": "1"})
    host.fail_at(MAPS)
    with pytest.raises(CommandFailed) as failed:
        run(host, **{"vm.panic_on_oom": "1"})
    assert "reboot" in (failed.value.hint or "")
    assert host.read(pool_undo.SYSCTL_FILE) == b"vm.panic_on_oom = 1\n"
