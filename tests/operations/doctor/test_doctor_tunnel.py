"""`doctor`'s checks of WireGuard's tunnel. Routes and their fixes are tested in a real network namespace."""

from __future__ import annotations

import dataclasses
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kubeboot.config.spec import ClusterSpec, Networking
from kubeboot.host.local import LocalView
from kubeboot.host.model import Link
from kubeboot.kube.objects import configmaps
from kubeboot.kube.records.network_switch_record import NetworkSwitch
from kubeboot.operations.doctor import network, peers, tunnel
from kubeboot.operations.doctor.context import DoctorContext
from tests.fakes.healthy_cluster import a_node, api_of, found, host_of, well
from tests.preflight.seeds import a_socket

HEALTHY = """
ip link set lo up
for name in eth0 cni0 flannel-wg flannel-wg-v6; do ip link add $name up type bridge; done
ip address add 10.244.0.0/32 dev flannel-wg
ip address add 10.244.0.1/24 dev cni0
ip address add fd00:1::1/64 dev cni0 nodad
ip route add default dev eth0
ip route add 10.244.0.0/16 dev flannel-wg
ip route add fd00:1::/56 dev flannel-wg-v6
ip route add blackhole 10.244.0.0/16 metric 4000000000
ip route add blackhole fd00:1::/56 metric 4000000000
"""


class Namespace(LocalView):
    """The network of another process."""

    def __init__(self, pid: int) -> None:
        super().__init__()
        self._pid, self._enter, run = pid, ("nsenter", "--net", "--target", str(pid)), self._runner
        self._runner = lambda argv, *rest: run((*self._enter, *argv), *rest)

    def read(self, path: str) -> bytes:
        return Path(path.replace("/proc/", f"/proc/{self._pid}/")).read_bytes()

    def change(self, script: str) -> None:
        subprocess.run((*self._enter, "sh", "-ec", script), check=True)


@pytest.fixture
def namespace() -> Iterator[Namespace]:
    command = ("unshare", "--net", "sh", "-ec", f"{HEALTHY}echo ready; exec cat")
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout and process.stdout.readline() == b"ready\n"
        yield Namespace(process.pid)


@pytest.mark.needs("linux", "namespaces", "ip")
@pytest.mark.parametrize(
    ("fault", "name", "fix"),
    [
        ("ip link add flannel.1 type bridge", "TunnelLeftover", "sudo ip link delete"),
        ("ip route add 10.244.1.0/24 dev eth0", "TunnelBypass-eth0", "sudo ip route delete"),
        ("ip route add 10.244.77.5 dev eth0", "TunnelBypass-eth0", "sudo ip route delete"),
        ("ip route add fd00:1:0:7::/64 dev eth0", "TunnelBypass-eth0", "sudo ip -6 route delete"),
        ("ip route add default dev eth0 table 52; ip rule add table 52", "TunnelBypass-eth0", "sudo ip rule"),
        (
            "ip route add ::/0 dev eth0 table 52; ip -6 rule add table 52",
            "TunnelBypass-eth0",
            "sudo ip -6 rule",
        ),
        ("ip route add blackhole 10.244.1.0/24", "TunnelRoute", "sudo ip route delete"),
        ("ip route delete 10.244.0.0/16 dev flannel-wg", "TunnelRoute", "kubectl"),
        ("ip link set flannel-wg-v6 down", "TunnelRoute", "kubectl"),
        ("ip link delete flannel-wg", "Flannel", "kubectl"),
        ("ip route delete blackhole 10.244.0.0/16", "TunnelBlackhole", "sudo kubeboot init"),
        ("ip route delete blackhole fd00:1::/56 metric 4000000000", "TunnelBlackhole", "sudo kubeboot init"),
    ],
)
def test_each_fault_has_one_finding_with_its_fix(
    namespace: Namespace, fault: str, name: str, fix: str
) -> None:
    networking = Networking(encryption="wireguard", pod_subnet="10.244.0.0/16,fd00:1::/56")
    context = dataclasses.replace(well(), host=namespace, spec=ClusterSpec(networking=networking))
    assert not list(tunnel.tunnel(context))
    namespace.change(fault)
    (finding,) = tunnel.tunnel(context)
    assert finding.name == name and finding.hint.startswith(fix)
    if fix.startswith("sudo ip"):
        namespace.change(finding.hint.partition(";")[0].removeprefix("sudo "))
        assert not list(tunnel.tunnel(context))


def over_ssh() -> DoctorContext:
    context = dataclasses.replace(well(), spec=ClusterSpec(networking=Networking(encryption="wireguard")))
    host = host_of(context)
    del host.link_table["flannel.1"]
    host.link_table["flannel-wg"] = Link("flannel-wg", mtu=1420, addresses=("10.244.0.0/32",))
    rows = "".join(f"{device} 0000F40A 0 1 0 0 0 0000FFFF\n" for device in ("flannel-wg", "*"))
    host.write("/proc/net/route", f"Iface\n{rows}".encode())
    return context


def failing(error: type[OSError]) -> Callable[[], object]:
    def dial() -> None:
        raise error

    return dial


@pytest.mark.parametrize(
    ("dial", "expected"),
    [
        (a_socket, []),
        (failing(TimeoutError), ["error:NodeUnreachable"]),
        (failing(ConnectionRefusedError), ["warning:TunnelUntested"]),
    ],
)
def test_over_ssh_only_a_connection_proves_the_tunnel(
    dial: Callable[[], object], expected: list[str]
) -> None:
    context = over_ssh()
    host_of(context).dialers["10.244.1.0", 10250] = dial
    assert found(context) == expected


@pytest.mark.parametrize(
    ("encryption", "finished", "expected"),
    [
        ("none", False, "warning:TunnelUntested"),
        ("wireguard", False, "warning:TunnelUntested"),
        ("wireguard", True, "error:TunnelLeftover"),
    ],
)
def test_during_a_switch_the_only_advice_is_to_finish_it(
    encryption: str, finished: bool, expected: str
) -> None:
    context = dataclasses.replace(over_ssh(), spec=ClusterSpec(networking=Networking(encryption=encryption)))
    host_of(context).link_table["flannel.1"] = Link("flannel.1")
    annotations = {NetworkSwitch.ANNOTATION: NetworkSwitch("wireguard", finished=finished).encode()}
    metadata = {"name": configmaps.KUBEBOOT, "namespace": "kube-system", "annotations": annotations}
    api_of(context).put({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata})
    assert found(context, (tunnel.tunnel, network.flannel)) == [expected]


def test_a_worker_learns_its_peers_from_the_workstation_or_from_the_dns_endpoints() -> None:
    context = over_ssh()
    api_of(context).delete("v1", "Node", "worker-1")
    api_of(context).put(
        {
            "apiVersion": "v1",
            "kind": "Endpoints",
            "metadata": {"name": "kube-dns", "namespace": "kube-system"},
            "subsets": [{"addresses": [{"ip": "10.244.0.3"}, {"ip": "10.244.5.9"}, {"ip": "192.0.2.7"}]}],
        }
    )
    assert [peer.address for peer in peers.find_peers(context)] == ["10.244.5.0"]
    nodes = (a_node("cp-1", 0), a_node("a", 1), a_node("b", 2, Ready="Unknown"))
    assert [peer.name for peer in peers.find_peers(dataclasses.replace(context, fleet_nodes=nodes))] == ["a"]
