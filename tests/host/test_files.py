"""Files, links, directories and locks: the same on this machine, over a real sshd, and in memory."""

from __future__ import annotations

import ctypes
import hashlib
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.host.api import CommandFailed, HostTarget
from kubeboot.host.local import LocalHost
from kubeboot.host.ssh.host import SshHost
from tests.fakes.host import FakeHost
from tests.fakes.owners import BYTES, OWNER
from tests.fakes.ssh_machine import until

pytestmark = [pytest.mark.ssh, pytest.mark.needs("linux")]

ODD = 'it\'s a $(odd) "name" \\ ü'


@pytest.fixture(params=["local", "ssh", "fake"])
def host(request: pytest.FixtureRequest) -> HostTarget:
    if request.param == "ssh":
        ssh: SshHost = request.getfixturevalue("remote")
        return ssh
    return LocalHost("machine") if request.param == "local" else FakeHost("machine")


@pytest.fixture
def folder(host: HostTarget, tmp_path: Path) -> str:
    host.mkdir(str(tmp_path), 0o700)
    return str(tmp_path)


def names(host: HostTarget, folder: str) -> tuple[str, ...]:
    return host.listdir(folder)


def test_a_missing_path_reads_as_none_or_empty(host: HostTarget, folder: str) -> None:
    for path in (f"{folder}/no", f"{folder}/no/such"):
        assert host.read(path) is host.read_end(path, 5) is host.read_part(path, 0, 5) is None
        assert host.stat(path) is None
        assert host.sha256(path) is None
        assert host.listdir(path) == ()
        host.remove(path)
        assert host.remove_tree(path) == ()
    assert host.read(folder) is None, "a directory is no file"


@pytest.mark.parametrize("data", [b"", BYTES, b"no newline", b"x" * 200_000])
def test_written_bytes_are_read_back_unchanged(host: HostTarget, folder: str, data: bytes) -> None:
    path = f"{folder}/{ODD}/file"
    host.write(path, data, 0o640, OWNER)
    assert host.read(path) == data
    assert host.read_end(path, 5) == data[-5:]
    assert host.read_part(path, 3, 100_000) == data[3:100_003]
    assert host.sha256(path) == hashlib.sha256(data).hexdigest()
    found = host.stat(path)
    assert found is not None
    assert (found.kind, found.mode, found.uid, found.gid, found.size) == (
        "file", 0o640, os.getuid(), os.getgid(), len(data),
    )  # fmt: skip
    assert names(host, f"{folder}/{ODD}") == ("file",), "no temporary file is left"


@pytest.mark.parametrize("mode", [0o755, pytest.param(0o4755, marks=pytest.mark.needs("root"))], ids=oct)
def test_writing_again_changes_bytes_and_mode(host: HostTarget, folder: str, mode: int) -> None:
    host.write(f"{folder}/a", b"1", 0o600, OWNER)
    host.write(f"{folder}/a", b"2", mode, OWNER)
    found = host.stat(f"{folder}/a")
    assert host.read(f"{folder}/a") == b"2"
    assert found is not None and found.mode == mode


def test_stats_returns_the_same_as_stat_for_each_path(host: HostTarget, folder: str) -> None:
    host.write(f"{folder}/dir/file", BYTES, 0o640, OWNER)
    host.symlink(f"{folder}/link", "nowhere")
    names = ("", "/dir", "/dir/file", "/link", "/no", "/dir/file/no")
    found = host.stats(tuple(folder + name for name in names))
    assert found == {folder + name: host.stat(folder + name) for name in names}
    assert [stat is not None and stat.kind for stat in found.values()] == [
        "dir", "dir", "file", "link", False, False,
    ]  # fmt: skip


def test_missing_directories_are_created_with_mode_0755(host: HostTarget, folder: str) -> None:
    host.write(f"{folder}/x/y/z", b"", 0o600, OWNER)
    for path in ("x", "x/y"):
        found = host.stat(f"{folder}/{path}")
        assert found is not None and (found.kind, found.mode) == ("dir", 0o755)


def test_a_write_replaces_a_link_and_never_a_directory(host: HostTarget, folder: str) -> None:
    host.write(f"{folder}/target", b"old", owner=OWNER)
    host.symlink(f"{folder}/link", "target")
    host.write(f"{folder}/link", b"new", owner=OWNER)
    assert host.read(f"{folder}/target") == b"old"
    host.mkdir(f"{folder}/dir")
    with pytest.raises(CommandFailed):
        host.write(f"{folder}/dir", b"", owner=OWNER)
    assert names(host, folder) == ("dir", "link", "target")


def test_a_watcher_is_notified_of_a_replaced_file_while_the_old_one_is_still_open(
    host: HostTarget, folder: str
) -> None:
    """For example, the API server watches ca.crt while the haproxy container has the file mounted."""
    if isinstance(host, FakeHost):
        pytest.skip("nobody can watch its files")
    path, moved = f"{folder}/ca.crt", 0x800  # IN_MOVE_SELF
    host.write(path, b"old", owner=OWNER)
    libc = ctypes.CDLL(None, use_errno=True)
    events = libc.inotify_init1(os.O_NONBLOCK)
    try:
        with Path(path).open("rb"):
            assert libc.inotify_add_watch(events, path.encode(), moved) > 0
            host.write(path, b"new", owner=OWNER)
            assert int.from_bytes(os.read(events, 4096)[4:8], sys.byteorder) == moved
    finally:
        os.close(events)
    assert (host.read(path), names(host, folder)) == (b"new", ("ca.crt",))


def test_an_unknown_owner_is_refused_before_anything_changes(host: HostTarget, folder: str) -> None:
    if isinstance(host, FakeHost):
        host.fail_at(f"{folder}/a")
    with pytest.raises(CommandFailed):
        host.write(f"{folder}/a", b"", owner="nobody-of-that-name:root")
    assert names(host, folder) == ()


def test_append_adds_data_and_keeps_the_original_mode(host: HostTarget, folder: str) -> None:
    host.append(f"{folder}/sub/journal", b"1\n")
    host.append(f"{folder}/sub/journal", b"2\n", 0o644)
    found = host.stat(f"{folder}/sub/journal")
    assert host.read(f"{folder}/sub/journal") == b"1\n2\n"
    assert found is not None and found.mode == 0o600


def test_put_streams_and_verifies(host: HostTarget, folder: str) -> None:
    chunks = [os.urandom(1 << 16) for _ in range(20)]
    data = b"".join(chunks)
    host.put(f"{folder}/bin/tool", iter(chunks), hashlib.sha256(data).hexdigest())
    found = host.stat(f"{folder}/bin/tool")
    assert host.read(f"{folder}/bin/tool") == data
    assert found is not None and found.mode == 0o755
    with pytest.raises(CommandFailed, match="sha256"):
        host.put(f"{folder}/bin/other", iter(chunks[1:]), hashlib.sha256(data).hexdigest())
    assert names(host, f"{folder}/bin") == ("tool",)


def test_a_source_that_fails_half_way_leaves_nothing(host: HostTarget, folder: str) -> None:
    def source() -> Iterator[bytes]:
        yield b"x" * 100_000
        raise OSError("the disk with the bundle is gone")

    with pytest.raises(OSError, match="bundle") as raised:
        host.put(f"{folder}/tool", source(), hashlib.sha256(b"x" * 100_000).hexdigest())
    assert not isinstance(raised.value, errors.KubebootError)
    assert names(host, folder) == ()


def test_directories_get_the_requested_mode(host: HostTarget, folder: str) -> None:
    host.mkdir(f"{folder}/a/b", 0o700)
    above, below = host.stat(f"{folder}/a"), host.stat(f"{folder}/a/b")
    assert above is not None and below is not None
    assert (above.mode, below.mode) == (0o755, 0o700)
    host.mkdir(f"{folder}/a/b", 0o2750)
    host.mkdir(f"{folder}/a/b", 0o711)
    again = host.stat(f"{folder}/a/b")
    assert again is not None and again.mode == 0o711
    host.write(f"{folder}/file", b"", owner=OWNER)
    with pytest.raises(CommandFailed):
        host.mkdir(f"{folder}/file")


def test_symlinks_are_created_retargeted_and_read(host: HostTarget, folder: str) -> None:
    host.write(f"{folder}/1.pem", b"1", owner=OWNER)
    host.write(f"{folder}/2.pem", b"2", owner=OWNER)
    host.symlink(f"{folder}/current", "1.pem")
    host.symlink(f"{folder}/current", "2.pem")
    found = host.stat(f"{folder}/current")
    assert found is not None and (found.kind, found.target) == ("link", "2.pem")
    assert host.read(f"{folder}/current") == b"2"
    assert names(host, folder) == ("1.pem", "2.pem", "current")
    host.symlink(f"{folder}/dangling", "nowhere")
    assert host.read(f"{folder}/dangling") is None
    assert host.stat(f"{folder}/dangling") is not None
    host.remove(f"{folder}/current")
    assert host.read(f"{folder}/2.pem") == b"2"


def test_a_symlink_does_not_replace_a_directory(host: HostTarget, folder: str) -> None:
    host.mkdir(f"{folder}/dir")
    with pytest.raises(CommandFailed):
        host.symlink(f"{folder}/dir", "x")
    assert names(host, folder) == ("dir",)


def test_chmod_changes_a_file_and_rejects_symlinks_and_missing_paths(host: HostTarget, folder: str) -> None:
    host.write(f"{folder}/file", b"", 0o644, OWNER)
    host.chmod(f"{folder}/file", 0o600, OWNER)
    host.symlink(f"{folder}/link", "file")
    with pytest.raises(CommandFailed):
        host.chmod(f"{folder}/link", 0o644, OWNER)
    with pytest.raises(CommandFailed):
        host.chmod(f"{folder}/nothing", 0o644, OWNER)
    found = host.stat(f"{folder}/file")
    assert found is not None and found.mode == 0o600


def test_remove_deletes_a_file_and_an_empty_directory_but_not_a_non_empty_one(
    host: HostTarget, folder: str
) -> None:
    host.write(f"{folder}/dir/file", b"", owner=OWNER)
    with pytest.raises(CommandFailed):
        host.remove(f"{folder}/dir")
    host.remove(f"{folder}/dir/file")
    host.remove(f"{folder}/dir")
    assert names(host, folder) == ()


def test_remove_tree_deletes_hidden_files_but_not_symlink_targets(host: HostTarget, folder: str) -> None:
    host.write(f"{folder}/outside/file", b"", owner=OWNER)
    host.write(f"{folder}/tree/.hidden/..odd", b"", owner=OWNER)
    host.write(f"{folder}/tree/{ODD}", b"", owner=OWNER)
    host.symlink(f"{folder}/tree/link", "../outside")
    host.symlink(f"{folder}/way", "outside")
    assert host.remove_tree(f"{folder}/tree") == ()
    assert host.remove_tree(f"{folder}/way") == ()
    assert names(host, folder) == ("outside",)
    assert names(host, f"{folder}/outside") == ("file",)


def test_a_file_is_copied_only_if_its_checksum_matches(host: HostTarget, folder: str) -> None:
    host.write(f"{folder}/{ODD}", BYTES, 0o600, OWNER)
    checksum = hashlib.sha256(BYTES).hexdigest()
    for _ in range(2):
        host.copy_file(f"{folder}/{ODD}", f"{folder}/new/copy", checksum, 0o755)
    found = host.stat(f"{folder}/new/copy")
    assert (host.read(f"{folder}/new/copy"), found and found.mode) == (BYTES, 0o755)
    host.write(f"{folder}/{ODD}", b"another", 0o600, OWNER)
    with pytest.raises(CommandFailed):
        host.copy_file(f"{folder}/{ODD}", f"{folder}/new/copy", checksum)
    assert names(host, f"{folder}/new") == ("copy",) and host.read(f"{folder}/new/copy") == BYTES


def test_a_tree_is_copied_and_renaming_it_is_idempotent(host: HostTarget, folder: str) -> None:
    host.write(f"{folder}/{ODD}/deep/file", BYTES, 0o600, OWNER)
    host.copy_tree(f"{folder}/{ODD}", f"{folder}/copy")
    for _ in range(2):
        host.rename(f"{folder}/copy", f"{folder}/moved")
    assert names(host, folder) == (ODD, "moved")
    found = host.stat(f"{folder}/moved/deep/file")
    assert (host.read(f"{folder}/moved/deep/file"), found and found.mode) == (BYTES, 0o600)
    with pytest.raises(CommandFailed):
        host.rename(f"{folder}/moved", f"{folder}/{ODD}")
    with pytest.raises(CommandFailed):
        host.rename(f"{folder}/never", f"{folder}/was")


def test_listdir_returns_sorted_and_unaltered_names(host: HostTarget, folder: str) -> None:
    for name in (ODD, ".hidden", "..two", "b", "a\nb"):
        host.write(f"{folder}/{name}", b"", owner=OWNER)
    assert names(host, folder) == tuple(sorted((ODD, ".hidden", "..two", "b", "a\nb")))


def test_a_lock_has_only_one_holder(host: HostTarget, folder: str) -> None:
    path = f"{folder}/run/lock"
    with (
        host.lock(path, "alice@ws1 pid 8 since 14:02: kubeboot init"),
        pytest.raises(errors.Occupied, match=r"alice@ws1 pid 8 since 14:02: kubeboot init"),
        host.lock(path, "bob"),
    ):
        pytest.fail("two hold the lock")
    with host.lock(path, "bob"):
        pass


def test_a_lock_conflict_reports_the_holders_latest_description(host: HostTarget, folder: str) -> None:
    path = f"{folder}/run/lock"

    def told() -> str:
        with pytest.raises(errors.Occupied) as caught, host.lock(path, "bob"):
            pytest.fail("two hold the lock")
        return caught.value.message

    with host.lock(path, "alice: kubeboot init"):
        host.describe_lock_holder(path, "at step one/and-a-long-name")
        host.describe_lock_holder(path, "at step two")
        until(lambda: told().endswith("by alice: kubeboot init, at step two"))
    host.describe_lock_holder(path, "nobody holds it")


def test_a_lock_excludes_local_and_remote_runs_alike(remote: SshHost, tmp_path: Path) -> None:
    here, path = LocalHost("machine"), str(tmp_path / "lock")
    with here.lock(path, "here"), pytest.raises(errors.Occupied, match="here"), remote.lock(path, "there"):
        pytest.fail("two hold the lock")
    with remote.lock(path, "there"), pytest.raises(errors.Occupied, match="there"), here.lock(path, "here"):
        pytest.fail("two hold the lock")
    with here.lock(path, "here"):
        pass


@pytest.mark.parametrize("umask", [0o000, 0o022, 0o027, 0o077])
def test_parent_directories_get_mode_0755_regardless_of_the_umask(
    host: HostTarget, folder: str, umask: int
) -> None:
    before = os.umask(umask)
    try:
        host.write(f"{folder}/write/below/file", b"x", 0o644, OWNER)
        host.mkdir(f"{folder}/mkdir/below", 0o750)
        host.symlink(f"{folder}/symlink/below/link", "x")
        host.append(f"{folder}/append/below/file", b"x")
        host.put(f"{folder}/put/below/file", (b"x",), hashlib.sha256(b"x").hexdigest())
    finally:
        os.umask(before)
    made = (
        *(f"{folder}/{name}" for name in ("write", "mkdir", "symlink", "append", "put")),
        *(f"{folder}/{name}/below" for name in ("write", "symlink", "append", "put")),
    )
    assert {path: stat and oct(stat.mode) for path, stat in host.stats(made).items()} == dict.fromkeys(
        made, "0o755"
    )
