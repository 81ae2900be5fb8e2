"""Calico's API objects, and the links, routes and files that it has on a machine. Calico itself does not run.

The objects are upstream's manifest for VXLAN, without pods. The bridge plugin connects pods instead, and
static routes lead their packets through a link `vxlan.calico`.
"""

from __future__ import annotations

import json
import tempfile
from collections.abc import Sequence
from pathlib import Path

import yaml
from lablib import build_go, tools

from tests.e2e.harness import Machine
from tests.e2e.test_ha import kubectl
from tests.e2e.test_other_pod_network import PLUGINS

POD_SUBNET = "10.233.64.0/18"
MODULE = "github.com/projectcalico/calico@v1.11.0-cni-plugin.0.20250813170300-a0db560f0520"
"""Calico 3.28.5."""
MODULE_SUM = "h1:TXnPEzx4pLWgwzCetIO/VJuz4iBZZrOdNSv16a50YqE="
TUNNEL = """set -e
ip link add vxlan.calico type vxlan id 4096 dstport 4789 local $1 nolearning
ip link set vxlan.calico address 66:00:00:00:00:$2 up
ip address add 10.233.$2.64/32 dev vxlan.calico
ip route add blackhole 10.233.$2.0/24 proto 80
iptables -N cali-FORWARD && iptables -I FORWARD -j cali-FORWARD
mkdir -p /var/lib/calico && hostname >/var/lib/calico/nodename
"""
PEER = """set -e
ip neighbour add 10.233.$2.64 lladdr 66:00:00:00:00:$2 dev vxlan.calico
bridge fdb add 66:00:00:00:00:$2 dev vxlan.calico dst $1
ip route add 10.233.$2.0/24 via 10.233.$2.64 dev vxlan.calico onlink
"""
_STATE = "ip route | grep -E 'calico|blackhole'; iptables -S | grep cali; cat /etc/cni/net.d/*"


def connect(machines: Sequence[Machine]) -> None:
    """Give each machine a block of addresses, and routes to those of the others."""
    blocks = list(enumerate(machines, 65))
    for block, machine in blocks:
        config = PLUGINS % ("cali0123456789a", f"10.233.{block}.0/26")
        machine.put("/etc/cni/net.d/10-calico.conflist", config.encode())
        machine.run("sh", "-c", TUNNEL, "sh", machine.address, str(block))
        for other_block, other in blocks:
            if other != machine:
                machine.run("sh", "-c", PEER, "sh", other.address, str(other_block))


def create_objects(cp: Machine) -> None:
    """Everything in calico-vxlan.yaml; the workloads get no pods."""
    with tempfile.TemporaryDirectory() as empty:
        found = json.loads(
            tools.run([build_go.command(), "mod", "download", "-json", MODULE], cwd=Path(empty))
        )
    assert found["Sum"] == MODULE_SUM
    text = Path(found["Dir"], "manifests/calico-vxlan.yaml").read_text()
    objects = list(filter(None, yaml.load_all(text, yaml.CSafeLoader)))
    for obj in objects:
        if obj["kind"] == "DaemonSet":
            obj["spec"]["template"]["spec"]["nodeSelector"] = {"has-calico-images": "true"}
        elif obj["kind"] == "Deployment":
            obj["spec"]["replicas"] = 0
    kubectl(cp, "create", "--validate=false", "-f", "-", stdin="".join(map(json.dumps, objects)).encode())


def state(machine: Machine) -> str:
    """Its routes, packet rules and CNI configuration."""
    return machine.run("sh", "-c", _STATE).out
