"""The health check before a control plane is changed: what it waits for, and what it does not."""

from __future__ import annotations

import dataclasses
import threading
from types import SimpleNamespace
from typing import Any

import pytest

from kubeboot.base import timeouts, waiting
from kubeboot.config.spec import ClusterSpec, Networking
from kubeboot.engine.events import Notice
from kubeboot.fleet.runs import health
from kubeboot.fleet.runs.results import MachineResults
from tests.fakes.etcd import FakeEtcd, member

DEAD = {"cp-1": "cp-1 does not answer: bring it back"}


@dataclasses.dataclass
class Api:
    """A fake API server that reports the `lame` Nodes as not Ready, and can itself be unready at first."""

    lame: set[str]
    starting: int = 0
    message: str = "its kubelet is silent"

    def readiness_problem(self) -> str | None:
        self.starting -= 1
        return "it starts" if self.starting >= 0 else None

    def list(self, *_: str, **__: Any) -> list[dict[str, Any]]:
        return [_node(name, self.message, ready=name not in self.lame) for name in ("cp-1", "cp-2", "cp-3")]


@dataclasses.dataclass(frozen=True)
class Cluster:
    api: Api


def _node(name: str, message: str, *, ready: bool) -> dict[str, Any]:
    condition = {"type": "Ready", "status": str(ready), "message": message}
    return {"metadata": {"name": name}, "status": {"conditions": [condition]}}


@pytest.fixture
def etcd() -> FakeEtcd:
    return FakeEtcd(member(1), member(2), member(3))


def awaited(
    api: Api,
    etcd: FakeEtcd,
    dead: dict[str, str],
    scale: float = 1.0,
    stop: threading.Event | None = None,
    moved: tuple[str, ...] = (),
    spec: ClusterSpec = ClusterSpec(),  # noqa: B008 - frozen
) -> str | None:
    run: Any = SimpleNamespace(
        etcd=SimpleNamespace(access=SimpleNamespace(etcd=etcd)),
        results=MachineResults(lambda event: None),
        factory=SimpleNamespace(spec=spec),
    )
    with timeouts.scaled_by(scale), waiting.interrupted_by(stop or threading.Event()):
        return health.wait_until_healthy(run, Cluster(api), dead, moved)  # type: ignore[arg-type]


def test_the_check_waits_for_an_api_server_to_become_ready(
    etcd: FakeEtcd, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(health, "CHECK_INTERVAL", 0.001)
    assert awaited(Api(set(), starting=3), etcd, {}) is None


def test_a_node_that_stays_not_ready_is_reported_after_the_timeout(
    etcd: FakeEtcd, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(health, "CHECK_INTERVAL", 0.001)
    assert awaited(Api({"cp-2"}), etcd, {}, scale=0.0001) == "Node cp-2 is not Ready: its kubelet is silent"


def test_an_unhealthy_machine_that_was_unreachable_is_not_waited_for(etcd: FakeEtcd) -> None:
    """The first check of a Node must suffice, because a pause would be interrupted."""
    stop = threading.Event()
    stop.set()
    said = awaited(Api({"cp-1"}, starting=1), etcd, DEAD, stop=stop)
    assert said == f"Node cp-1 is not Ready: its kubelet is silent; {DEAD['cp-1']}"
    etcd.down.add("cp-1")
    assert awaited(Api(set()), etcd, DEAD, scale=0.0001) == f"connection refused; {DEAD['cp-1']}"


def test_one_failed_check_does_not_give_up_an_unreachable_machine(
    etcd: FakeEtcd, monkeypatch: pytest.MonkeyPatch
) -> None:
    failures = iter(["it timed out"])
    monkeypatch.setattr(health, "CHECK_INTERVAL", 0.001)
    monkeypatch.setattr(etcd, "health_problem", lambda _: next(failures, None))
    assert awaited(Api(set()), etcd, DEAD) is None


def test_an_unreachable_machine_that_is_healthy_does_not_block_the_run(etcd: FakeEtcd) -> None:
    assert awaited(Api(set()), etcd, DEAD) is None


def test_a_machine_whose_address_has_changed_is_not_waited_for(etcd: FakeEtcd) -> None:
    etcd.down.add("cp-2")
    assert awaited(Api({"cp-2"}), etcd, {}, moved=("cp-2",)) is None
    assert awaited(Api({"cp-3"}), etcd, {}, scale=0.0001, moved=("cp-2",)) is not None


def test_a_pod_network_that_the_user_installs_later_is_not_waited_for(etcd: FakeEtcd) -> None:
    api = Api({"cp-1"}, message="NetworkPluginNotReady")
    other = ClusterSpec(networking=Networking(pod_network="none"))
    assert awaited(api, etcd, {}, spec=other) is None
    assert awaited(api, etcd, {}, scale=0.0001) is not None


@pytest.mark.parametrize(("lame", "network", "told"), [
    ({"cp-1"}, "none", 1), (set(), "none", 0), ({"cp-1"}, "flannel", 0),
])  # fmt: skip
def test_the_user_is_reminded_to_install_the_pod_network(lame: set[str], network: Any, told: int) -> None:
    said: list[Notice] = []
    run: Any = SimpleNamespace(
        runner=SimpleNamespace(emit=said.append),
        factory=SimpleNamespace(spec=ClusterSpec(networking=Networking(pod_network=network))),
        cluster=Cluster(Kept(lame, message="NetworkPluginNotReady")),
    )
    health.report_missing_network(run)
    assert len(said) == told


class Kept(Api):
    """A fake API that applies the caller's `keep` function to the items that it lists."""

    def list(self, *_: str, **more: Any) -> list[Any]:
        return [more["keep"](node) for node in super().list()]
