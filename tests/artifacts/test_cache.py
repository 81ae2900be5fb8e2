"""The download cache: a full disk, damaged files and concurrent downloads."""

from __future__ import annotations

import contextlib
import errno
import multiprocessing
import os
import threading
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from kubeboot.artifacts import cache
from kubeboot.artifacts.cache import Cache, PartialDownload
from kubeboot.artifacts.download import Downloader, DownloadRequest, ProgressCallbacks
from kubeboot.artifacts.http import HttpClient, Response
from kubeboot.base import errors
from tests.fakes import downloads as fake
from tests.fakes.download_scene import DATA, PATH, PATIENT, SUM, Scene, refusal

pytestmark = pytest.mark.sim


def test_a_full_disk_is_reported_and_the_partial_download_is_removed(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = PartialDownload.write

    def full(part: PartialDownload, data: bytes) -> None:
        write(part, data)
        if part.size > 100_000:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(PartialDownload, "write", full)
    found = refusal(scene)
    assert (found.reason, found.exit_code) == ("KB_DISK", 1)
    assert scene.left() == []


def test_a_download_does_not_start_without_enough_free_space(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    usage = cache.shutil.disk_usage("/")
    monkeypatch.setattr(
        cache.shutil, "disk_usage", lambda path: usage._replace(free=cache.MIN_FREE_SPACE + 1000)
    )
    assert "MiB are free" in refusal(scene).message
    assert scene.site.asked == []


def test_an_unwritable_cache_is_reported(tmp_path: Path, scene: Scene) -> None:
    (tmp_path / "file").write_bytes(b"")
    scene.cache = Cache(tmp_path / "file" / "cache")
    with pytest.raises(errors.ConfigInvalid) as caught:
        scene.fetch()
    assert caught.value.reason == "KB_CACHE"
    assert "cacheDir" in str(caught.value.hint)


def test_threads_that_request_the_same_file_download_it_once(scene: Scene) -> None:
    scene.site.put(PATH, DATA)
    wanted = [DownloadRequest("kubelet", SUM, (scene.url + PATH,), len(DATA))] * 6
    scene.downloader().fetch_all(wanted)
    assert len(scene.site.asked) == 1
    assert scene.left() == [SUM]


def test_two_processes_that_request_the_same_file_download_it_once(scene: Scene, authority: str) -> None:
    held, free = threading.Event(), threading.Event()

    def slow(handler: fake.Handler, data: bytes) -> None:
        held.set()
        free.wait(60)
        handler.serve(data)

    scene.site.put(PATH, DATA, slow)
    context = multiprocessing.get_context("spawn")
    first = threading.Thread(
        target=lambda: scene.downloader().fetch(DownloadRequest("kubelet", SUM, (scene.url + PATH,)))
    )
    first.start()
    assert held.wait(60)
    arguments = (str(scene.cache.root), authority, scene.url + PATH)
    other = context.Process(target=_fetch, args=arguments)
    other.start()
    free.set()
    first.join(60)
    other.join(60)
    assert other.exitcode == 0
    assert len(scene.site.asked) == 1
    assert scene.left() == [SUM]


def _fetch(root: str, authority: str, url: str) -> None:
    web = HttpClient(authority, PATIENT, environ={})
    path = Downloader(Cache(Path(root)), lambda u, h: web.open(u, h), ProgressCallbacks()).fetch(
        DownloadRequest("k", SUM, (url,))
    )
    assert path.read_bytes() == DATA
    web.close()


def test_the_first_failed_download_fails_the_batch(scene: Scene) -> None:
    scene.site.put(PATH, DATA)
    wanted = [DownloadRequest(f"file {n}", f"{n}" * 64, (f"{scene.url}/{n}",)) for n in range(9)]
    with pytest.raises(errors.Unreachable, match=r"file . cannot be downloaded"):
        scene.downloader().fetch_all(wanted)


@pytest.mark.parametrize("order", [1, -1])
def test_an_interrupt_does_not_wait_for_other_downloads(scene: Scene, order: int) -> None:
    """Ctrl-C must not wait for hundreds of megabytes on a slow connection."""
    begun, failed, sent = threading.Event(), threading.Event(), []

    def chunks() -> Iterator[bytes]:
        begun.set()
        failed.wait(60)
        for _ in range(3000):
            sent.append(1)
            yield b"x"
            time.sleep(0.01)

    @contextlib.contextmanager
    def opener(url: str, headers: Mapping[str, str]) -> Iterator[Response]:
        if url.endswith("bad"):
            begun.wait(60)
            failed.set()
            raise KeyboardInterrupt
        yield Response(200, {}, url, chunks())

    wanted = [DownloadRequest(name, f"{number}" * 64, (name,)) for number, name in enumerate(("slow", "bad"))]
    with pytest.raises(KeyboardInterrupt):
        Downloader(scene.cache, opener, ProgressCallbacks()).fetch_all(wanted[::order])
    assert len(sent) < 3000


def test_a_damaged_cached_file_is_detected_before_its_last_chunk_is_returned(scene: Scene) -> None:
    path = scene.fetch()
    path.write_bytes(DATA[:-1] + b"?")
    given = []
    with pytest.raises(errors.ConfigInvalid, match="is damaged"):
        given.extend(cache.read_verified(path, SUM))
    assert b"?" not in b"".join(given)
