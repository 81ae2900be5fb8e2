"""The gateway's option `nodeAddresses`. Its script runs in BusyBox, with a fake machine and kubectl."""

from __future__ import annotations

import ipaddress
import json
import random
import subprocess
from typing import Any

import pytest

from kubeboot.components.optional_addons import objects
from kubeboot.components.optional_addons.health_check import AddonWorks
from kubeboot.config import addons
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ClusterSpec, Networking
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.addon_records import LABEL, ObjectKey
from tests.fakes.optional_addons import a_cluster, enable

pytestmark = pytest.mark.sim
needs_busybox = pytest.mark.needs("linux", "busybox")

GATEWAY = addons.shipped()["gateway"]
MACHINE = r"""
ip() {
  for address in $MORE; do echo "6: eth1    ${address%=*} ${address#*=} scope global eth1"; done
  echo '1: lo    inet 127.0.0.1/8 scope host lo\       valid_lft forever'
  echo '2: eth0    inet 203.0.113.5/32 scope global dynamic eth0\       valid_lft 600sec'
  echo '2: eth0    inet6 2001:db8::5/64 scope global \       valid_lft forever'
  echo '2: eth0    inet6 2001:db8::77/64 scope global secondary dynamic \       valid_lft 600sec'
  echo '2: eth0    inet6 fe80::5/64 scope link \       valid_lft forever'
  echo '3: wg0    inet 10.0.0.1 peer 10.0.0.2/32 scope global wg0\       valid_lft forever'
  echo '4: cni0    inet 10.244.0.1/24 scope global cni0\       valid_lft forever'
  echo '5: br-0123456789ab    inet 172.18.0.1/16 scope global br-0123456789ab\       valid_lft forever'
}
netstat() { echo "tcp 0 0 $LISTENER :::* LISTEN"; }
timeout() {
  case "$*" in
    *"get service"*) echo "7;$LIVE" ;;
    *"get nodes"*) [ -n "$NODES" ] && printf '%s   Ready   <none>\n' $NODES ;;
    *) for patch; do :; done; echo "$patch" ;;
  esac
}
tee() { cat; }
touch() { :; }
rm() { :; }
sleep() { exit; }
"""
PUBLISHED = "a=10.0.0.1 a=203.0.113.5 b=10.0.0.2;10.0.0.1 203.0.113.5 10.0.0.2"


def container(services: str = "10.96.0.0/12", **options: Any) -> Object:
    given = {"gateway": {"nodeAddresses": True, **options}}
    spec = ClusterSpec(addons=given, networking=Networking(service_subnet=services))
    *_, publisher = (obj for obj in objects.load(GATEWAY, spec, {}) if obj["kind"] == "DaemonSet")
    return publisher["spec"]["template"]["spec"]["containers"][0]


def run(
    live: str = ";", nodes: str = "a b", listener: str = "127.0.0.1:80", more: str = "", **settings: Any
) -> str:
    """Run one round of the script on the Node `a`, and return its patch or its complaint."""
    publisher = container(**settings)
    *shell, script = publisher["command"]
    env = {each["name"]: each.get("value", "a") for each in publisher["env"]}
    env |= {"LIVE": live, "NODES": nodes, "LISTENER": listener, "MORE": more, "PATH": "/usr/bin:/bin"}
    command = ("busybox", *shell, MACHINE + script)
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=30, check=False)
    assert done.stderr == ""
    return done.stdout


@needs_busybox
@pytest.mark.parametrize(
    ("situation", "addresses"),
    [
        ({}, "10.0.0.1 203.0.113.5"),
        ({"services": "fd00::/112"}, "2001:db8::5"),
        ({"services": "10.96.0.0/12,fd00::/112"}, "10.0.0.1 2001:db8::5 203.0.113.5"),
        ({"publicAddresses": ["192.0.2.1", "203.0.113.5"]}, "192.0.2.1 203.0.113.5 10.0.0.1"),
        ({"live": "a=10.0.0.9 b=10.0.0.2;10.0.0.9 10.0.0.2"}, "10.0.0.1 203.0.113.5 10.0.0.2"),
        ({"live": PUBLISHED, "nodes": "a"}, "10.0.0.1 203.0.113.5"),
    ],
    ids=["first", "IPv6", "dual stack", "NAT", "moved", "other Node left"],
)
def test_the_status_follows_the_nodes_addresses(situation: dict[str, Any], addresses: str) -> None:
    patch = json.loads(run(**situation))
    assert [each["ip"] for each in patch["status"]["loadBalancer"]["ingress"]] == addresses.split()
    assert patch["metadata"]["resourceVersion"] == "7"


@needs_busybox
@pytest.mark.parametrize("ranges", ["10.96.0.0/13,fd00:0:0:a0::/108", "172.31.255.0/27,2001:db8:1::1:0/112"])
def test_addresses_that_the_admission_policy_refuses_are_left_out(ranges: str) -> None:
    chance = random.Random(ranges)  # noqa: S311 - test cases
    networks = [ipaddress.ip_network(each) for each in ranges.split(",")]
    inside = [each[at] for each in networks for at in (0, -1, chance.randrange(each.num_addresses))]
    outside = [address for each in networks for address in (each[0] - 1, each[-1] + 1)]
    local = [ipaddress.ip_address("169.254.20.10")]
    more = " ".join(
        f"{'inet' if each.version == 4 else 'inet6'}={each}/32" for each in inside + outside + local
    )
    patch = json.loads(run(services=ranges, more=more))
    found = {each["ip"] for each in patch["status"]["loadBalancer"]["ingress"]}
    assert found == {"10.0.0.1", "2001:db8::5", "203.0.113.5", *map(str, outside)}


@needs_busybox
def test_nothing_is_written_if_the_status_is_current_or_the_nodes_cannot_be_read() -> None:
    assert run(PUBLISHED) == run(PUBLISHED, nodes="") == ""


@needs_busybox
def test_a_port_stays_with_whoever_had_it_first() -> None:
    assert run(listener=":::443").startswith("a process on a listens on :::443")
    assert run(PUBLISHED, listener=":::443") == ""


@pytest.mark.needs("shellcheck")
def test_the_script_passes_shellcheck() -> None:
    subprocess.run(("shellcheck", "--shell=sh", "-"), input=container()["command"][-1], text=True, check=True)


def test_the_health_check_reports_why_the_script_has_ended() -> None:
    api = a_cluster()
    status = {
        "state": {"waiting": {"reason": "CrashLoopBackOff", "message": "back-off 10s"}},
        "lastState": {"terminated": {"exitCode": 1, "message": "a process listens\n"}},
    }
    meta = {"name": "one", "namespace": "kube-system", "labels": {LABEL: "gateway"}}
    api.put({"apiVersion": "v1", "kind": "Pod", "metadata": meta, "status": {"containerStatuses": [status]}})
    key = ObjectKey("apps/v1", "DaemonSet", "gateway-addresses", "kube-system")
    assert AddonWorks.of(GATEWAY, [key]).problem(api) == "pod one: a process listens"


def test_turning_the_option_off_removes_its_objects() -> None:
    api, found = a_cluster(), []
    for is_on in (False, True, False):
        assert enable(api, "gateway", nodeAddresses=is_on).failures == ()
        found.append(set(api.objects))
    assert found[0] == found[2] < found[1]


def test_earlier_bundles_suffice_without_the_option() -> None:
    assert set(GATEWAY.needed_images({})) == {"addon-gateway-contour", "addon-gateway-envoy"}
    assert GATEWAY.needed_images({"nodeAddresses": True}) == GATEWAY.images


@pytest.mark.parametrize(
    ("settings", "options", "message"),
    [
        ({"networking": {"kube_proxy": False}}, {}, "networking.kubeProxy is false"),
        ({"api_server": {"bind_port": 443}}, {}, "apiServer.bindPort"),
        ({"load_balancer": {"port": 443}}, {}, "loadBalancer.port"),
        ({"control_plane_endpoint": "192.0.2.1:443"}, {"publicAddresses": ["192.0.2.1"]}, "from the API"),
        ({}, {"publicAddresses": ["example.com"]}, "is not an IP address"),
    ],
)
def test_unusable_settings_are_rejected(settings: Any, options: Any, message: str) -> None:
    spec = ClusterSpec(addons={"gateway": {"nodeAddresses": True, **options}}, **settings)
    [problem] = (each for each in all_rules.check(spec) if each.path[0] == "addons")
    assert message in problem.message
