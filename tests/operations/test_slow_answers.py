"""`status`, `doctor`, `verify` and the repairs of etcd, while servers are slow or silent. Time is virtual."""

from __future__ import annotations

import contextlib
import dataclasses
import errno
import functools
import itertools
import re
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from kubeboot.kube.clients import http, pod_exec
from kubeboot.kube.clients.api import ApiTimeout
from tests.fakes.datacentre import boundary, distance, threads
from tests.fakes.datacentre.centre import DataCentre, Result
from tests.fakes.datacentre.clusters import created
from tests.fakes.datacentre.copies import built_once
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

SMALL, LARGE, DEDICATED = "cp-1 w-1", "cp-1 cp-2 cp-3 w-1", "cp-1 e-1 lb-1 w-1"
PLACES = {
    "machine": ("cp-1", ""),
    "kubeconfig": ("workstation", "--kubeconfig admin.conf"),
    "ssh": ("workstation", "--config cluster.yaml"),
}
Fault = Callable[[Any, str, float, float], None]
"""Is called before each request with its session, its path, its timeout, and the age of the command."""


@built_once
def _created(machines: str) -> DataCentre:
    centre = created(machines).centre
    centre.write("cluster.yaml", Path(centre.directory, centre.config(machines)).read_text())
    centre.write("admin.conf", centre.run("kubeconfig --config cluster.yaml").require_success().out)
    return centre


@dataclasses.dataclass(frozen=True)
class Run:
    result: Result
    seconds: float

    @property
    def errors(self) -> list[str]:
        return re.findall(r"\[ERROR (\S+)\]", self.result.out)


def run(centre: DataCentre, line: str, place: str, fault: Fault = lambda *_: None) -> Run:
    connected, began, ages = boundary.connected, centre.now, [0.0]

    def disturbed(send: Callable[..., Any], describe: Callable[..., tuple[str, float]]) -> Callable[..., Any]:
        def request(session: Any, *arguments: Any, **options: Any) -> Any:
            threads.Threads.active.note_progress()
            try:
                with session._named_errors():
                    fault(session, *describe(*arguments, **options), threads.monotonic() - began)
                response = send(session, *arguments, **options)
            finally:
                threads.Threads.active.note_progress()
                ages.append(threads.monotonic() - began)
            session._has_responded = True
            return response

        return request

    def of_request(
        _: str, path: str, *more: Any, timeout: float = http.ANSWER, **__: Any
    ) -> tuple[str, float]:
        return path, more[2] if more[2:] else timeout

    @contextlib.contextmanager
    def with_fault(*arguments: Any) -> Iterator[None]:
        with (
            connected(*arguments),
            boundary.replacing(
                (http.Session, "request", disturbed(http.Session.request, of_request)),
                (pod_exec, "execute", disturbed(pod_exec.execute, lambda *given: ("/exec", given[-1]))),
                (threads, "_READING_POOLS", ()),
                (functools.cached_property, "__get__", distance._get_in_turn),
            ),
        ):
            yield

    on, options = PLACES[place]
    with boundary.replacing((boundary, "connected", with_fault)):
        return Run(centre.run(f"{line} {options}", on=on), max(ages))


def connect_timeout(session: Any, timeout: float) -> float:
    return float(session._seconds_to_connect(http.AnswerLimits(timeout, 0)))


def refused(*_: object) -> None:
    raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")


def dropped(session: Any, _: str, timeout: float, __: float) -> None:
    threading.Event().wait(connect_timeout(session, timeout))
    raise TimeoutError


def stall_at(trigger: str) -> Fault:
    """Connections to the API stall for 12 seconds in every minute, from the first request for this path."""
    starts: list[float] = []

    def fault(session: Any, path: str, timeout: float, age: float) -> None:
        starts.extend([age] if trigger in path and not starts else [])
        left = 12.0 - (age - starts[0]) % 60.0 if starts else 0.0
        if left > 0 and not session.endpoint.server.endswith(":2379"):
            limit = connect_timeout(session, timeout)
            threads.sleep(min(left, limit))
            if left > limit:
                raise TimeoutError

    return fault


def timeout_at(trigger: str, times: int = 1) -> Fault:
    paths: list[str] = []

    def fault(_: Any, path: str, timeout: float, __: float) -> None:
        if trigger in path and len(paths) < times:
            paths.append(path)
            threads.sleep(timeout)
            raise ApiTimeout("the server does not answer: timed out")

    return fault


@pytest.mark.parametrize("command", ["status", "doctor"])
@pytest.mark.parametrize(
    ("place", "machines", "fault"),
    [
        (place, machines, fault)
        if machines == SMALL or (place, fault) == ("machine", dropped)
        else long(place, machines, fault)
        for place, machines, fault in itertools.product(PLACES, (SMALL, LARGE, DEDICATED), (refused, dropped))
    ],
)
def test_a_report_ends_soon_if_nothing_answers(place: str, machines: str, fault: Fault, command: str) -> None:
    done = run(_created(machines), command, place, fault)
    assert done.result.code != 0 and 12 < done.seconds <= 21, (done.seconds, done.result.text)
    assert re.search(r"tried for [12]\ds", done.result.text), done.result.text


@pytest.mark.parametrize("place", ["machine", "ssh"])
@pytest.mark.parametrize("trigger", ["/", "/nodes", "dryRun"])
def test_doctor_finds_no_error_during_a_stall(trigger: str, place: str) -> None:
    done = run(_created(SMALL), "doctor", place, stall_at(trigger))
    assert done.errors == [] and done.seconds >= 12 and "cannot be checked" not in done.result.out


@pytest.mark.parametrize("trigger", ["/readyz", "dryRun", "/v3/maintenance/status"])
def test_doctor_finds_no_error_after_one_timeout(trigger: str) -> None:
    done = run(_created(SMALL), "doctor", "ssh", timeout_at(trigger))
    assert done.errors == [] and done.seconds >= 5 and "cannot be checked" not in done.result.out


def test_doctor_reports_a_check_that_gets_no_data() -> None:
    assert run(_created(SMALL), "doctor", "machine", timeout_at("/jwks", 99)).errors == ["Check-signing"]


def test_an_object_that_cannot_be_compared_has_no_drift() -> None:
    done = run(_created(SMALL), "doctor", "machine", timeout_at("daemonsets/kube-proxy?", 99))
    assert done.errors == ["Drift"] and "cannot be read" in done.result.out


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("trigger", ["/", "/pods"])
def test_a_stall_does_not_change_the_status(trigger: str, place: str) -> None:
    expected = run(_created(SMALL), "status", place).result.require_success().out
    assert run(_created(SMALL), "status", place, stall_at(trigger)).result.out == expected


def test_status_is_not_healthy_without_the_settings() -> None:
    assert run(_created(SMALL), "status", "machine", timeout_at("kubeboot-config", 99)).result.code == 5


@pytest.mark.parametrize("make", [stall_at, timeout_at])
@pytest.mark.parametrize("trigger", ["/exec", "/log?", "/networkpolicies"])
def test_verify_passes_despite_slow_answers(trigger: str, make: Callable[[str], Fault]) -> None:
    done = run(_created(SMALL), "verify", "machine", make(trigger))
    assert done.seconds >= 10 and "unknown" not in done.result.require_success().text


def test_verify_leaves_the_namespace_of_a_stalled_run() -> None:
    centre = _created(SMALL)
    store, name = centre.cluster_of("cp-1"), "kubeboot-verify-other"
    other = {"apiVersion": "v1", "kind": "Namespace"}

    def beat(count: str) -> None:
        meta = {"labels": {"kubeboot.io/verify": "true"}, "annotations": {"kubeboot.io/heartbeat": count}}
        store.put("namespaces", {**other, "metadata": {"name": name, **meta}})

    beat("1")
    done = run(centre, "verify", "machine", lambda *given: beat("2") if given[-1] > 13 else None)
    assert name not in done.result.require_success().text and store.get("namespaces", name)


def test_one_slow_answer_is_not_a_lost_quorum() -> None:
    centre = _created(LARGE)
    done = run(centre, "etcd recover --yes", "machine", timeout_at("/v3/maintenance/status"))
    assert "etcd has quorum" in done.result.err and not done.result.changes


@pytest.mark.parametrize("line", ["etcd recover --yes", "etcd snapshot restore ./a.db --yes"])
def test_a_repair_without_quorum_does_not_wait_for_the_long_period(line: str) -> None:
    centre = _created(LARGE)
    centre.run("etcd snapshot save ./a.db", on="cp-1").require_success()
    for name in ("cp-2", "cp-3"):
        centre[name].power_off()
    centre.wait(120)
    done = run(centre, line, "machine")
    done.result.require_success()
    assert done.seconds < 150, done.result.text
