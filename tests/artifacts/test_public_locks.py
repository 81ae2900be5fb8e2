"""A user who can only read the cache or the lock file's directory cannot block a download."""

from __future__ import annotations

import fcntl
import hashlib
import os
import stat
from pathlib import Path

import pytest

from kubeboot.artifacts import lock
from kubeboot.artifacts.cache import Cache, PartialDownload

SUM = hashlib.sha256(b"data").hexdigest()


def test_a_locked_public_part_is_replaced(tmp_path: Path) -> None:
    cache = Cache(tmp_path)
    public = cache.path(SUM).with_suffix(".part")
    public.parent.mkdir(parents=True)
    public.write_bytes(b"da")
    public.chmod(0o644)
    with public.open() as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        with cache.lock(SUM) as part:
            assert isinstance(part, PartialDownload)
            assert stat.S_IMODE(part.path.stat().st_mode) == 0o600
            part.write(b"data")
            part.finish()
    assert cache.path(SUM).read_bytes() == b"data" and not public.exists()
    assert stat.S_IMODE(cache.path(SUM).stat().st_mode) == 0o644


def test_a_locked_directory_only_delays_the_lock_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lock, "LOCK_TIMEOUT", 0.02)
    added, held = lock.LockData({"file": lock.Entry(SUM)}), os.open(tmp_path, os.O_RDONLY)
    fcntl.flock(held, fcntl.LOCK_EX)
    lock.UserLock(tmp_path / "lock.yaml").add(added)
    os.close(held)
    assert SUM in (tmp_path / "lock.yaml").read_text()
