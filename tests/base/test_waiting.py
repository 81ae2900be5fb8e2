"""The loop that waits, and the retries that build on it, on a clock that only pauses advance."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Hashable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubeboot.base import errors, retries, timeouts, unknown, waiting
from kubeboot.base.outages import Route, Service
from kubeboot.base.waiting import Expired, NotYet
from kubeboot.kube.clients.api import ApiBusy, ApiConnectionError, ApiTimeout, ApiUnavailable

API, OTHER_API, ETCD = Route(Service.API, "cp-1"), Route(Service.API, "cp-2"), Route(Service.ETCD, "cp-1")


class _Clock(waiting.Clock):
    time = 0.0

    def now(self) -> float:
        return self.time

    def pause(self, seconds: float, stop: threading.Event) -> bool:
        self.time += max(seconds, 1e-6)
        return stop.is_set()


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> _Clock:
    monkeypatch.setattr(waiting, "CLOCK", own := _Clock())
    monkeypatch.setattr(retries, "CLOCK", own)
    return own


def failing(kind: type[errors.KubebootError], until: float = 1e9) -> Callable[[], str]:
    def request() -> str:
        if retries.CLOCK.now() < until:
            raise kind("no answer")
        return "answer"

    return request


def failing_once() -> Callable[[], str]:
    requests = iter((failing(ApiTimeout), lambda: "answer"))
    return lambda: next(requests)()


def give_up(server: Hashable) -> None:
    with pytest.raises(ApiTimeout):
        retries.call(failing(ApiTimeout), server)


def test_a_wait_ends_with_its_last_state_after_the_scaled_limit(clock: _Clock) -> None:
    lines: list[str] = []
    with timeouts.scaled_by(3), waiting.printed_by(lines.append), pytest.raises(errors.TimedOut) as caught:
        waiting.until(lambda: NotYet("it is cold"), "the tea", 10)
    assert caught.value.message == "waited 30s for the tea: it is cold"
    assert lines == ["waiting up to 30s for the tea: it is cold"]


def test_only_a_temporary_error_continues_a_wait(clock: _Clock) -> None:
    assert waiting.until(failing(ApiTimeout, until=5), "it", 10) == "answer"
    with pytest.raises(ApiUnavailable):
        waiting.until(failing(ApiUnavailable, until=10), "it", 10)


def test_ctrl_c_ends_waits_and_retries_and_is_never_unknown(clock: _Clock) -> None:
    (stop := threading.Event()).set()
    with waiting.interrupted_by(stop), pytest.raises(errors.Interrupted):
        unknown.attempt(lambda: retries.call(failing(ApiTimeout), "a"))
    assert clock.time < 1


@pytest.mark.parametrize("result", [Expired("it", "no", 1.0), unknown.Unknown(ApiTimeout("no answer"))])
def test_silence_is_neither_true_nor_false(result: object) -> None:
    with pytest.raises(TypeError):
        bool(result)


@given(st.floats(0, 140), st.sampled_from([ApiTimeout, ApiBusy]))
def test_a_server_that_has_responded_may_hang_for_two_minutes(
    seconds: float, kind: type[errors.KubebootError]
) -> None:
    with retries.command():
        retries.record_response("a")
        assert retries.call(failing(kind, retries.CLOCK.now() + seconds), "a") == "answer"


@pytest.mark.parametrize("kind", [ApiTimeout, ApiConnectionError])
def test_one_outage_is_waited_for_once(clock: _Clock, kind: type[errors.KubebootError]) -> None:
    for _ in range(5):
        with pytest.raises(kind, match=r"no answer \(tried for 15s\)"):
            retries.call(failing(kind), "a")
    assert clock.time < 16


@pytest.mark.parametrize(
    ("has_responded", "may_last", "is_hurried", "seconds"),
    [(False, True, False, 15), (True, False, False, 15), (True, True, True, 15), (True, True, False, 150)],
)
def test_only_a_known_server_that_hangs_gets_the_long_period(
    has_responded: bool, may_last: bool, is_hurried: bool, seconds: float
) -> None:
    assert retries.period(has_responded=has_responded, may_last=may_last, is_hurried=is_hurried) == seconds


@pytest.mark.parametrize(
    ("period_end", "is_news", "retry_after", "until"),
    [
        (115, False, 0, 115),
        (115, True, 0, 115),
        (100.5, True, 0, 101),
        (90, True, 0, 101),
        (100.5, False, 0, 100.5),
        (100, False, 0, None),
        (90, False, 0, None),
        (115, False, 15, 115),
        (115, False, 16, None),
        (90, True, 2, None),
    ],
)
def test_only_a_new_failure_is_repeated_after_the_end_of_its_period(
    period_end: float, is_news: bool, retry_after: float, until: float | None
) -> None:
    assert retries.repeats_until(100, period_end, is_news=is_news, retry_after=retry_after) == until


def test_a_cluster_is_waited_for_once_on_all_routes_and_with_one_line(clock: _Clock) -> None:
    lines: list[str] = []
    with waiting.printed_by(lines.append):
        for server in (API, OTHER_API, ETCD, API):
            retries.record_response(server)
            give_up(server)
            clock.time += 1000
    assert 150 <= clock.time - 4000 < 151
    assert lines == ["waiting up to 150s for an answer: no answer"]


def test_an_answer_that_needs_no_quorum_does_not_end_the_outage(clock: _Clock) -> None:
    give_up(ETCD)
    retries.call(lambda: "no leader", ETCD, ends_outage=lambda _: False)
    give_up(ETCD)
    assert clock.time < 151


@pytest.mark.parametrize("is_brief", [False, True])
def test_a_single_failure_is_repeated_after_the_period_of_another_server(
    clock: _Clock, is_brief: bool
) -> None:
    def problem_of(server: Hashable) -> str | None:
        result = unknown.attempt(lambda: retries.call(requests[server], server, is_check=True))
        return result.why if isinstance(result, unknown.Unknown) else None

    requests = {API: failing(ApiTimeout), OTHER_API: failing_once()}
    with retries.command(is_brief=is_brief):
        give_up(API)
        assert retries.first(requests, problem_of) == OTHER_API
        give_up(API)
        assert retries.call(failing_once(), ETCD) == "answer"


def test_a_server_that_has_returned_gives_the_whole_cluster_a_new_period(clock: _Clock) -> None:
    for server in (API, OTHER_API, ETCD):
        give_up(server)
    retries.call(lambda: "answer", API)
    for server in (OTHER_API, ETCD, API):
        assert retries.call(failing(ApiTimeout, clock.time + 12), server) == "answer"


def test_a_dead_server_neither_uses_up_the_period_of_a_working_one_nor_gets_another(clock: _Clock) -> None:
    for _ in range(3):
        give_up(OTHER_API)
        retries.call(lambda: "answer", API)
    assert clock.time < 16
    assert retries.call(failing(ApiConnectionError, clock.time + 12), API) == "answer"


def test_other_servers_do_not_share_the_outage_of_a_cluster_or_of_each_other(clock: _Clock) -> None:
    give_up(API)
    give_up("a mirror")
    assert retries.call(failing(ApiTimeout, clock.time + 12), "a registry") == "answer"


def test_the_time_without_requests_is_not_waiting(clock: _Clock) -> None:
    with waiting.probing():
        give_up(API)
    clock.time += 600
    assert retries.call(failing(ApiConnectionError, clock.time + 12), API) == "answer"


def test_a_block_can_shorten_the_period_of_a_server_that_has_responded(clock: _Clock) -> None:
    retries.record_response("a")
    with retries.briefly(), pytest.raises(ApiTimeout, match="tried for 15s"):
        retries.call(failing(ApiTimeout), "a")
    assert retries.call(failing(ApiTimeout, clock.time + 60), "a") == "answer"


def test_a_brief_command_has_one_deadline_and_one_line_for_all_servers(clock: _Clock) -> None:
    lines: list[str] = []
    with retries.command(is_brief=True), waiting.printed_by(lines.append):
        retries.record_response(ETCD)
        clock.time += 6
        retries.record_silence("a machine", since=0.0)
        for server in ("a", API, ETCD, "b"):
            give_up(server)
    assert 15 <= clock.time < 16
    assert len(lines) == 1


def test_a_server_that_a_brief_command_has_given_up_must_answer_quickly(clock: _Clock) -> None:
    with retries.command(is_brief=True):
        retries.record_response(API)
        give_up(API)
        assert retries.attempt_timeout(API, 10) < retries.attempt_timeout(OTHER_API, 10) == 10
        retries.call(lambda: "ready, as the command has read before", API, is_check=True)
        give_up(API)
        assert retries.attempt_timeout(API, 10) < 10 and clock.time < 16


def test_an_answer_from_the_cache_of_an_unready_server_gives_no_second_deadline(clock: _Clock) -> None:
    with retries.command(is_brief=True):
        retries.record_response(API)
        with pytest.raises(ApiBusy):
            retries.call(failing(ApiBusy), API, is_check=True)
        retries.call(lambda: "from the watch cache", API)
        give_up(API)
    assert clock.time < 16


def test_the_brief_part_of_a_command_does_not_wait_for_its_outage_again(clock: _Clock) -> None:
    give_up(API)
    with retries.as_brief_command():
        give_up(ETCD)
    assert clock.time < 16


@pytest.mark.parametrize(("asked", "waited"), [(8.0, 16.0), (3600.0, 0.0)])
def test_retry_after_is_followed_within_the_period(clock: _Clock, asked: float, waited: float) -> None:
    class Busy(ApiBusy):
        retry_after = asked

    retries.record_response("a")
    unknown.attempt(lambda: retries.call(failing(Busy, until=10), "a"))
    assert clock.time == waited


def test_a_check_within_a_wait_is_made_once(clock: _Clock) -> None:
    with waiting.probing(), pytest.raises(ApiTimeout, match=r"^no answer$"):
        retries.call(failing(ApiTimeout), "a", is_check=True)
    assert clock.time == 0


@pytest.mark.parametrize(("has_responded", "period"), [(False, 15.0), (True, 150.0)])
def test_the_search_among_many_slow_servers_ends(clock: _Clock, has_responded: bool, period: float) -> None:
    servers, seconds_each = "abcde", 5.0

    def hang() -> None:
        clock.time += seconds_each
        assert clock.time < 1000, "the search does not end"
        raise ApiTimeout("no answer")

    def problem_of(server: str) -> str:
        if has_responded:
            retries.record_response(server)
        return str(unknown.attempt(lambda: retries.call(hang, server, is_check=True)))

    assert isinstance(retries.first(servers, problem_of), unknown.Unknown)
    assert period <= clock.time <= period + 2 * len(servers) * seconds_each


@pytest.mark.parametrize(("pause", "waited"), [(None, 20.0), (0.2, 0.2)])
def test_a_probe_that_uses_the_processor_is_rarer_unless_it_chooses_its_pause(
    clock: _Clock, monkeypatch: pytest.MonkeyPatch, pause: float | None, waited: float
) -> None:
    monkeypatch.setattr("time.thread_time", itertools.count().__next__)
    waiting.until(lambda: None if clock.time else NotYet("not yet", pause), "it", 60)
    assert clock.time == pytest.approx(waited)
