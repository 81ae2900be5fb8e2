"""Downloads resume after network faults, and partial data that does not match is discarded."""

from __future__ import annotations

import pytest

from kubeboot.artifacts.http import HttpClient, Timeouts, TooSlow
from tests.fakes import downloads as fake
from tests.fakes.download_scene import DATA, PATH, QUICK, SUM, Scene, refusal

pytestmark = [pytest.mark.sim, pytest.mark.slow]

ONCE = {
    "cut": fake.cut(100_000),
    "cut at the head": fake.cut(0),
    "hangs up": fake.hang_up,
    "says it is shorter": fake.length(70_000),
    "says it is longer, and ends": fake.length(300_000 - 1),
    "503": fake.answer(503),
    "429": fake.answer(429, Retry_After="7"),
    "500 as a web page": fake.answer(500, b"<html>", Content_Type="text/html"),
    "ends early without a length": fake.until_closed(1000),
}


@pytest.mark.parametrize("fault", ONCE.values(), ids=ONCE)
def test_a_download_is_retried_after_a_transient_failure(scene: Scene, fault: fake.Fault) -> None:
    assert scene.fetch(fault).read_bytes() == DATA
    assert len(scene.site.asked) == 2
    assert scene.left() == [SUM]


@pytest.mark.parametrize("count", [0, 50_000])
def test_a_stalled_response_is_abandoned_and_retried(scene: Scene, authority: str, count: int) -> None:
    """The retry may also exceed the short timeout, so there can be more than two requests."""
    scene.web = HttpClient(authority, QUICK, environ={})
    assert scene.fetch(fake.stall(count)).read_bytes() == DATA
    assert len(scene.site.asked) >= 2
    scene.web.close()


@pytest.mark.parametrize("slow", [fake.trickle, fake.trickling_body])
def test_a_very_slow_server_is_abandoned_for_the_next_mirror(
    scene: Scene, authority: str, slow: fake.Fault
) -> None:
    scene.web = HttpClient(authority, Timeouts(connect=30, read=0.3, slow=0.3), environ={})
    scene.site.put("/slow/kubelet", DATA, *[slow] * 99)
    assert scene.fetch(urls=(f"{scene.url}/slow/kubelet", scene.url + PATH)).read_bytes() == DATA
    assert len(scene.site.of("/slow/kubelet")) > 1 and sum(scene.slept) < 20
    scene.web.close()


def test_reading_a_document_has_an_overall_timeout(scene: Scene, authority: str) -> None:
    scene.web = HttpClient(authority, Timeouts(connect=30, read=30, slow=0.3), environ={})
    scene.site.put("/sums", DATA, fake.trickling_body)
    with scene.web.open(f"{scene.url}/sums") as reply, pytest.raises(TooSlow):
        reply.read(1 << 20)
    scene.web.close()


def test_bytes_that_were_already_received_are_not_requested_again(scene: Scene) -> None:
    scene.fetch(fake.cut(100_000), fake.cut(50_000))
    asked = scene.site.of(PATH)
    assert [each.headers.get("range") for each in asked] == [None, "bytes=100000-", "bytes=150000-"]
    assert [each.headers.get("if-range") for each in asked] == [None, '"v1"', '"v1"']


def test_an_aborted_download_is_resumed_by_the_next_run(scene: Scene) -> None:
    refusal(scene, fake.cut(100_000), fake.answer(404))
    assert scene.left() == [f"{SUM}.from", f"{SUM}.private"]
    scene.site.asked.clear()
    assert scene.fetch().read_bytes() == DATA
    assert scene.ranges() == ["bytes=100000-"]
    assert scene.site.asked[0].headers["if-range"] == '"v1"'
    assert scene.left() == [SUM]


def test_a_file_that_changed_on_the_server_is_downloaded_in_full(scene: Scene) -> None:
    refusal(scene, fake.cut(100_000), fake.answer(404))
    scene.site.etag = '"v2"'
    scene.site.asked.clear()
    assert scene.fetch().read_bytes() == DATA
    assert len(scene.site.asked) == 1


@pytest.mark.parametrize("tag", ['W/"weak"', None])
def test_a_weak_or_missing_etag_is_not_sent_in_if_range(scene: Scene, tag: str | None) -> None:
    scene.site.etag = tag
    assert scene.fetch(fake.cut(100_000)).read_bytes() == DATA
    assert scene.site.asked[1].headers["range"] == "bytes=100000-"
    assert "if-range" not in scene.site.asked[1].headers


def test_a_partial_file_with_wrong_content_costs_one_more_request(scene: Scene) -> None:
    """Resuming a part of another file gives a wrong checksum, so the download is restarted once."""
    part = scene.cache.path(SUM).with_suffix(".private")
    part.parent.mkdir(parents=True)
    part.write_bytes(b"x" * 1000)
    assert scene.fetch().read_bytes() == DATA
    assert scene.ranges() == ["bytes=1000-", None]


def test_a_partial_file_that_is_complete_needs_no_request(scene: Scene) -> None:
    part = scene.cache.path(SUM).with_suffix(".private")
    part.parent.mkdir(parents=True)
    part.write_bytes(DATA)
    assert scene.fetch().read_bytes() == DATA
    assert scene.site.asked == []


def test_a_complete_part_of_unknown_size_is_recognized_by_416(scene: Scene) -> None:
    part = scene.cache.path(SUM).with_suffix(".private")
    part.parent.mkdir(parents=True)
    part.write_bytes(DATA)
    assert scene.fetch(size=0).read_bytes() == DATA
    assert scene.ranges() == [f"bytes={len(DATA)}-"]


ON_RESUME = {"the whole file": fake.whole, "another part": fake.elsewhere, "416": fake.beyond}


@pytest.mark.parametrize("fault", ON_RESUME.values(), ids=ON_RESUME)
def test_an_unexpected_response_to_a_range_request_restarts_the_download(
    scene: Scene, fault: fake.Fault
) -> None:
    assert scene.fetch(fake.cut(100_000), fault).read_bytes() == DATA
