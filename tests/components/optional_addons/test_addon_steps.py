"""The addon steps against an in-memory API, and the wait for DNS against a small name server."""

from __future__ import annotations

import socket
import struct
import threading
from collections.abc import Callable

import pytest

from kubeboot.artifacts.api import Catalog, Image
from kubeboot.base import errors
from kubeboot.components.network import coredns
from kubeboot.config import addons
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Drift, Ok, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import NoApi
from kubeboot.steps import objects
from tests.every import every
from tests.fakes.addons import addon_steps
from tests.fakes.api import FakeApi
from tests.fakes.dns import answer
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

SPEC = ClusterSpec()
NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
IMAGES = ("kube-proxy", "flannel", "coredns")
CATALOG = Catalog("v1.37.3", "amd64", (), tuple(Image(n, f"example.org/{n}:1", "sha256:0") for n in IMAGES))
CONDITION = coredns.DnsAnswers("10.96.0.10", "kubernetes.default.svc.cluster.local", "10.96.0.1")
STEPS = [step for step in addon_steps(SPEC, NODE, CATALOG, *IMAGES) if isinstance(step, objects.EnsureObject)]


@every("step", STEPS, ids=lambda step: step.id)
def test_an_object_is_applied_once(step: objects.EnsureObject) -> None:
    api, vals = FakeApi(), Values()
    do = Target(FakeHost(), api)
    assert isinstance(step.check(do.view, vals), Drift)
    step.apply(do, vals)
    assert step.check(do.view, vals) == Ok()


def look(*servers: Callable[[], socket.socket]) -> str | None:
    host = FakeHost()
    for server in servers:
        host.dialers["10.96.0.10", 53] = server
    return CONDITION.unmet_reason(View(host, NoApi()), Values())


@pytest.mark.parametrize(
    ("taints", "held"),
    [((), False), ((addons.UNINITIALIZED,), True), (("node-role.kubernetes.io/control-plane",), False)],
)
def test_the_dns_wait_is_skipped_while_every_node_waits_for_its_cloud_provider(
    taints: tuple[str, ...], held: bool
) -> None:
    api = FakeApi()
    spec = {"taints": [{"key": key, "effect": "NoSchedule"} for key in taints]}
    api.apply({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "cp-1"}, "spec": spec})
    condition = coredns.DnsAnswersOnceItRuns(
        CONDITION.server, CONDITION.name, CONDITION.expected, taints=frozenset({addons.UNINITIALIZED})
    )
    assert (condition.unmet_reason(View(FakeHost(), api), Values()) is None) == held
    assert CONDITION.unmet_reason(View(FakeHost(), api), Values()) is not None


@pytest.mark.parametrize(
    ("places", "ready", "held"),
    [
        (("worker-1", "cp-2"), (), True),
        (("worker-1", "cp-2"), ("worker-1",), False),
        (("worker-1", "cp-1"), (), False),
        (("worker-1", None), (), False),
        ((), (), False),
    ],
)
def test_the_dns_wait_is_skipped_while_all_dns_pods_are_on_other_unready_nodes(
    places: tuple[str | None, ...], ready: tuple[str, ...], held: bool
) -> None:
    """A control plane whose address changed is updated first: until then, other nodes cannot reach it."""
    api = FakeApi()
    for name in ("cp-1", "cp-2", "worker-1"):
        conditions = [{"type": "Ready", "status": str(name in ready)}]
        status = {"conditions": conditions}
        api.put({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status})
    for number, place in enumerate(places):
        meta = {"name": f"dns-{number}", "namespace": "kube-system", "labels": {"k8s-app": "kube-dns"}}
        api.put({"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": {"nodeName": place}})
    condition = coredns.DnsAnswersOnceItRuns(
        CONDITION.server, CONDITION.name, CONDITION.expected, node="cp-1"
    )
    assert (condition.unmet_reason(View(FakeHost(), api), Values()) is None) == held


def server(reply: bytes) -> Callable[[], socket.socket]:
    """Return a dialer for a server that reads one query and sends this reply, whatever the query."""

    def dial() -> socket.socket:
        ours, theirs = socket.socketpair()

        def serve() -> None:
            with theirs:
                theirs.recv(512)
                theirs.sendall(struct.pack("!H", len(reply)) + reply)

        threading.Thread(target=serve).start()
        return ours

    return dial


def refused() -> socket.socket:
    raise errors.Unreachable("administratively prohibited")


def test_the_dns_wait_succeeds_on_a_correct_answer() -> None:
    assert look(server(answer("10.96.0.1"))) is None


def test_a_lost_query_is_retried() -> None:
    answers = server(answer("10.96.0.1"))
    asked: list[int] = []

    def at_first_lost() -> socket.socket:
        asked.append(1)
        if len(asked) == 1:
            raise TimeoutError("timed out")
        return answers()

    assert look(at_first_lost) is None


@pytest.mark.parametrize(
    ("servers", "words"),
    [
        ((), "Connection refused"),
        ((refused,), "administratively prohibited"),
        ((server(answer(code=2)),), "server failure"),
        ((server(answer("192.0.2.80")),), "resolves to 192.0.2.80"),
        ((server(answer()),), "resolves to nothing"),
    ],
)
def test_the_dns_wait_reports_why_it_failed(
    servers: tuple[Callable[[], socket.socket], ...], words: str
) -> None:
    last = look(*servers)
    assert last is not None and words in last


def test_the_timeout_explanation_describes_the_coredns_pods() -> None:
    waiting = {
        "name": "coredns",
        "state": {"waiting": {"reason": "CrashLoopBackOff", "message": "Loop detected"}},
    }
    pods = (
        pod("coredns-a", {"phase": "Running", "containerStatuses": [waiting]}, node="cp-1"),
        pod("coredns-b", {"phase": "Pending", "conditions": [{"status": "False", "message": "0/1 nodes"}]}),
    )
    told = CONDITION.explain(View(FakeHost(), FakeApi(*pods)))
    assert told.splitlines() == [
        "coredns-a on cp-1: Running, coredns: Loop detected",
        "coredns-b on no node: Pending, 0/1 nodes",
    ]


def test_the_timeout_explanation_reports_missing_pods() -> None:
    api = FakeApi()
    assert CONDITION.explain(View(FakeHost(), api)) == "there is no CoreDNS pod"


def pod(name: str, status: dict[str, object], node: str | None = None) -> dict[str, object]:
    meta = {"name": name, "namespace": "kube-system", "labels": {"k8s-app": "kube-dns"}}
    spec = {"nodeName": node} if node else {}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": spec, "status": status}
