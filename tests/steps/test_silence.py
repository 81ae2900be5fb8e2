"""A server's silence is no fact for a check, a wait or a guard."""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Iterator
from typing import Any
from unittest import mock

import pytest

from kubeboot.base import errors, waiting
from kubeboot.components.control_plane import api_server_pause, availability
from kubeboot.components.etcd import learner
from kubeboot.components.node import drain, placement, server_clients
from kubeboot.engine import execute
from kubeboot.engine.step import Blocked, Drift, Later, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import ConnectionLost
from kubeboot.kube.clients.api import ApiTimeout
from kubeboot.kube.etcd.etcd_api import EtcdUnavailable, Member
from kubeboot.steps import connections, objects, waits
from tests.fakes import pauses
from tests.fakes.api import FakeApi
from tests.fakes.etcd import FakeEtcd, member
from tests.fakes.host import FakeHost
from tests.preflight.cluster import node, pod

pytestmark = pytest.mark.sim

NAMESPACE = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}
AWAIT = waits.Await(id="a", title="A", on="cp-1", condition=waits.ObjectExists("v1", "Namespace", "shop"))


@pytest.fixture(autouse=True)
def clock() -> Iterator[pauses.Pauses]:
    with pauses.skipped() as made:
        yield made


def down(*held: Any) -> FakeApi:
    api = FakeApi(*held)
    api.unavailable = "connection refused"
    return api


def run(step: Step, api: FakeApi) -> None:
    context = execute.RunContext(Values(), lambda event: None, threading.Event())
    execute.execute_step(step, Target(FakeHost("cp-1"), api), execute.NoJournal(), context)


def test_a_check_that_cannot_read_is_later_in_a_dry_run_and_an_error_in_a_run() -> None:
    step = objects.ensure_object(NAMESPACE)
    for each in (step, AWAIT):
        assert each.check(View(FakeHost(), down(NAMESPACE)), Values()) == Later("the API server")
    with pytest.raises(errors.Unreachable, match="connection refused"):
        run(step, down())


def test_a_wait_continues_until_the_server_responds(clock: pauses.Pauses) -> None:
    api = down(NAMESPACE)
    pauses.call_in_each(lambda _: clock.seconds > 100 and setattr(api, "unavailable", None))
    run(AWAIT, api)


def test_the_diagnosis_sends_no_request_to_a_server_that_is_not_ready() -> None:
    api = down()
    with (
        mock.patch.object(api, "list") as listing,
        pytest.raises(errors.TimedOut, match="connection refused"),
    ):
        run(AWAIT, api)
    listing.assert_not_called()


def test_a_wait_ends_when_its_machine_is_lost(clock: pauses.Pauses) -> None:
    lost = ConnectionLost("cp-1 does not respond")
    lost.is_temporary = True
    condition = mock.Mock(deadline=60.0, unmet_reason=mock.Mock(side_effect=["starting", lost]))
    with pytest.raises(ConnectionLost):
        run(dataclasses.replace(AWAIT, condition=condition), FakeApi())
    assert clock.seconds == 0


@pytest.mark.parametrize(("api", "expected"), [(FakeApi(), Blocked), (down(), Drift)], ids=["works", "down"])
def test_a_member_whose_quorum_is_unknown_restarts_only_in_an_unusable_cluster(
    api: FakeApi, expected: type
) -> None:
    etcd = mock.Mock(members=mock.Mock(side_effect=EtcdUnavailable("timed out")))
    view, restart = View(FakeHost("cp-1"), api, etcd), Drift("restart", "change")
    view.host.write("/etc/kubernetes/manifests/etcd.yaml", b"kind: Pod")
    with mock.patch.object(api_server_pause, "static_pod_pids", lambda *_: (7,)):
        assert isinstance(availability.StopMember("cp-1").assess(view, restart, dry_run=False), expected)


def test_a_failed_readiness_check_does_not_release_the_only_api_server() -> None:
    endpoints = {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": "kubernetes", "namespace": "default"},
        "ports": [{"port": 6443}],
        "endpoints": [{"addresses": ["192.0.2.11"]}],
    }
    api = FakeApi(node("cp-1"), endpoints)
    clients = server_clients.ClientsCanSwitch("cp-1", ("192.0.2.11",), server_clients.CheckedClients())
    step = server_clients.ReleaseApiServer(id="a", title="A", on="cp-1", settle=clients)
    with mock.patch.object(api, "readiness_problem", lambda: "timed out"):
        assert isinstance(step.check(View(FakeHost(), api), Values()), Blocked)


def test_a_drain_does_not_take_a_timeout_for_a_missing_permission() -> None:
    api = FakeApi(node("w-1"), pod("web"))
    with (
        mock.patch.object(placement, "read_nodes", side_effect=ApiTimeout("timed out")),
        pytest.raises(ApiTimeout),
    ):
        drain.steps("remove", "w-1", 1.0, ignored=frozenset())[1].check(View(FakeHost(), api), Values())


def test_a_member_is_not_replaced_after_one_failed_health_check() -> None:
    class Slow(FakeEtcd):
        def health_problem(self, member: Member) -> str | None:
            return "timed out" if waiting.is_probing() else None

    step = learner.AddLearner(id="a", title="A", on="cp-2", address="192.0.2.99", data_dir="/var/lib/etcd")
    with pytest.raises(errors.KubebootError, match="already has a healthy member named cp-2"):
        step.apply(Target(FakeHost("cp-2"), FakeApi(), Slow(*map(member, (1, 2, 3)))), Values())


def test_a_connection_test_repeats_a_timeout_but_not_a_refusal() -> None:
    host = mock.Mock(dial=mock.Mock(side_effect=[TimeoutError, mock.Mock(), ConnectionRefusedError]))
    connections.require_open(host, "192.0.2.11", 6443, 1.0)
    with pytest.raises(ConnectionRefusedError):
        connections.require_open(host, "192.0.2.11", 6443, 1.0)
