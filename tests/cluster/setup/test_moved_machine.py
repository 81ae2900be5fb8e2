"""A machine whose address differs from its Node's has either moved, or is a clone and is refused."""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import socket
from collections.abc import Iterator

import pytest

from kubeboot.base import errors
from kubeboot.base.waiting import Clock
from kubeboot.cluster.setup import existing_settings, moved_machine
from kubeboot.components.kubelet import serving
from kubeboot.components.kubelet.config import ADDRESS
from kubeboot.components.load_balancer.haproxy import CONFIG
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Event, Notice
from kubeboot.host.model import Facts, Nic
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.plans import settings
from kubeboot.steps.restarts import API_SERVER
from tests.fakes import tls
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost

OLD, NEW = "10.0.0.21", "10.0.0.61"
MANIFEST = f"spec: {{containers: [{{command: [kube-apiserver, --advertise-address={OLD}]}}]}}\n"
FACTS = Facts("cp-1", nics=(Nic("eth0", (f"{NEW}/24",)),), machine_id="id-1")


@contextlib.contextmanager
def kubelet_at(host: FakeHost, address: str, *names: str) -> Iterator[None]:
    with tls.serving(lambda _: tls.reply({}), *names) as server:
        host.dialers[address, serving.PORT] = lambda: socket.create_connection(("127.0.0.1", server.port))
        yield


def time_out() -> socket.socket:
    raise TimeoutError


def require_original(host: FakeHost) -> None:
    moved_machine.require_original(host, "worker-1", (OLD,), tls.authority().certificate)


def test_a_copy_is_refused_while_the_original_runs() -> None:
    host = FakeHost("copy")
    with kubelet_at(host, OLD, "worker-1", OLD), pytest.raises(errors.Occupied) as refused:
        require_original(host)
    assert refused.value.reason == "KB_NODE_NAME_TAKEN"
    assert f"copy is a copy of worker-1, which still runs at {OLD}" in refused.value.message


@pytest.mark.parametrize("count", [1, 3])
def test_a_copy_is_refused_although_the_original_is_slow_at_first(count: int) -> None:
    host, attempts = FakeHost("copy"), itertools.count()
    with kubelet_at(host, OLD, "worker-1", OLD), pytest.raises(errors.Occupied):
        connect = host.dialers[OLD, serving.PORT]
        host.dialers[OLD, serving.PORT] = lambda: time_out() if next(attempts) < count else connect()
        require_original(host)


def test_a_former_address_that_stays_silent_is_given_up_after_15_seconds(retry_clock: Clock) -> None:
    host, start = FakeHost("worker-1"), retry_clock.now()
    host.dialers[OLD, serving.PORT] = time_out
    require_original(host)
    require_original(host)
    assert 15 <= retry_clock.now() - start < 20


def test_another_machine_may_have_the_former_address() -> None:
    host = FakeHost("worker-1")
    require_original(host)
    with kubelet_at(host, OLD, "worker-2", OLD):
        require_original(host)


@pytest.mark.parametrize(("recorded", "count"), [(OLD, 1), (NEW, 0), (None, 0)])
def test_a_worker_is_warned_if_its_recorded_address_differs(recorded: str | None, count: int) -> None:
    labels = {ADDRESS: recorded} if recorded else {}
    api = FakeApi({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "worker-1", "labels": labels}})
    told: list[Event] = []
    moved_machine.warn_of_recorded_address(
        api, FakeHost(), NodeSettings("worker-1", NEW, "worker"), told.append
    )
    assert [
        f"{ADDRESS}={NEW} --overwrite" in event.message for event in told if isinstance(event, Notice)
    ] == ([True] * count)


def control_plane(*servers: str) -> FakeHost:
    host = FakeHost("cp-1")
    host.write(API_SERVER, MANIFEST.encode())
    host.write(CONFIG, "".join(f"    server {each}:6443 {each}:6443\n" for each in servers).encode())
    return host


def test_former_addresses_are_those_that_no_machine_has_now() -> None:
    host = control_plane(OLD, NEW, "10.0.0.12", "10.0.0.13")
    assert existing_settings.former_addresses(host, FACTS) == {OLD}
    nodes = (NodeInfo("cp-1", "id-1", addresses=(OLD,)), NodeInfo("cp-2", "id-2", addresses=("10.0.0.12",)))
    assert existing_settings.former_addresses(host, FACTS, nodes) == {OLD, "10.0.0.13"}
    taken = dataclasses.replace(nodes[1], addresses=(OLD,))
    assert existing_settings.former_addresses(host, FACTS, (taken,)) == {"10.0.0.12", "10.0.0.13"}


@pytest.mark.parametrize(
    ("endpoint", "current"),
    [
        (f"{OLD}:8443", f"{NEW}:8443"),
        (f"{OLD}:443", f"{OLD}:443"),
        ("k8s.example.org:8443", "k8s.example.org:8443"),
        (None, None),
    ],
)
def test_only_a_default_endpoint_follows_its_machine(endpoint: str | None, current: str | None) -> None:
    spec = ClusterSpec(control_plane_endpoint=endpoint)
    assert settings.with_current_endpoint(spec, {OLD: NEW}).control_plane_endpoint == current
