"""`doctor` names the pods whose host ports have lost their rules.

tests/golden/portmap-*.txt list the rules that portmap 1.9.1 has written for `web()`, with each backend.
"""

from __future__ import annotations

import dataclasses
import pathlib
from collections.abc import Callable
from typing import Any

import pytest

from kubeboot.config import cri
from kubeboot.config.spec import ClusterSpec
from kubeboot.host import commands, iptables
from kubeboot.host.model import Container
from kubeboot.operations.doctor import network
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.preflight.model import Finding
from tests.fakes.healthy_cluster import api_of, found, host_of, well
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

GOLDEN = pathlib.Path(__file__).parents[2] / "golden"
Pod = dict[str, Any]
ALL_PORTS = "(8088/tcp to 10.244.0.5, 8088/tcp to fd00:10:244::5, 53/udp to 10.244.0.5)"


def web() -> Pod:
    owner = {"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "web", "controller": True}
    ports = [
        {"containerPort": 80, "hostPort": 8088, "protocol": "TCP"},
        {"containerPort": 5353, "hostPort": 53, "protocol": "UDP", "hostIP": "192.0.2.11"},
        {"containerPort": 9090, "protocol": "TCP"},
    ]
    return {
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "web-1", "namespace": "shop", "ownerReferences": [owner]},
        "spec": {"nodeName": "cp-1", "containers": [{"name": "web", "ports": ports}]},
        "status": {"phase": "Running", "podIPs": [{"ip": "10.244.0.5"}, {"ip": "fd00:10:244::5"}]},
    }  # fmt: skip


def flushed(pod: Pod) -> DoctorContext:
    """Return a machine that runs this pod, and has no rules."""
    context = well()
    api_of(context).apply(pod)
    host_of(context).container_table["0a1b"] = Container("0a1b", "pause", "", "web-1", "shop", True, 4711)
    return context


def write_iptables(host: FakeHost) -> None:
    host.iptables_tables = list(iptables.tables().parse((GOLDEN / "portmap-iptables.txt").read_bytes()))


def write_nftables(host: FakeHost) -> None:
    host.earlier_rules = list(commands.nft_rules().parse((GOLDEN / "portmap-nftables.txt").read_bytes()))
    host.nft += [("ip", "cni_hostport"), ("ip6", "cni_hostport")]


def findings(context: DoctorContext) -> list[Finding]:
    return list(network.removed_packet_rules(context))


def test_a_flush_is_an_error_that_names_the_pod_and_its_ports() -> None:
    context = flushed(web())
    assert found(context) == ["error:HostPortRules-shop/web-1"]
    (finding,) = findings(context)
    assert ALL_PORTS in finding.message and "emptyDir" not in finding.message
    assert finding.hint == "kubectl -n shop delete pod web-1"


@pytest.mark.parametrize("write", [write_iptables, write_nftables])
def test_the_rules_of_each_backend_count_only_for_their_pod(write: Callable[[FakeHost], None]) -> None:
    context, moved = flushed(web()), web()
    write(host_of(context))
    assert findings(context) == []
    moved["status"]["podIPs"][1]["ip"] = "fd00:10:244::6"
    context = flushed(moved)
    write(host_of(context))
    assert "(8088/tcp to fd00:10:244::6)" in findings(context)[0].message


def test_rules_that_no_packet_reaches_do_not_count() -> None:
    host = host_of(context := flushed(web()))
    write_iptables(host)
    host.iptables_tables = [
        dataclasses.replace(table, rules=tuple(rule for rule in table.rules if "PREROUTING" not in rule))
        for table in host.iptables_tables
    ]
    assert ALL_PORTS in findings(context)[0].message


@pytest.mark.parametrize(
    ("part", "change"),
    [
        ("spec", {"hostNetwork": True}),
        ("spec", {"nodeName": "worker-1"}),
        ("status", {"phase": "Pending", "podIPs": []}),
        ("status", {"phase": "Succeeded"}),
        ("metadata", {"deletionTimestamp": "2026-01-01T00:00:00Z"}),
        ("metadata", {"name": "not-started-since-the-boot"}),
    ],
)
def test_a_pod_that_needs_no_rules_here_is_left_alone(part: str, change: dict[str, Any]) -> None:
    pod = web()
    pod[part] |= change
    assert findings(flushed(pod)) == []


@pytest.mark.parametrize(("first", "count"), [("cilium-cni", 0), ("portmap", 1)])
def test_another_network_is_checked_only_if_it_uses_portmap(first: str, count: int) -> None:
    spec = ClusterSpec.model_validate({"networking": {"podNetwork": "none"}})
    context = dataclasses.replace(flushed(web()), spec=spec)
    for name, plugin in (("00-old.bak", "portmap"), ("05-a.conflist", first), ("10-b.conflist", "portmap")):
        host_of(context).write(f"/etc/cni/net.d/{name}", b'{"plugins": [{"type": "%s"}]}' % plugin.encode())
    assert len(findings(context)) == count


def test_cri_o_forwards_host_ports_without_portmap() -> None:
    context = flushed(web())
    host_of(context).write(cri.RECORD, b"unix:///var/run/crio/crio.sock\n")
    assert findings(context) == []


def test_the_fix_does_not_lose_a_pod_without_a_controller() -> None:
    pod = web()
    del pod["metadata"]["ownerReferences"]
    pod["spec"]["volumes"] = [{"name": "cache", "emptyDir": {}}]
    (finding,) = findings(flushed(pod))
    assert finding.hint == (
        "kubectl -n shop get pod web-1 -o yaml > pod-web-1.yaml && kubectl replace --force -f pod-web-1.yaml"
    )
    assert "deletes its emptyDir volumes" in finding.message


def test_a_static_pod_is_recreated_through_its_manifest() -> None:
    pod = web()
    pod["metadata"]["annotations"] = {"kubernetes.io/config.mirror": "1"}
    assert "manifest out of /etc/kubernetes/manifests" in findings(flushed(pod))[0].hint
