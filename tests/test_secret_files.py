"""A file that receives a secret belongs to the caller, whatever was at its path before."""

from __future__ import annotations

import itertools
import os
import stat
import struct
from collections.abc import Callable
from pathlib import Path

import pytest

from kubeboot.base import errors, ownership, user_files
from kubeboot.cli.commands import etcd_member
from kubeboot.operations.backup import backup_file
from kubeboot.operations.kubeconfig import kubeconfig
from kubeboot.operations.up import saved_identity

INVOKER, STRANGER = 4001, 4002


def write_backup(path: Path) -> None:
    with backup_file.writing(str(path)) as file:
        file.write(b"secret")


WRITERS: dict[str, Callable[[Path], None]] = {
    "export": lambda path: etcd_member._write(str(path), b"secret", dry_run=False),
    "backup": write_backup,
    "merged kubeconfig": lambda path: kubeconfig._write(path, "secret", dry_run=False),
    "saved kubeconfig": lambda path: saved_identity.write_kubeconfig(path, {"key": "secret"}),
}


def prepare(path: Path, kind: str, owner: int) -> Path:
    """Put something of the owner at the path, and return the file that the path leads to."""
    other = path.with_name("other")
    if kind == "pipe":
        os.mkfifo(path)
    elif kind in ("file", "hard link"):
        path.touch()
        path.chmod(0o666)
        if kind == "hard link":
            other.hardlink_to(path)
    else:
        path.symlink_to(other)
        if kind != "dangling link":
            other.touch()
    if kind == "link to a file":
        os.chown(other, owner, owner)
    else:
        os.lchown(path, owner, owner)
    return path.resolve()


@pytest.mark.needs("root")
@pytest.mark.parametrize("writer", WRITERS)
def test_only_the_caller_can_read_a_secret(
    writer: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SUDO_UID", str(INVOKER))
    kinds = ("file", "hard link", "link", "dangling link", "link to a file", "pipe")
    for kind, owner in itertools.product(kinds, (0, INVOKER, STRANGER)):
        (folder := tmp_path / f"{kind} {owner}").mkdir()
        file = prepare(folder / "key", kind, owner)
        reader = os.open(file, os.O_RDONLY | os.O_NONBLOCK) if file.exists() else None
        if owner == STRANGER:
            with pytest.raises(errors.KubebootError, match=r"belongs to another user \(uid 4002\)"):
                WRITERS[writer](folder / "key")
            with pytest.raises(PermissionError):
                user_files.check_writable(folder / "key", user_files.SECRET)
        else:
            WRITERS[writer](folder / "key")
            assert file.stat().st_uid == (0 if kind in ("link", "dangling link") else owner), kind
            assert stat.S_IMODE(file.stat().st_mode) == 0o600, kind
            assert kind == "pipe" or b"secret" in file.read_bytes()
        if reader is not None:
            assert (b"secret" in os.read(reader, 100)) == (kind == "pipe" and owner != STRANGER), kind
            os.close(reader)


@pytest.mark.needs("root")
def test_the_owner_of_a_shared_folder_is_no_stranger(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = prepare(tmp_path / "key", "file", STRANGER)
    os.chown(tmp_path, STRANGER, STRANGER)
    monkeypatch.setattr(os.path, "ismount", lambda each: each == tmp_path)
    user_files.replace(path, b"secret", user_files.SECRET)
    assert (path.read_bytes(), path.stat().st_uid) == (b"secret", 0)


@pytest.mark.needs("root")
def test_a_strangers_link_in_a_sticky_directory_redirects_no_file(tmp_path: Path) -> None:
    file = prepare(tmp_path / "bundle", "link", STRANGER)
    tmp_path.chmod(0o1777)
    with pytest.raises(PermissionError):
        user_files.replace(tmp_path / "bundle", b"data")
    assert file.read_bytes() == b""


@pytest.mark.needs("linux")
def test_a_secret_can_go_to_an_inherited_pipe_or_nowhere() -> None:
    reader, writer = os.pipe()
    for path in (f"/dev/fd/{writer}", os.devnull):
        user_files.check_writable(path, user_files.SECRET)
        user_files.replace(path, b"secret", user_files.SECRET)
    assert os.read(reader, 100) == b"secret"
    os.close(reader)
    os.close(writer)


@pytest.mark.needs("linux")
def test_a_default_acl_gives_nobody_access_to_a_secret(tmp_path: Path) -> None:
    entries = ((0x01, 7, -1), (0x02, 7, STRANGER), (0x04, 7, -1), (0x10, 7, -1), (0x20, 0, -1))  # acl(5)
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    try:
        os.setxattr(tmp_path, "system.posix_acl_default", acl)
    except OSError:
        pytest.skip("the file system has no ACLs")
    (tmp_path / "key").touch()
    assert ownership.find_other_writer(str(tmp_path / "key"))
    user_files.replace(tmp_path / "key", b"secret", user_files.SECRET)
    assert stat.S_IMODE((tmp_path / "key").stat().st_mode) == 0o600, "the group's bits are the ACL's mask"
