"""Atomic replacement of files."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from kubeboot.base import user_files


def test_the_old_file_remains_until_the_new_one_is_complete(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"old")
    with user_files.replacing(path, 0o640) as file:
        file.write(b"new")
        file.flush()
        (beside,) = set(tmp_path.iterdir()) - {path}
        assert path.read_bytes() == b"old" and stat.S_IMODE(beside.stat().st_mode) == 0o600
    assert path.read_bytes() == b"new" and stat.S_IMODE(path.stat().st_mode) == 0o640
    assert list(tmp_path.iterdir()) == [path]


def test_a_failed_write_leaves_the_old_file_and_no_temporary_file(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"old")
    with pytest.raises(KeyboardInterrupt), user_files.replacing(path):
        raise KeyboardInterrupt
    assert path.read_bytes() == b"old" and list(tmp_path.iterdir()) == [path]


def test_a_bare_file_name_is_relative_to_the_working_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with user_files.replacing("file") as file:
        file.write(b"here")
    assert (tmp_path / "file").read_bytes() == b"here"


def test_a_symlink_is_kept_and_points_to_the_new_file(tmp_path: Path) -> None:
    (tmp_path / "there").mkdir()
    real, link = tmp_path / "there" / "file", tmp_path / "link"
    link.symlink_to("there/file")
    for text in (b"first", b"second"):
        with user_files.replacing(link) as file:
            file.write(text)
        assert link.is_symlink() and real.read_bytes() == text


def test_the_owner_is_preserved(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, owners = tmp_path / "file", []
    path.write_bytes(b"old")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(os, "fchown", lambda _, user, group: owners.append((user, group)))
    with user_files.replacing(path) as file:
        file.write(b"new")
    assert owners == [(path.stat().st_uid, path.stat().st_gid)]


def test_an_unwritable_file_is_not_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"old")
    monkeypatch.setattr(os, "access", lambda *_: False)
    with pytest.raises(PermissionError), user_files.replacing(path):
        pass
    assert path.read_bytes() == b"old" and list(tmp_path.iterdir()) == [path]


def test_a_pipe_or_directory_is_not_replaced(tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    with user_files.replacing(pipe) as file:
        file.write(b"data")
    assert os.read(reader, 10) == b"data" and stat.S_ISFIFO(pipe.stat().st_mode)
    os.close(reader)
    with pytest.raises(IsADirectoryError), user_files.replacing(tmp_path):
        pass
