"""Which statuses are retried, and the messages about progress and delays."""

from __future__ import annotations

import datetime
import re

import pytest

from kubeboot.artifacts import download, http


def test_progress_is_reported_periodically_for_all_downloads_together() -> None:
    said: list[str] = []
    now = [0.0]
    watch = download.text_progress(said.append, clock=lambda: now[0])
    watch.on_progress("https://h/kubelet", 10 << 20, 40 << 20)
    assert said == []
    now[0] = 5.0
    watch.on_progress("a layer", 3 << 20, 0)
    assert said == ["downloaded 13 MiB so far; in progress: kubelet 25%, a layer 3 MiB"]
    watch.on_progress("https://h/kubelet", 40 << 20, 40 << 20)
    now[0] = 10.0
    watch.on_progress("a layer", 4 << 20, 4 << 20)
    assert said[1:] == ["downloaded 44 MiB so far"]
    watch.on_progress("runc", 1 << 20, 4 << 20)
    now[0] = 15.0
    watch.on_progress("runc", 2 << 20, 4 << 20)
    assert said[2].endswith("runc 50% (10s left)")
    watch.on_message("found")
    assert said[-1] == "found"


@pytest.mark.parametrize(
    ("status", "said", "again", "after"),
    [
        (503, "3", True, 3.0), (429, "120", True, 120.0), (429, "soon", True, None),
        (404, "", False, None),
        (429, "²", True, None), (429, "21600", False, None), (429, "9" * 5000, False, None), 
        (503, "Fri, 31 Dec 2999 23:59:59 GMT", False, None),
        (429, "Mon, 01 Jan 99999999999999999999 00:00:00 GMT", True, None),
        (429, "Thu, 01 Jan 1970 00:00:00 GMT", True, 0.0), (401, "", False, None), (599, "", False, None),
    ],
)  # fmt: skip
def test_the_status_and_retry_after_header_decide_whether_and_when_to_retry(
    status: int, said: str, again: bool, after: float | None
) -> None:
    reply = http.Response(status, {"retry-after": said}, "https://h/", iter(()))
    failure = http.status_failure(reply)
    assert failure is not None
    assert (failure.is_temporary, failure.retry_after) == (again, after or 0.0)
    assert str(status) in failure.message


@pytest.mark.parametrize(
    ("said", "length"), [("12", 12), ("", None), ("²", None), ("-1", None), ("9" * 5000, None)]
)
def test_an_invalid_content_length_is_treated_as_unknown(said: str, length: int | None) -> None:
    assert http.Response(200, {"content-length": said}, "https://h/", iter(())).length == length


def test_a_retry_after_of_hours_is_not_retried_and_its_end_time_is_reported() -> None:
    now = datetime.datetime.now(datetime.UTC)
    failure = http.status_failure(http.Response(429, {"retry-after": "21600"}, "https://h/", iter(())))
    assert (
        failure is not None
        and not failure.is_temporary
        and "log in for a higher limit" in (failure.hint or "")
    )
    found = re.search(
        r"returned 429 Too Many Requests, and accepts no request before (.*) UTC", failure.message
    )
    assert found is not None
    until = datetime.datetime.strptime(found[1], "%Y-%m-%d %H:%M").replace(tzinfo=datetime.UTC)
    assert abs(until - now - datetime.timedelta(hours=6)) < datetime.timedelta(minutes=2)
