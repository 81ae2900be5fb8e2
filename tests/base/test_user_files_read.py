"""Reading user-specified files: a size limit, no endless wait for a writer, and little memory."""

from __future__ import annotations

import os
import threading
import tracemalloc
from collections.abc import Callable
from pathlib import Path

import pytest

from kubeboot.base import errors, user_files
from kubeboot.config import loader
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.runs import hooks
from kubeboot.inventory import ansible
from kubeboot.inventory.model import Inventory


def test_a_small_file_needs_little_memory_regardless_of_the_size_limit(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"x" * 1000)
    tracemalloc.start()
    try:
        assert user_files.read(tmp_path / "a", 256 << 20) == b"x" * 1000
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


def test_reading_stops_at_the_size_limit() -> None:
    assert user_files.read_part("/dev/zero", 200_000) == bytes(200_000)


@pytest.mark.parametrize("size", [1, 4096, 65536, 65537])
def test_a_file_is_read_completely_or_refused(tmp_path: Path, size: int) -> None:
    (tmp_path / "a").write_bytes(bytes(size))
    assert user_files.read(tmp_path / "a", size) == bytes(size)
    with pytest.raises(OSError, match="too large"):
        user_files.read(tmp_path / "a", size - 1)


def test_a_pipe_is_read_to_its_end_even_if_its_writer_starts_late(tmp_path: Path) -> None:
    path = tmp_path / "pipe"
    os.mkfifo(path)
    writer = threading.Timer(0.05, lambda: path.write_bytes(b"y" * 100_000))
    writer.start()
    assert user_files.read(path, 1 << 20) == b"y" * 100_000
    writer.join()


def test_a_pipe_without_a_writer_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(user_files, "PIPE_TIMEOUT", 0.01)
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(OSError, match="No process is writing"):
        user_files.read(tmp_path / "pipe", 10)


@pytest.mark.parametrize("name", ["/nonexistent", "/etc", "a\0b", ""])
def test_a_path_that_is_not_a_file_raises_oserror(name: str) -> None:
    with pytest.raises(OSError, match=r"."):
        user_files.read(name, 10)


def _load_default(path: Path) -> None:
    loader.load(loader.Sources(default=path))


def _load_addons(path: Path) -> None:
    file = path.parent.parent / "cluster.yaml"
    head = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
    file.write_text(f"{head}addonTemplates: {{directory: {file.parent}}}\n")
    loader.load(loader.Sources(files=[str(file)]))


def _load_hook(path: Path) -> None:
    spec = ClusterSpec.model_validate({"hooks": {"before_host": str(path)}})
    hooks.load(spec, Inventory("hosts", ()), print)


@pytest.mark.parametrize("use", [_load_default, _load_addons, _load_hook, ansible.read])
def test_a_file_that_cannot_be_looked_up_is_not_taken_as_missing(
    use: Callable[[Path], object], tmp_path: Path
) -> None:
    """A loop of links stands for a closed directory, which would not stop root."""
    (tmp_path / "loop").symlink_to("loop")
    with pytest.raises(errors.ConfigInvalid) as raised:
        use(tmp_path / "loop/addon.yaml")
    assert "too many levels of symbolic links" in f"{raised.value.message}{raised.value.output}".lower()
