"""After a machine's Node is deleted or replaced, it registers again and its pods get new addresses."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from kubeboot.components.network import pod_network
from kubeboot.components.network.cni_config import PATH, SUBNET_FILE
from kubeboot.components.node import node_registration
from kubeboot.config import cri
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Drift, Ok, Step, Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Container, Link, Unit
from kubeboot.steps.restarts import KUBELET_UNIT
from tests.fakes.api import FakeApi
from tests.fakes.entries import File
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

WORKER = NodeSettings("w-1", "192.0.2.21", "worker")


def a_node(pod_range: str = "") -> dict[str, Any]:
    spec = {"podCIDR": pod_range, "podCIDRs": [pod_range]} if pod_range else {}
    return {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "w-1"}, "spec": spec}


def machine(*, uptime: int = 7000) -> FakeHost:
    """Return a machine whose kubelet started ten seconds after boot, with pods in 10.244.1.0/24."""
    host = FakeHost("w-1")
    host.systemd.units[KUBELET_UNIT] = Unit(KUBELET_UNIT, loaded=True, active="active", pid=7)
    host.files |= {
        "/proc/stat": File(b"btime 1000\n"),
        "/proc/uptime": File(f"{uptime}.0 1.0\n".encode()),
        "/proc/7/stat": File(b"7 (kubelet) S " + b"0 " * 18 + b"1000 0\n"),
        SUBNET_FILE: File(b"FLANNEL_NETWORK=10.244.0.0/16\nFLANNEL_SUBNET=10.244.1.1/24\nFLANNEL_MTU=1450\n"),
    }
    host.link_table["cni0"] = Link("cni0", addresses=("10.244.1.1/24", "fe80::1/64"))
    host.symlinks |= {
        PATH: "/run/flannel/10-flannel.conflist",
        "/proc/1/ns/net": "net:[1]",
        **{f"/proc/{pid}/ns/net": f"net:[{pid}]" for pid in (20, 21)},
        **{f"/proc/{pid}/ns/net": "net:[1]" for pid in (22, 23, 24, 25)},
    }
    for sandbox, pid, name in ((20, 21, "web"), (22, 23, "kube-flannel"), (24, 25, "etcd")):
        host.container_table[str(sandbox)] = Container(str(sandbox), "", "", name, "x", True, sandbox)
        host.container_table[str(pid)] = Container(str(pid), "", name, name, "x", False, pid)
    return host


def registered() -> Step:
    steps = node_registration.worker_steps(ClusterSpec(), WORKER)
    return next(step for step in steps if step.id == "node/registered")


def test_a_kubelet_whose_node_was_deleted_is_restarted() -> None:
    host, api = machine(), FakeApi()
    host.on_start[KUBELET_UNIT] = lambda host: api.put(a_node()) and None
    found = registered().check(Target(host, api).view, Values())
    assert isinstance(found, Drift) and "registers only at startup" in found.summary
    registered().apply(Target(host, api), Values())
    assert api.get("v1", "Node", "w-1") is not None
    assert host.stat(SUBNET_FILE) is host.stat(PATH) is None and "cni0" not in host.link_table
    killed = {change.subject for change in host.changes if change.op == "kill"}
    assert {subject.split()[0] for subject in killed} == {"20", "22", "23"}, "web's sandbox and flannel's pod"


@pytest.mark.parametrize(("reported", "restarts"), [("00:16:45", 1), ("00:16:55", 0)])
def test_a_kubelet_is_restarted_if_a_restore_has_discarded_its_report(reported: str, restarts: int) -> None:
    host, api, starts = machine(), FakeApi(), []
    host.on_start[KUBELET_UNIT] = starts.append
    ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": f"1970-01-01T{reported}Z"}
    api.put(a_node("10.244.1.0/24") | {"status": {"conditions": [ready]}})
    node = dataclasses.replace(WORKER, role="control_plane")
    steps = {step.id: step for step in node_registration.restored_steps(ClusterSpec(), node, ())}
    check = steps["node/ready"].check(Target(host, api), Values())
    assert not restarts or "restart the kubelet" in check.summary
    steps["node/ready"].apply(Target(host, api), Values())
    assert len(starts) == restarts and "cni0" in host.link_table


def test_sandboxes_without_a_process_are_stopped_while_the_cni_configuration_exists() -> None:
    host = machine()
    host.files[cri.RECORD] = File(b"unix:///run/crio/crio.sock")
    for id in ("20", "22", "24"):
        host.container_table[id] = dataclasses.replace(host.container_table[id], pid=0)
    pod_network.reset(host)
    assert [change.op for change in host.changes[:2]] == ["stop_sandbox"] * 2
    assert [each.name for each in host.containers() if each.pid] == ["etcd"]


def test_a_kubelet_that_has_just_started_is_left_to_register() -> None:
    host = machine(uptime=40)
    found = registered().check(Target(host, FakeApi()).view, Values())
    assert isinstance(found, Drift) and found.summary.startswith("wait for")
    registered().apply(Target(host, FakeApi()), Values())
    assert host.changes == []


@pytest.mark.parametrize(
    ("pod_range", "is_foreign"), [("10.244.1.0/24", False), ("10.244.3.0/24", True), ("", False)]
)
def test_pod_addresses_outside_the_nodes_range_are_drift(pod_range: str, is_foreign: bool) -> None:
    host = machine()
    assert pod_network.foreign_range(host, a_node(pod_range)) == ("10.244.1.0/24" if is_foreign else None)
    found = registered().check(Target(host, FakeApi(a_node(pod_range))).view, Values())
    assert isinstance(found, Drift) is is_foreign and (is_foreign or found == Ok())


def test_a_new_machine_without_pods_has_no_foreign_range() -> None:
    assert pod_network.foreign_range(FakeHost("w-1"), a_node("10.244.1.0/24")) is None
