"""A download server with injectable network faults, and a client that downloads from it."""

from __future__ import annotations

import dataclasses
import hashlib
from pathlib import Path

import pytest

from kubeboot.artifacts.cache import Cache
from kubeboot.artifacts.download import Downloader, DownloadRequest, ProgressCallbacks
from kubeboot.artifacts.http import HttpClient, Timeouts
from kubeboot.base import errors, retries
from tests.fakes import downloads as fake

DATA = (bytes(n * 7 % 251 for n in range(251)) * 1200)[:300_000]
SUM = hashlib.sha256(DATA).hexdigest()
PATH = "/release/kubelet"


@dataclasses.dataclass
class Scene:
    """A download server and its client."""

    site: fake.Site
    url: str
    cache: Cache
    web: HttpClient
    slept: list[float]
    moved: list[tuple[int, int]]

    def __post_init__(self) -> None:
        """Record the pauses on the test's own clock, which skips them."""
        pause = retries.CLOCK.pause
        vars(retries.CLOCK)["pause"] = lambda seconds, stop: (
            self.slept.append(seconds) or pause(seconds, stop)
        )

    def fetch(self, *faults: fake.Fault, size: int = len(DATA), urls: tuple[str, ...] = ()) -> Path:
        self.site.put(PATH, DATA, *faults)
        return self.downloader().fetch(DownloadRequest("kubelet", SUM, urls or (self.url + PATH,), size))

    def downloader(self) -> Downloader:
        watch = ProgressCallbacks(on_progress=lambda name, done, total: self.moved.append((done, total)))
        return Downloader(self.cache, lambda url, headers: self.web.open(url, headers), watch)

    def ranges(self) -> list[str | None]:
        return [each.headers.get("range") for each in self.site.of(PATH)]

    def left(self) -> list[str]:
        return sorted(each.name for each in self.cache.path(SUM).parent.iterdir())


PATIENT, QUICK = Timeouts(connect=30, read=30), Timeouts(connect=30, read=0.3)
"""Use QUICK only with unresponsive servers: it also times out on a server that is short of CPU."""


def refusal(scene: Scene, *faults: fake.Fault, **more: int) -> errors.KubebootError:
    """Return the error of a failing download. Assert that it has a hint and that the file is not cached."""
    with pytest.raises(errors.KubebootError) as caught:
        scene.fetch(*faults, **more)  # type: ignore[arg-type]
    assert not scene.cache.has(SUM)
    assert caught.value.hint
    return caught.value
