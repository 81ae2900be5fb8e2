"""Downloads from a real HTTPS server: one request if the server works, an error if it misbehaves."""

from __future__ import annotations

import datetime
from email.utils import format_datetime

import pytest

from kubeboot.artifacts.http import HttpClient
from tests.fakes import downloads as fake
from tests.fakes import tls
from tests.fakes.download_scene import DATA, PATH, PATIENT, SUM, Scene, refusal

pytestmark = pytest.mark.sim


def test_a_successful_download_takes_one_request_and_is_cached(scene: Scene) -> None:
    path = scene.fetch()
    assert path.read_bytes() == DATA
    assert path == scene.cache.path(SUM)
    assert scene.left() == [SUM]
    assert scene.ranges() == [None]
    assert scene.moved[-1] == (len(DATA), len(DATA))
    assert scene.fetch() == path
    assert len(scene.site.asked) == 1


def test_an_archive_served_with_a_gzip_content_encoding_is_not_decompressed(
    scene: Scene,
) -> None:
    """Apache sends this header when it is configured with `AddEncoding x-gzip .gz .tgz`."""
    assert scene.fetch(fake.answer(200, DATA, Content_Encoding="x-gzip")).read_bytes() == DATA


def test_the_connection_is_reused_after_an_unread_response(authority: str) -> None:
    certificate = tls.issued(fake.authority(), "registry", "127.0.0.1")
    with tls.Server(lambda request: tls.Reply(404, b"x" * 1000), certificate).running() as server:
        web = HttpClient(authority, PATIENT, environ={})
        for method in ("HEAD", "GET", "HEAD"):
            with web.open(f"{server.url}/", method=method) as reply:
                assert reply.status == 404
        web.close()
        assert len({each.connection for each in server.requests}) == 1


NEVER = {
    "wrong content": (fake.other_bytes, "sent the wrong content: sha256"),
    "a web page": (fake.answer(200, b"<html>pay here</html>", Content_Type="text/html"), "web page"),
    "another length": (fake.answer(200, DATA + b"more"), "offers 300004 bytes for a file of 300000"),
    "no end": (fake.endless(400_000), "sent more than the expected 300000 bytes"),
    "not there": (fake.answer(404), "returned 404 Not Found"),
    "forbidden": (fake.answer(403), "returned 403 Forbidden"),
    "nowhere": (fake.answer(301), "returned 301 Moved Permanently without a redirect target"),
    "plain": (fake.answer(302, Location="http://127.0.0.1:1/kubelet"), "which is not https"),
    "a file": (fake.answer(302, Location="file:///etc/shadow"), "which is not https"),
    "itself": (lambda handler, data: handler.reply(302, b"", {"Location": PATH}), "404|redirects|302"),
}


@pytest.mark.parametrize(("fault", "said"), NEVER.values(), ids=NEVER)
def test_a_permanent_failure_is_not_retried(scene: Scene, fault: fake.Fault, said: str) -> None:
    found = refusal(scene, *[fault] * 10)
    assert any(word in found.message for word in said.split("|")), found.message
    assert scene.slept == []
    assert found.exit_code in (4, 5)


def test_a_web_page_instead_of_the_file_gives_a_hint_about_proxies(scene: Scene) -> None:
    found = refusal(scene, NEVER["a web page"][0])
    assert "proxy" in str(found.hint)


def test_a_wrong_checksum_is_an_artifact_error_and_not_a_network_error(scene: Scene) -> None:
    found = refusal(scene, fake.other_bytes)
    assert (found.exit_code, found.reason) == (4, "KB_ARTIFACT")
    assert SUM in found.message
    assert scene.left() == [f"{SUM}.private"]
    assert (scene.cache.path(SUM).with_suffix(".private")).stat().st_size == 0


def test_a_shorter_file_of_unknown_size_is_refused(scene: Scene) -> None:
    assert "wrong content" in refusal(scene, fake.length(70_000), size=0).message


def test_a_download_that_keeps_failing_stops_at_the_retry_limit(scene: Scene) -> None:
    found = refusal(scene, *[fake.answer(503, Retry_After="40")] * 9)
    assert scene.slept == [40.0] * 3
    assert (found.exit_code, found.reason) == (5, "KB_DOWNLOAD")
    assert "returned 503 Service Unavailable" in found.message


def test_only_the_last_server_is_waited_for_during_a_long_outage(scene: Scene) -> None:
    mirror = fake.Site()
    mirror.put(PATH, DATA, *[fake.answer(503)] * 99)
    with fake.serving(mirror) as url:
        path = scene.fetch(*[fake.answer(503)] * 25, urls=(url + PATH, scene.url + PATH))
    assert path.read_bytes() == DATA
    assert len(mirror.asked) < 25


def test_a_download_completes_over_a_connection_that_breaks_often(scene: Scene) -> None:
    assert scene.fetch(*[fake.cut(10_000)] * 25).read_bytes() == DATA
    assert len(scene.site.asked) == 26


def test_the_retry_after_header_sets_the_delay(scene: Scene) -> None:
    soon = format_datetime(datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=100), usegmt=True)
    scene.fetch(fake.answer(429, Retry_After="7"), fake.answer(503, Retry_After=soon))
    assert scene.slept == [7.0, pytest.approx(90, abs=10)]
