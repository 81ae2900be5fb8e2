"""A cluster with WireGuard: its life on a machine, its blackhole routes, and the command of flannel's pod."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from pathlib import Path

import pytest

from kubeboot.base import templating, yaml_text
from kubeboot.components.network import cni_config, firewall, flannel, wireguard
from kubeboot.config.node import NodeSettings
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ClusterSpec, Networking
from kubeboot.engine.step import CLUSTER, Drift, Ok, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import NoApi, Object
from tests.fakes import commands
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.typed import type_init
from tests.fakes.world import World

pytestmark = pytest.mark.sim

NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
SPEC = ClusterSpec(
    networking=Networking(
        encryption="wireguard",
        pod_subnet="10.244.0.0/16,fd00:244::/56",
        service_subnet="10.96.0.0/12,fd00:96::/112",
    )
)


def daemon_set(spec: ClusterSpec = SPEC, image: str = "flannel:1") -> Object:
    text = templating.template("flannel/objects.yaml.j2", image=image, **flannel.values(spec))
    return dict(yaml_text.load(text.rpartition("---\n")[2]))


def traces(host: FakeHost) -> set[str]:
    names = {*host.files, *host.dirs, *host.link_table}
    return names & {wireguard.KEY_DIR, wireguard.KEY_FILE, wireguard.UNIT_FILE, "flannel-wg"}


def apply(spec: ClusterSpec, host: FakeHost) -> FakeHost:
    for step in wireguard.steps(spec, NODE):
        step.apply(Target(host, NoApi()), Values())
    return host


@pytest.mark.slow
def test_the_setting_stays_after_init_and_reset_removes_everything() -> None:
    world = World("cp-1")
    type_init(world, "networking: {encryption: wireguard}\n")
    type_init(world, "")
    assert len(traces(world.host)) == 4 and world.host.dirs[wireguard.KEY_DIR].mode == 0o700
    assert b"FLANNEL_MTU=1420\n" in world.host.files[cni_config.SUBNET_FILE].data
    commands.go(commands.reset_plan(world), world)
    assert not traces(world.host) and world.host.unit(wireguard.UNIT).active == "inactive"


def test_nothing_remains_without_the_setting() -> None:
    host = apply(ClusterSpec(), apply(SPEC, FakeHost()))
    unit = host.unit(wireguard.UNIT)
    assert (traces(host), unit.active, unit.enabled) == (set(), "inactive", False)


def test_encryption_needs_flannel() -> None:
    spec = ClusterSpec(networking=Networking(encryption="wireguard", pod_network="none"))
    assert [problem.path for problem in all_rules.check(spec)] == [("networking", "encryption")]


def test_flannel_gets_the_outer_mtu_and_a_keepalive() -> None:
    values = flannel.values(ClusterSpec(networking=Networking(encryption="wireguard", mtu=1300)))
    backend = json.loads(dict(values["files"])["net-conf.json"])["Backend"]
    assert backend == {"Type": "wireguard", "PersistentKeepaliveInterval": 25, "MTU": 1380}


def test_the_firewall_is_opened_for_the_tunnel_of_each_family() -> None:
    assert firewall.udp_ports(SPEC, NODE) == (51820, 51821)
    assert '"flannel-wg", "flannel-wg-v6"' in firewall.script(SPEC, NODE)


@pytest.mark.parametrize(
    ("spec", "image", "has_outage"),
    [(SPEC, "flannel:2", True), (SPEC, "flannel:1", False), (ClusterSpec(), "flannel:2", False)],
)
def test_only_a_rollout_with_wireguard_is_an_outage(spec: ClusterSpec, image: str, has_outage: bool) -> None:
    api = FakeApi({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": flannel.NAMESPACE}})
    api.apply(daemon_set(spec))
    changed = daemon_set(spec, image)
    changed["metadata"]["labels"]["new"] = "label"
    step = flannel.EnsureDaemonSet(id="network/flannel", title="", on=CLUSTER, obj=changed)
    drift = step.check(View(FakeHost(), api), Values())
    assert isinstance(drift, Drift) and bool(drift.outage) == has_outage


def in_namespace(*lines: str) -> subprocess.CompletedProcess[bytes]:
    """Run commands in a new network namespace that has default routes and a link named `tunnel`."""
    setup = (
        "ip link add uplink type veth peer name tunnel",
        "for link in lo uplink tunnel; do ip link set $link up; done",
        "for family in -4 -6; do ip $family route add default dev uplink; done",
    )
    command = ["unshare", "-rn", "sh", "-ec", "\n".join((*setup, *lines))]
    return subprocess.run(command, capture_output=True, check=False)


def test_the_kernel_sends_pod_traffic_through_the_tunnel_or_nowhere() -> None:
    if in_namespace().returncode:
        pytest.skip("network namespaces are not available")
    host = apply(SPEC, FakeHost())
    unit = host.files[wireguard.UNIT_FILE].data.decode().splitlines()
    start, stop = (
        [line.removeprefix(key) for line in unit if line.startswith(key)]
        for key in ("ExecStart=", "ExecStop=-")
    )
    for network, pod in zip(SPEC.networking.pod_ranges, ("10.244.1.2", "fd00:244:0:1::2"), strict=True):
        lookup, tunnel = f"ip route get {pod} || echo dropped", f"ip route replace {network} dev tunnel"
        assert b"dev tunnel" in in_namespace(*start, tunnel, lookup).stdout
        assert in_namespace(*start, tunnel, "ip link set tunnel down", lookup).stdout == b"dropped\n"
        assert b"dev uplink" in in_namespace(*start, *stop, lookup).stdout
    lost = Drift("add the blackhole route for 10.244.0.0/16, fd00:244::/56 again", "change")
    for lines, expected in ((start, Ok()), ([], lost)):
        for table in ("/proc/net/route", "/proc/net/ipv6_route"):
            host.write(table, in_namespace(*lines, f"cat {table}").stdout)
        assert wireguard.steps(SPEC, NODE)[-1].check(View(host, NoApi()), Values()) == expected


@pytest.mark.parametrize("key", ["", "a key"])
def test_the_container_keeps_a_key_and_hides_sigterm_from_flannel(tmp_path: Path, key: str) -> None:
    program, key_file = tmp_path / "flanneld", tmp_path / "key"
    program.write_text('#!/bin/sh\necho $$ "$@"\nexec sleep 60\n')
    program.chmod(0o755)
    key_file.write_text(key)
    (container,) = daemon_set()["spec"]["template"]["spec"]["containers"]
    command = [word.replace("/opt/bin", str(tmp_path)) for word in (*container["command"], "--ip-masq")]
    variables = {"NODE_IP": "192.0.2.1", "NODE_IPS": "192.0.2.1,fd00::1", "WIREGUARD_KEY_FILE": str(key_file)}
    with subprocess.Popen(command, env=os.environ | variables, stdout=subprocess.PIPE, text=True) as shell:
        assert shell.stdout
        pid, *arguments = shell.stdout.readline().split()
        shell.terminate()
    os.kill(int(pid), signal.SIGKILL)  # fails if the program has ended with the shell
    assert (shell.returncode, key_file.exists()) == (0, bool(key))
    assert arguments == ["--ip-masq", "--public-ipv6=fd00::1"]
