"""Batched reads over a real sshd: one round trip returns the same results as individual reads."""

from __future__ import annotations

import functools
import os
import threading
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import pytest

from kubeboot.base import errors, read_only
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.host import batch_reads
from kubeboot.host.api import CommandFailed, HostView, NotFetchedYet
from kubeboot.host.command import Result
from kubeboot.host.local import LocalView
from kubeboot.host.model import Facts
from kubeboot.host.ssh import batch, directories
from kubeboot.host.ssh.batch import BatchView
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.host import SshView
from kubeboot.host.ssh.login import Login
from kubeboot.kube.clients.api import ApiUnavailable, LazyApi
from kubeboot.kube.clients.cached import BackgroundReads, CachedApi, ClusterReadCache
from kubeboot.preflight import checks, identity, kernel, machine
from kubeboot.preflight.model import PreflightContext
from tests.fakes import sshd as servers

pytestmark = pytest.mark.ssh

Look = Callable[[HostView], object]


@pytest.fixture
def remote(tmp_path: Path) -> Iterator[BatchView]:
    with servers.running(tmp_path / "sshd") as server:
        view = BatchView(Connection(Login(server.name, server.ssh_config)))
        yield view
        view.connection.close()


def all_of(view: BatchView, looks: list[Look]) -> tuple[list[object], int]:
    """Return the results of all reads and the number of round trips that they took."""
    trips = 0
    while True:
        answers: list[object] = []
        for look in looks:
            try:
                with batch_reads.collecting():
                    answers.append(look(view))
            except NotFetchedYet:
                continue
        if not view.pending:
            return answers, trips
        view.fetch()
        trips += 1


def test_batched_results_match_local_reads(remote: BatchView, tmp_path: Path) -> None:
    (tmp_path / "bytes").write_bytes(bytes(range(256)) * 300)
    (tmp_path / "empty").write_bytes(b"")
    (tmp_path / "a name").write_text("BYTES\nx")
    (tmp_path / "link").symlink_to("bytes")
    (tmp_path / "folder").mkdir(mode=0o700)
    paths = [str(tmp_path / n) for n in ("bytes", "empty", "a name", "link", "folder", "absent")]
    paths.append("/proc/sys/kernel/hostname")
    looks: list[Look] = [look for path in paths for look in _of(path)]
    looks += [lambda v: v.sysctl("kernel.hostname"), lambda v: v.has_module("no-such-module")]
    looks += [lambda v: v.listdir(str(tmp_path)), lambda v: v.listdir("/absent")]
    answers, trips = all_of(remote, looks)
    assert answers == [look(LocalView()) for look in looks]
    assert trips == 1


def _of(path: str) -> tuple[Look, ...]:
    return (lambda v: v.stat(path), lambda v: v.read(path), lambda v: v.sha256(path))


def test_a_read_outside_batch_collection_runs_immediately(remote: BatchView, tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"content")
    assert remote.read(str(tmp_path / "file")) == b"content"
    assert remote.read(str(tmp_path / "missing")) is None and not remote.pending


def test_a_batch_may_list_processes(remote: BatchView) -> None:
    looks: list[Look] = [lambda v: v.processes(), lambda v: v.sysctl("kernel.hostname")]
    (told, name), trips = all_of(remote, looks)
    assert os.getpid() in {process.pid for process in told} and trips == 1  # type: ignore[attr-defined]
    assert name == LocalView().sysctl("kernel.hostname")


def test_preflight_checks_that_read_processes_run_only_one_remote_command(
    remote: BatchView, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[tuple[str, ...]] = []
    run = remote.connection.run

    def counted(argv: tuple[str, ...], stdin: Iterable[bytes], deadline: float) -> Result:
        asked.append(argv)
        return run(argv, stdin, deadline)

    monkeypatch.setattr(remote.connection, "run", counted)
    scene = PreflightContext(ClusterSpec(), NodeSettings("w-1", "192.0.2.21", "worker"), Facts("w-1"), remote)
    assert checks.run_checks(scene, (identity.localhost, kernel.seccomp, machine.processes)) == ()
    assert len(asked) == 1


def test_a_read_that_depends_on_another_takes_one_more_round_trip(remote: BatchView, tmp_path: Path) -> None:
    (tmp_path / "first").write_text(str(tmp_path / "second"))
    (tmp_path / "second").write_text("found")

    def follow(view: HostView) -> object:
        return view.read((view.read(str(tmp_path / "first")) or b"").decode())

    assert all_of(remote, [follow]) == ([b"found"], 2)


def test_a_batch_too_long_for_one_command_line_takes_several_round_trips(
    remote: BatchView, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batch, "MAX_ARGUMENTS", 600)
    looks: list[Look] = [lambda v, n=n: v.stat(str(tmp_path / str(n))) for n in range(9)]  # type: ignore[misc]
    answers, trips = all_of(remote, looks)
    assert answers == [None] * 9 and trips > 1


def test_a_read_that_fails_in_a_batch_is_repeated_alone_and_keeps_its_error_message(
    remote: BatchView,
) -> None:
    with pytest.raises(CommandFailed, match="nowhere"):
        all_of(remote, [lambda v: v.route_source("fe80::1%nowhere")])


@pytest.fixture
def sent(remote: BatchView, monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, ...]]:
    commands, run = [], remote.connection._by_shell
    monkeypatch.setattr(
        remote.connection, "_by_shell", lambda *given: commands.append(given[1]) or run(*given)
    )
    return commands


def test_files_with_changing_or_misreported_sizes_take_one_command(
    remote: BatchView, sent: list[object], tmp_path: Path
) -> None:
    log, has_ended = tmp_path / "log", threading.Event()
    log.write_bytes(b"x")

    def grow() -> None:
        with log.open("ab", buffering=0) as file:
            while not has_ended.wait(0.0005):
                file.write(b"x")

    fixed = ("/sys/class/net/lo/mtu", "/proc/version", __file__)
    paths = (str(log), "/proc/stat", "/proc/self/status", *fixed)
    writer = threading.Thread(target=grow)
    writer.start()
    try:
        batch_reads.prefetch(remote, *(functools.partial(remote.read, path) for path in paths))
    finally:
        has_ended.set()
        writer.join()
    assert set(remote.read(str(log))) == {ord("x")} and remote.read("/proc/stat").startswith(b"cpu ")
    assert [remote.read(path) for path in fixed] == [Path(path).read_bytes() for path in fixed]
    assert len(sent) == 1


def test_an_unreadable_file_does_not_split_its_batch_into_single_reads(
    remote: BatchView, sent: list[object]
) -> None:
    files = sorted(Path(__file__).parent.glob("*.py"))
    batch_reads.prefetch(
        remote, *(functools.partial(remote.read, str(each)) for each in ("/proc/self/mem", *files))
    )
    assert [remote.read(str(each)) for each in files] == [each.read_bytes() for each in files]
    with pytest.raises(CommandFailed, match="Input/output error"):
        remote.read("/proc/self/mem")
    assert len(sent) == 3


@pytest.mark.slow
def test_copied_directories_match_local_reads(
    remote: BatchView, sent: list[object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    top, host = tmp_path / "top", SshView(remote.connection)
    (top / "folder").mkdir(parents=True, mode=0o1750)
    files = {"bytes": bytes(range(256)), "empty": b"", ".a name\n": b"\0", "ca.key": b"key"}
    for name, data in {**files, "large": bytes(300_000), "folder/inner": b"inner"}.items():
        (top / name).write_bytes(data)
    for name, target in {"link": "bytes", "dangling": "nowhere", "door": "folder"}.items():
        (top / name).symlink_to(target)
    monkeypatch.setattr(directories, "IDENTITY", (str(top), f"{top}/door", f"{tmp_path}/absent"))

    def count_commands(*names: str) -> int:
        sent.clear()
        for look in (look for name in names for look in _of(f"{top}/{name}")):
            assert look(host) == look(remote) == look(LocalView())
        return len(sent)

    with read_only.scope():
        assert host.facts().machine_id == LocalView().facts().machine_id
        assert host.listdir(str(top)) == LocalView().listdir(str(top)) and len(sent) == 1
        assert count_commands("bytes", "empty", ".a name\n", "link", "door/inner", "absent/below") == 0
        assert count_commands("ca.key", "large") == 4
        count_commands("folder", "folder/inner", "dangling", "../top/bytes", "")
    (top / "bytes").write_bytes(b"new")
    assert host.read(f"{top}/bytes") == b"new"


def test_a_failed_read_is_cached_and_not_repeated() -> None:
    asked: list[int] = []

    def fail() -> None:
        asked.append(1)
        raise errors.TimedOut("late")

    with ClusterReadCache() as answers:
        for looker in (BackgroundReads("api", answers), BackgroundReads("api", answers)):
            with pytest.raises((errors.TimedOut, NotFetchedYet)), batch_reads.collecting():
                looker.read(("get", "x"), fail)
            looker.wait()
            with pytest.raises(errors.TimedOut):
                looker.read(("get", "x"), fail)
        assert asked == [1]


def test_an_api_read_is_deferred_only_while_reads_are_collected() -> None:
    answered = threading.Event()
    with ClusterReadCache() as answers:
        reads = BackgroundReads("api", answers)
        with pytest.raises(NotFetchedYet), batch_reads.collecting():
            reads.read("slow", lambda: answered.wait(10))
        threading.Timer(0.05, answered.set).start()
        assert reads.read("slow", lambda: False) is True


def test_missing_credentials_are_looked_up_once_per_read_cache() -> None:
    looks: list[int] = []
    with ClusterReadCache() as answers:
        api = CachedApi(LazyApi(lambda: looks.append(1)), answers)

        def ask(name: str) -> str:
            try:
                with batch_reads.collecting():
                    api.get("v1", "Node", name)
            except NotFetchedYet:
                api.reads.wait()
                return ask(name)
            except ApiUnavailable as error:
                return error.message
            raise AssertionError("there is no API")

        assert {ask(name) for name in ("a", "b", "c")} == {"there is no API server yet"}
    assert looks == [1]
