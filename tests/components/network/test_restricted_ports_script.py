"""The script that restricts internal ports, with real nftables and packets in private network namespaces."""

from __future__ import annotations

import contextlib
import ctypes
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from kubeboot.components.kubelet import kubeconfig
from kubeboot.components.network import restricted_ports
from kubeboot.config.spec import ClusterSpec
from tests.components.network.test_restricted_ports import NODE

pytestmark = [pytest.mark.slow, pytest.mark.needs("linux", "namespaces", "nft", "ip", "bridge", "nsenter")]

CLONE_NEWNET = 0x40000000
PEER, PEER6, OTHER = "192.0.2.2", "2001:db8::2", "192.0.2.3"
MAC = "02:00:00:00:00:02"
KUBECTL = """#!/bin/sh
cd "${0%/*}"
case $* in
  *--watch*) exec cat events ;;
  *"get nodes"*) cat nodes ;;
  *"get pods"*) cat pods ;;
  *"get services"*) cat services ;;
esac
status=$?
touch asked
exit $status
"""
"""Answers from files. Without a file, it fails as if the API were down."""
OLD_NFT = """#!/bin/sh
if [ "$1" = --version ]; then echo 'nftables v0.9.3 (Topsy)'; else sed s/typeof/unknown/ | {nft} "$@"; fi
"""


class Namespace:
    """A network namespace that belongs to one thread, in which it runs commands and creates sockets."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.thread = stack.enter_context(ThreadPoolExecutor(1))
        assert self.thread.submit(ctypes.CDLL(None).unshare, CLONE_NEWNET).result() == 0
        self.id = self.thread.submit(os.readlink, "/proc/thread-self").result().rpartition("/")[2]
        self.enter = ("nsenter", "--net", "--target", self.id)

    def run(self, script: str) -> str:
        return subprocess.check_output((*self.enter, "sh", "-ec", script), text=True)

    def bind(self, address: str, port: int, kind: socket.SocketKind) -> socket.socket:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        bound = self.thread.submit(socket.socket, family, kind).result()
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        bound.settimeout(0.2)
        bound.bind((address, port))
        return bound


class Site:
    """A Node that runs the script, with a network on eth0 and a pod on cni0."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path) -> None:
        self.stack, self.directory = stack, directory
        self.node, self.outside, self.pod = (Namespace(stack) for _ in range(3))
        self.node.run(f"""
            ip link set lo up
            ip link add eth0 up type veth peer name eth0 netns {self.outside.id}
            ip link add cni0 up type veth peer name eth0 netns {self.pod.id}
            ip address add 192.0.2.1/24 dev eth0
            ip address add 2001:db8::1/64 dev eth0 nodad
            ip address add 10.244.0.1/24 dev cni0
            ip link add flannel.1 type vxlan id 1 local 192.0.2.1 dstport 8472 nolearning
            ip link add flannel-v6.1 type vxlan id 1 local 2001:db8::1 dstport 8472 nolearning
            echo 1 >/proc/sys/net/ipv4/ip_forward""")
        self.outside.run(f"""
            ip link set eth0 up
            for address in {PEER} {OTHER}; do ip address add $address/24 dev eth0; done
            ip address add {PEER6}/64 dev eth0 nodad
            ip route add default via 192.0.2.1""")
        self.pod.run("""
            ip link set eth0 up
            ip address add 10.244.0.2/24 dev eth0
            ip route add default via 10.244.0.1""")
        eventually(lambda: self.admits(PEER6, 22))

    def load(self, note: str = "", /, **networking: object) -> None:
        spec = ClusterSpec.model_validate({"networking": networking})
        (self.directory / "script").write_text(restricted_ports.script(spec, NODE, note))
        self.node.run(f"sh {self.directory}/script load")

    def follow(self, note: str = "", /, **networking: object) -> int:
        """Start the service with private mounts, and return its PID."""
        self.load(note, **networking)
        command = (*self.node.enter, "unshare", "--mount", "sh", f"{self.directory}/script", "follow")
        process = self.stack.enter_context(subprocess.Popen(command, start_new_session=True))
        self.stack.callback(os.killpg, process.pid, signal.SIGKILL)
        return process.pid

    def wrap(self, name: str, line: str) -> None:
        """Run a line of shell whenever the program starts."""
        program = self.directory / name
        program.write_text(f'#!/bin/sh\n{line}\nexec {shutil.which(name)} "$@"\n')
        program.chmod(0o755)

    def admits(self, source: str, port: int, origin: Namespace | None = None) -> bool:
        """Return whether traffic from the source arrives at a port of the Node."""
        target = ("2001:db8::1" if ":" in source else "192.0.2.1", port)
        return arrives(origin or self.outside, (source, 0), self.node, target)


def arrives(origin: Namespace, source: tuple[str, int], goal: Namespace, target: tuple[str, int]) -> bool:
    kind = socket.SOCK_DGRAM if target[1] == 8472 else socket.SOCK_STREAM
    with goal.bind(*target, kind) as server, origin.bind(*source, kind) as client:
        if kind == socket.SOCK_STREAM:
            server.listen()
            return client.connect_ex(target) == 0
        client.sendto(b"packet", target)
        try:
            return bool(server.recv(10))
        except TimeoutError:
            return False


def eventually(condition: Callable[[], object]) -> None:
    """Wait for much less than the minute after which the script rewrites the table anyway."""
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    (tmp_path / "kubectl").write_text(KUBECTL)
    (tmp_path / "kubectl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.setattr(kubeconfig, "PATH", os.devnull)
    monkeypatch.setattr(restricted_ports, "STATE_DIR", f"{tmp_path}/state")
    monkeypatch.setattr(restricted_ports, "EXPORTER_LOGS", f"{tmp_path}/*.log")
    monkeypatch.setattr(restricted_ports, "TABLE_EVENTS", f"{tmp_path}/table-events")
    with contextlib.ExitStack() as stack:
        yield Site(stack, tmp_path)


def test_an_outsider_reaches_everything_but_the_internal_ports(site: Site) -> None:
    site.node.run(
        "nft 'add table inet own; add chain inet own first { type filter hook input priority -99; }'"
    )
    site.node.run("nft add rule inet own first accept")
    site.load()
    for source in (PEER, PEER6):
        ports = (22, 2379, 6443, 8472, 9100, 10250, 10256)
        assert [port for port in ports if not site.admits(source, port)] == [8472, 10256]


def test_loopback_pods_replies_and_forwarded_traffic_pass(site: Site) -> None:
    site.load()
    assert site.admits("192.0.2.1", 10256, site.node)
    assert site.admits("10.244.0.2", 10256, site.pod) and not site.admits("10.244.0.2", 8472, site.pod)
    assert arrives(site.node, ("192.0.2.1", 10256), site.outside, (PEER, 443))
    assert arrives(site.outside, (PEER, 0), site.pod, ("10.244.0.2", 10256))


@pytest.mark.parametrize(("pod_network", "routes_natively"), [("flannel", False), ("none", True)])
def test_a_routed_pod_is_admitted_only_without_flannel(
    site: Site, pod_network: str, routes_natively: bool
) -> None:
    site.load(podNetwork=pod_network, podSubnet="10.244.0.0/16,fd00:244::/56")
    for pod, node, option in (("10.244.1.2", PEER, ""), ("fd00:244:0:1::2", PEER6, "nodad")):
        site.outside.run(f"ip address add {pod} dev eth0 {option}")
        site.node.run(f"ip route add {pod} via {node}")
        assert site.admits(pod, 22) and site.admits(pod, 10256) == routes_natively
    assert not site.admits(OTHER, 10256)


def test_trusted_ranges_can_overlap_and_can_be_removed(site: Site) -> None:
    site.load(trustedRanges=(f"{PEER}/32", "2001:db8::/64", "2001:db8::/32"))
    assert site.admits(PEER, 10256) and site.admits(PEER6, 10256) and not site.admits(OTHER, 10256)
    site.load()
    assert not site.admits(PEER, 10256)


def test_no_set_remains_that_would_crash_the_nft_of_kube_proxy(site: Site) -> None:
    site.node.run("nft 'table inet kubeboot-ports { set nodes4 { type ipv4_addr; }; }'")
    site.load()
    words = site.node.run("nft list sets").split()
    assert words.count("typeof") == words.count("set") > 0


def test_an_nft_without_typeof_restricts_the_ports_too(site: Site) -> None:
    program = site.directory / "nft"
    program.write_text(OLD_NFT.format(nft=shutil.which("nft")))
    program.chmod(0o755)
    site.load()
    assert not site.admits(PEER, 8472) and not site.admits(PEER6, 10256)


def test_the_table_follows_vxlan_peers_and_survives_a_flush_without_the_api(site: Site) -> None:
    site.node.run(f"bridge fdb add {MAC} dev flannel.1 dst {PEER}")
    site.follow()
    assert site.admits(PEER, 8472), "an existing peer is never cut off"
    for _ in range(3):  # The first round may be served by the rewrite after the script's start.
        site.node.run(f"bridge fdb add {MAC} dev flannel-v6.1 dst {PEER6}")
        eventually(lambda: site.admits(PEER6, 8472))
        site.node.run(f"bridge fdb del {MAC} dev flannel-v6.1 dst {PEER6}")
        eventually(lambda: not site.admits(PEER6, 8472))
    site.node.run(f"bridge fdb replace {MAC} dev flannel.1 dst {OTHER}")
    eventually(lambda: site.admits(OTHER, 8472) and not site.admits(PEER, 8472))
    for _ in range(2):
        site.node.run("nft flush ruleset")
        eventually(lambda: not site.admits(PEER, 8472))
    assert site.admits(OTHER, 8472) and not (site.directory / "asked").exists()


@pytest.mark.parametrize("networking", [{"encryption": "wireguard"}, {"podNetwork": "none"}], ids=str)
def test_without_vxlan_the_table_follows_the_api(site: Site, networking: dict[str, str]) -> None:
    invalid = "300.1.1.1 1:2:3:4::5:6:7:8 1::2::3 0.0.0.0/0 };flush"
    (site.directory / "nodes").write_text(f"a {PEER} {PEER} a\nbroken {invalid}\n")
    os.mkfifo(site.directory / "events")
    site.follow(**networking)
    eventually(lambda: site.admits(PEER, 10256))
    with (site.directory / "events").open("w", buffering=1) as events:
        events.write(f"ADDED b {PEER6} b\nMODIFIED a {OTHER} a\n")
        eventually(lambda: site.admits(PEER6, 10256) and not site.admits(PEER, 10256))
        events.write(f"DELETED b {PEER6} b\n")
        eventually(lambda: not site.admits(PEER6, 10256))
        (site.directory / "nodes").unlink()
        (site.directory / "asked").unlink()
    eventually((site.directory / "asked").exists)
    site.node.run("nft flush ruleset")
    eventually(lambda: not site.admits(PEER, 10256))
    assert site.admits(OTHER, 10256), "Nodes stay admitted while the API is down"
    assert site.admits(PEER, 8472) == ("podNetwork" in networking)


def test_the_vxlan_port_of_another_pod_network_admits_only_nodes_and_trusted_ranges(site: Site) -> None:
    (site.directory / "nodes").write_text(f"a {PEER} a\n")
    os.mkfifo(site.directory / "events")
    site.follow(podNetwork="none", restrictVxlan=True, trustedRanges=(f"{PEER6}/128",))
    eventually(lambda: site.admits(PEER, 8472) and not site.admits(OTHER, 8472))
    assert site.admits(PEER6, 8472) and not site.admits("10.244.0.2", 8472, site.pod)


@pytest.mark.parametrize("encryption", ["none", "wireguard"])
def test_a_cluster_without_the_setting_closes_only_the_tunnel_and_keeps_its_peers(
    site: Site, encryption: str
) -> None:
    site.node.run(f"bridge fdb append {MAC} dev flannel.1 dst {PEER}")
    site.follow(restricted_ports.TUNNEL_ONLY, encryption=encryption)
    assert site.admits(PEER, 8472) and not site.admits(OTHER, 8472) and site.admits(OTHER, 10256)
    site.node.run("nft flush ruleset")
    eventually(lambda: not site.admits(OTHER, 8472))
    assert not (site.directory / "asked").exists()


def test_a_running_tunnel_of_another_network_is_closed_only_when_its_peers_are_known(site: Site) -> None:
    site.node.run("ip link set flannel.1 up")
    site.load(podNetwork="none", restrictVxlan=True)
    site.node.run("ip link set flannel.1 down")
    assert site.admits(OTHER, 8472)
    site.node.run(f"bridge fdb append {MAC} dev flannel.1 dst {PEER}")
    site.load(podNetwork="none", restrictVxlan=True)
    assert site.admits(PEER, 8472) and not site.admits(OTHER, 8472)


def test_port_9100_is_restricted_only_while_the_addon_uses_it(site: Site) -> None:
    pods, log = site.directory / "pods", site.directory / "addon.log"
    pods.write_text("pod/node-exporter-abcde\n")
    log.symlink_to("0.log")
    site.follow()
    eventually(lambda: not site.admits(PEER, 9100))
    pods.write_text("")
    log.rename(site.directory / "the-users-own.log")
    eventually(lambda: site.admits(PEER, 9100))


def test_only_the_health_check_ports_of_the_gateway_are_restricted(site: Site) -> None:
    services = site.directory / "services"
    services.write_text("30001 30002")
    site.follow()
    with site.node.bind("127.0.0.1", 30001, socket.SOCK_STREAM) as kube_proxy:
        kube_proxy.listen()
        eventually(lambda: not site.admits(PEER, 30001))
        assert not site.admits(PEER6, 30002) and site.admits(PEER, 30003)
        services.write_text("")
    eventually(lambda: site.admits(PEER, 30001))


@pytest.mark.parametrize("has_events", [True, pytest.param(False, marks=pytest.mark.long)])
def test_an_idle_service_closes_the_ports_of_new_addons(
    site: Site, monkeypatch: pytest.MonkeyPatch, has_events: bool
) -> None:
    monkeypatch.setattr(restricted_ports, "CHECKS_AFTER_MOUNT", 1)
    checked = site.directory / "checked"
    site.wrap("ss", f"touch {checked}")
    if not has_events:
        site.wrap("nft", '[ "$*" != monitor ] || exit 139')
        site.wrap("findmnt", "exit 1")
    (site.directory / "services").write_text("30001")
    (site.directory / "pods").write_text("pod/node-exporter-abcde\n")
    pid = site.follow()

    def await_rest() -> None:
        if has_events:
            eventually(lambda: checked.exists() and time.time() - checked.stat().st_mtime > 2.5)
        else:
            time.sleep(6)

    await_rest()
    (site.directory / "addon.log").symlink_to("0.log")
    (site.directory / "rootfs").mkdir()
    site.node.run(f"nsenter --mount --target {pid} mount -t tmpfs tmpfs {site.directory}/rootfs")
    eventually(lambda: not site.admits(PEER, 9100))
    site.node.run("nft add table ip kube-proxy")
    await_rest()
    site.node.run("nft add chain ip kube-proxy external-gateway")
    with site.node.bind("127.0.0.1", 30001, socket.SOCK_STREAM) as kube_proxy:
        kube_proxy.listen()
        eventually(lambda: not site.admits(PEER, 30001))
    shared = site.directory / "table-events"
    before = shared.read_text()
    site.node.run("nft delete table ip kube-proxy")
    eventually(lambda: shared.read_text() != before)
    assert before.split() == [str(pid)]


def test_with_wireguard_no_packet_leaves_for_a_service_address(site: Site) -> None:
    site.outside.run("ip address add 10.96.0.10/32 dev eth0")
    site.node.run(f"ip route add default via {PEER}")
    for encryption, leaves in (("wireguard", False), ("none", True)):
        site.load(encryption=encryption)
        assert arrives(site.pod, ("10.244.0.2", 0), site.outside, (PEER, 53))
        assert arrives(site.pod, ("10.244.0.2", 0), site.outside, ("10.96.0.10", 53)) == leaves


FAMILIES = {
    "ip": ("192.0.2.", "10.244.0.", "10.244.1.", "10.96.0.9", "24"),
    "ip6": ("2001:db8::", "fd00:244::", "fd00:244:1::", "fd00:96::9", "64 nodad"),
}
"""The starts of the Nodes' addresses and of two pod ranges, a Service's address, and the prefix length."""


def is_delivered(origin: Namespace, source: str, target: tuple[str, int], goal: Namespace, at: str) -> bool:
    """Return whether a datagram for `target` arrives at port 8472 of the address `at`."""
    with (
        goal.bind(at, 8472, socket.SOCK_DGRAM) as server,
        origin.bind(source, 0, socket.SOCK_DGRAM) as client,
    ):
        client.sendto(b"packet", target)
        with contextlib.suppress(TimeoutError):
            return bool(server.recv(10))
    return False


@pytest.mark.parametrize("family", FAMILIES)
def test_no_pod_and_no_service_reaches_the_vxlan_port_of_a_node(site: Site, family: str) -> None:
    """`site.outside` is a second Node. Its address 3 is unknown to the first, as a virtual IP would be."""
    nodes, pods, other_pods, service, length = FAMILIES[family]
    own, peer, second, pod, bridge = f"{nodes}1", f"{nodes}2", f"{nodes}3", f"{pods}2", f"{pods}1"
    other = Namespace(site.stack)
    site.node.run(f"""
        echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
        ip address replace {bridge}/{length} dev cni0
        ip link add flannel-wg up type veth peer name eth0 netns {other.id}
        ip address add {other_pods}1/{length} dev flannel-wg
        nft 'table {family} proxy {{
          chain services {{ type nat hook prerouting priority -100; }}
          chain out {{ type nat hook postrouting priority 100; oifname eth0 masquerade; }}
        }}'""")
    for namespace, start in ((site.pod, pods), (other, other_pods)):
        namespace.run(f"""
            ip link set eth0 up
            ip address replace {start}2/{length} dev eth0
            ip route replace default via {start}1""")
    site.outside.run(f"ip address replace {second}/{length} dev eth0")
    for port, address in enumerate((own, peer, second, f"{other_pods}2"), start=1):
        target = f"[{address}]" if ":" in address else address
        site.node.run(f"nft 'add rule {family} proxy services udp dport {port} dnat to {target}:8472'")
    forbidden = [
        *((site.pod, pod, (address, 8472), site.node, address) for address in (own, bridge)),
        *((site.pod, pod, (address, 8472), site.outside, address) for address in (peer, second)),
        (other, f"{other_pods}2", (own, 8472), site.node, own),
        (site.pod, pod, (service, 1), site.node, own),
        (site.pod, pod, (service, 2), site.outside, peer),
        (site.pod, pod, (service, 3), site.outside, second),
        (site.outside, peer, (own, 1), site.node, own),
    ]
    allowed = [
        (site.node, own, (peer, 8472), site.outside, peer),
        (site.outside, peer, (own, 8472), site.node, own),
        (site.pod, pod, (f"{other_pods}2", 8472), other, f"{other_pods}2"),
        (site.pod, pod, (service, 4), other, f"{other_pods}2"),
    ]
    eventually(lambda: all(is_delivered(*each) for each in (*forbidden, *allowed)))

    site.load(trustedRanges=("10.244.0.0/16", "fd00:244::/32"))
    members = f"nft add element inet kubeboot-ports nodes{6 if family == 'ip6' else 4}"
    site.node.run(f"{members} {{ {peer} }}")
    assert is_delivered(site.pod, pod, (second, 8472), site.outside, second)  # It is no Node yet.
    assert not is_delivered(site.pod, pod, (peer, 8472), site.outside, peer)
    site.outside.run(f"ip link set lo up; sh {site.directory}/script load; {members} {{ {own} }}")
    assert [each[2] for each in forbidden if is_delivered(*each)] == []
    assert all(is_delivered(*each) for each in allowed)
