"""The etcd membership Lease has one holder, and is taken over only if that holder is dead."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator

import pytest

from kubeboot.base import errors, waiting
from kubeboot.kube.clients.api import ApiTimeout, Object
from kubeboot.kube.etcd import lease
from tests.fakes import pauses
from tests.fakes.api import FakeApi

pytestmark = pytest.mark.sim

ROUNDS = 200


@pytest.fixture(autouse=True)
def clock() -> Iterator[pauses.Pauses]:
    with pauses.skipped() as made:
        yield made


def holder(api: FakeApi) -> str:
    found = api.get(*lease.LEASE, lease.ETCD_MEMBERSHIP, "kube-system")
    return str(found["spec"]["holderIdentity"]) if found else ""


def test_a_lease_is_acquired_and_released() -> None:
    api = FakeApi()
    for _ in range(2):
        with lease.held(api, "cp-2"):
            assert holder(api) == "cp-2"
        assert holder(api) == ""
    assert waiting.CLOCK.now() == 0


def test_a_dead_holder_is_detected_by_watching_the_lease_not_by_comparing_clocks() -> None:
    api = FakeApi()
    lease._take(api, "cp-3", None)
    with lease.held(api, "cp-2"):
        assert holder(api) == "cp-2"
    assert lease.DURATION <= waiting.CLOCK.now() <= lease.DURATION + 1


def test_a_waiter_is_notified_once_of_the_holder_and_the_duration() -> None:
    api, said = FakeApi(), list[str]()
    lease._take(api, "cp-3", None)
    with lease.held(api, "cp-2", lease.Wait(notify=said.append)):
        [told] = said
    assert "waiting for cp-3" in told and f"{lease.DURATION:.0f} s" in told
    with lease.held(api, "cp-2", lease.Wait(notify=said.append)):
        assert said == [told]


def test_a_lease_held_by_an_earlier_run_on_the_same_machine_is_acquired_immediately() -> None:
    api = FakeApi()
    lease._take(api, "cp-2", None)
    with lease.held(api, "cp-2"):
        assert waiting.CLOCK.now() == 0


def test_a_lease_that_is_still_being_renewed_is_not_taken_over() -> None:
    api = FakeApi()
    lease._take(api, "cp-3", None)

    def renewed(seconds: float) -> None:
        lease._take(api, "cp-3", api.get(*lease.LEASE, lease.ETCD_MEMBERSHIP, "kube-system"))

    pauses.call_in_each(renewed)
    with (
        pytest.raises(errors.Occupied, match=r"cp-3 \(since 20"),
        lease.held(api, "cp-2"),
    ):
        pass


class Slow(FakeApi):
    """Delays each read's result, so that other threads can write before the caller acts on it."""

    def get(self, api_version: str, kind: str, name: str, namespace: str | None = None) -> Object | None:
        found = super().get(api_version, kind, name, namespace)
        time.sleep(0.0005)
        return found


def test_only_one_of_two_concurrent_machines_holds_the_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiting.CLOCK, "pause", lambda seconds, stop: time.sleep(0))
    api, inside, most = Slow(), [], []

    def change(name: str) -> None:
        for _ in range(ROUNDS):
            with lease.held(api, name):
                inside.append(name)
                most.append(len(inside))
                time.sleep(0.0005)
                inside.remove(name)

    threads = [threading.Thread(target=change, args=(name,)) for name in ("cp-2", "cp-3")]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert most == [1] * (2 * ROUNDS)


def test_a_slow_holder_renews_the_lease_before_a_change(clock: pauses.Pauses) -> None:
    api = FakeApi()
    with lease.held(api, "cp-2"):
        lease.confirm()
        assert len(api.changes) == 1
        clock.seconds += lease.DURATION
        lease.confirm()
        assert len(api.changes) == 2


@pytest.mark.parametrize("successor", ["cp-3", ""], ids=["still held", "released again"])
def test_a_holder_that_has_lost_the_lease_makes_no_change(clock: pauses.Pauses, successor: str) -> None:
    api = FakeApi()
    with lease.held(api, "cp-2"):
        clock.seconds += 2 * lease.DURATION
        lease._take(api, successor, api.get(*lease.LEASE, lease.ETCD_MEMBERSHIP, "kube-system"))
        with pytest.raises(errors.Occupied, match="another run has taken over"):
            lease.confirm()
    assert holder(api) == successor


def test_an_outage_of_the_api_does_not_count_against_the_holder(clock: pauses.Pauses) -> None:
    class Stalling(FakeApi):
        def get(self, api_version: str, kind: str, name: str, namespace: str | None = None) -> Object | None:
            if 1 < clock.seconds < 60:
                raise ApiTimeout("timed out")
            return super().get(api_version, kind, name, namespace)

    api = Stalling()
    lease._take(api, "cp-3", None)
    with lease.held(api, "cp-2"):
        assert clock.seconds > 55 + lease.DURATION
