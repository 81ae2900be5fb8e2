"""Cilium's agent and operator, what the agent leaves on a machine, and the way to another Node's pods.

As in the real Cilium, an agent reads the CA, its Node's address and its pod range only when it starts, and
waits for the operator's definitions. The datapath outlives it, until the machine reboots.
"""

from __future__ import annotations

import dataclasses
import ipaddress
import json
from typing import TYPE_CHECKING, Any

from kubeboot.host.model import Chain, DeviceRoute, Link, Mount, RoutingRule, Rule
from kubeboot.kube.clients.http import Endpoint
from tests.fakes.datacentre import pods
from tests.fakes.datacentre.cilium_chart import AGENT_LABELS, NOT_READY, OPERATOR_LABELS
from tests.fakes.datacentre.store import Store, name_of
from tests.fakes.entries import Dir, File, below

if TYPE_CHECKING:
    from tests.fakes.datacentre.machine import Machine

SETTINGS = {"networking": {"podNetwork": "cilium"}}
"""For `clusters.created("cp-1 w-1", **SETTINGS)`."""
CONFIG = "/etc/cni/net.d/05-cilium.conflist"
TUNNEL = "cilium_vxlan"
_NODES = "/run/cilium/state/nodes.json"
_HEADER = "/run/cilium/state/globals/node_config.h"
_PIDS = 2 * 10**6
_FILES = {
    CONFIG: b'{"cniVersion": "1.0.0", "name": "cilium", "plugins": [{"type": "cilium-cni"}]}',
    "/opt/cni/bin/cilium-cni": b"program",
    "/etc/sysctl.d/99-zzz-override_cilium.conf": b"-net.ipv4.conf.lxc*.rp_filter = 0\n",
    "/run/cilium/cilium.pid": b"1",
    "/sys/fs/bpf/tc/globals/cilium_lxc": b"",
    "/sys/fs/bpf/cilium/devices/eth0/links/cil_from_netdev": b"",
    "/sys/fs/bpf/cilium/socketlb/links/cgroup/cil_sock4_connect": b"",
}
_PINS = ("/sys/fs/bpf/cilium", "/sys/fs/bpf/tc")
_CGROUPS = Mount("none", "/run/cilium/cgroupv2", "cgroup2", ("rw",))
_RULE = RoutingRule(4, 9, 2004, "fwmark 0x200/0xf00")
_HOOKS = (("filter", "INPUT"), ("filter", "FORWARD"), ("nat", "POSTROUTING"))
_CHAINS = tuple(Chain("ip", table, f"CILIUM_{hook}") for table, hook in _HOOKS)
_JUMPS = tuple(Rule("ip", table, hook, f"jump CILIUM_{hook}") for table, hook in _HOOKS)
_KINDS = {
    "CiliumNode": "Cluster",
    "CiliumClusterwideNetworkPolicy": "Cluster",
    "CiliumNetworkPolicy": "Namespaced",
}


@dataclasses.dataclass(frozen=True)
class Agent:
    """What an agent has read at its start."""

    pod: str
    """The uid of its pod."""
    pid: int
    client: Endpoint
    address: str
    ranges: tuple[str, ...]
    node: str = ""
    """The uid of the Node for which it has written the CiliumNode."""


@dataclasses.dataclass(frozen=True)
class Datapath:
    """What the agent has left in the kernel. `peers` has the address behind each other pod range."""

    range: str
    port: int
    enforces: bool
    peers: frozenset[tuple[str, str]]


def is_agent(pod: Any) -> bool:
    return AGENT_LABELS.items() <= pods.labels_of(pod).items()


def works(machine: Machine) -> bool:
    """Return whether the machine has an agent that reaches the API."""
    agent = machine.cilium_agent
    return bool(agent and agent.pod in machine.pod_containers and _is_connected(machine, agent.client))


def blocks(machine: Machine, pod: Any) -> bool:
    """Return whether the CNI plugin cannot attach this pod now."""
    return CONFIG in machine.files and not pod["spec"].get("hostNetwork") and not works(machine)


def _is_connected(machine: Machine, client: Endpoint) -> bool:
    server = machine.reach(client)
    return bool(server and server.is_ready())


def _client(store: Store, pod: Any) -> Endpoint:
    env = {each["name"]: each.get("value") for each in pod["spec"]["containers"][0]["env"]}
    authority = store.get("configmaps", "kube-system/kube-root-ca.crt")["data"]["ca.crt"]
    server = f"https://{env['KUBERNETES_SERVICE_HOST']}:{env['KUBERNETES_SERVICE_PORT']}"
    return Endpoint(server, authority.encode())


def run_agent(machine: Machine, store: Store, node: Any, pod: Any) -> bool:
    """Start this pod's agent unless it runs, and let it see the other Nodes. Return whether it is ready."""
    agent, config = machine.cilium_agent, store.get("configmaps", "kube-system/cilium-config")
    if agent is None or agent.pod != pod["metadata"]["uid"]:
        machine.cilium_agent, client = None, _client(store, pod)
        has_kinds = store.get("customresourcedefinitions", "ciliumnodes.cilium.io")
        if not (config and has_kinds and "podCIDRs" in node["spec"] and _is_connected(machine, client)):
            return False
        address, ranges = node["status"]["addresses"][0]["address"], tuple(node["spec"]["podCIDRs"])
        pid = _PIDS + store.revision
        agent = machine.cilium_agent = Agent(pod["metadata"]["uid"], pid, client, address, ranges)
        _set_up(machine, agent, config["data"])
    if not works(machine):
        return False
    if agent.node != node["metadata"]["uid"]:
        machine.cilium_agent = dataclasses.replace(agent, node=node["metadata"]["uid"])
        _publish(store, node, agent)
    _learn_peers(machine, store, name_of(node))
    return True


def _routers(ranges: tuple[str, ...]) -> list[str]:
    return [str(ipaddress.ip_network(each)[0]) for each in ranges]


def _set_up(machine: Machine, agent: Agent, config: dict[str, str]) -> None:
    for path, data in _FILES.items():
        machine.leave(path, data)
    machine.leave(_HEADER)
    machine.files[_HEADER] = File(f"/*\n cilium.v4.external.str {agent.address}\n */\n".encode())
    machine.later_changes.add((agent.pid, _HEADER))
    machine.dirs[_CGROUPS.point] = Dir()
    machine.mount_table = list(dict.fromkeys((*machine.mount_table, _CGROUPS)))
    machine.rule_table = list(dict.fromkeys((*machine.rule_table, _RULE)))
    links = (
        Link("cilium_host", "veth", addresses=(f"{_routers(agent.ranges)[0]}/32",)),
        *(Link(name, "veth") for name in ("cilium_net", "lxc_health")),
        Link(TUNNEL, "vxlan"),
    )
    machine.link_table |= {link.name: link for link in links}
    machine.chains = list(dict.fromkeys((*machine.chains, *_CHAINS)))
    machine.earlier_rules = list(dict.fromkeys((*machine.earlier_rules, *_JUMPS)))
    enforces = config["enable-k8s-networkpolicy"] == "true"
    machine.cilium_datapath = Datapath(agent.ranges[0], int(config["tunnel-port"]), enforces, frozenset())


def _publish(store: Store, node: Any, agent: Agent) -> None:
    owner = {"apiVersion": "v1", "kind": "Node", "name": name_of(node), "uid": node["metadata"]["uid"]}
    addresses = [{"type": "InternalIP", "ip": agent.address}]
    addresses += ({"type": "CiliumInternalIP", "ip": each} for each in _routers(agent.ranges))
    spec = {"addresses": addresses, "ipam": {"podCIDRs": list(agent.ranges)}}
    store.ensure("cilium.io/v2", "CiliumNode", {"name": name_of(node), "ownerReferences": [owner]}, spec=spec)


def _learn_peers(machine: Machine, store: Store, own: str) -> None:
    others = {name_of(each): each["spec"] for each in store.list("ciliumnodes") if name_of(each) != own}
    peers = frozenset((each["ipam"]["podCIDRs"][0], each["addresses"][0]["ip"]) for each in others.values())
    if (datapath := machine.cilium_datapath) is None or (peers == datapath.peers and _NODES in machine.files):
        return
    machine.cilium_datapath = dataclasses.replace(datapath, peers=peers)
    ranges = (datapath.range, *sorted(each for each, _ in peers))
    kept = (route for route in machine.route_table if route.device != "cilium_host")
    machine.route_table = [*kept, *(DeviceRoute(each, "cilium_host") for each in ranges)]
    listed = [
        {
            "Name": name,
            "IPAddresses": [{"Type": each["type"], "IP": each["ip"]} for each in spec["addresses"]],
        }
        for name, spec in others.items()
    ]
    machine.leave(_NODES)
    machine.files[_NODES] = File(json.dumps(listed).encode())


def power_off(machine: Machine) -> None:
    if machine.cilium_datapath is None:
        return
    machine.cilium_agent = machine.cilium_datapath = None
    machine.mount_table = [each for each in machine.mount_table if each != _CGROUPS]
    for table in (machine.files, machine.dirs):
        for path in [path for path in table if below(path, (*_PINS, "/run/cilium"))]:
            del table[path]
    machine.chains = [each for each in machine.chains if each not in _CHAINS]
    machine.earlier_rules = [each for each in machine.earlier_rules if each not in _JUMPS]


def datapath_of(machine: Machine) -> Datapath | None:
    return machine.cilium_datapath if TUNNEL in machine.link_table else None


def delivers(source: Machine, target: Machine) -> bool:
    """Return whether a packet reaches the pods of the target's Node."""
    sender, receiver = datapath_of(source), datapath_of(target)
    if not (sender and receiver) or target.unreachable:
        return False
    is_open = sender.port == receiver.port and receiver.port not in target.blocked_ports
    return is_open and (receiver.range, target.address) in sender.peers


def leftovers(machine: Machine) -> list[str]:
    """Return everything of Cilium that is on the machine."""
    names = (
        *machine.files,
        *machine.dirs,
        *machine.link_table,
        *(each.point for each in machine.mount_table),
        *(route.device for route in machine.route_table),
        *(each.name for each in machine.chains),
        *(each.text for each in machine.earlier_rules),
    )
    found = [name for name in names if "cilium" in name.lower() or name.startswith("lxc")]
    return found + ["routing rule"] * (_RULE in machine.rule_table)


def reconcile(store: Store) -> None:
    """Do the work of the operator, if one runs, and collect the CiliumNodes of deleted Nodes."""
    if not (config := store.get("configmaps", "kube-system/cilium-config")):
        return
    nodes = {each["metadata"]["uid"]: each for each in store.list("nodes")}
    for each in store.list("ciliumnodes"):
        if each["metadata"]["ownerReferences"][0]["uid"] not in nodes:
            store.delete("ciliumnodes", name_of(each))
    if not any(map(pods.is_ready, pods.selected(store, "kube-system", {"matchLabels": OPERATOR_LABELS}))):
        return
    for kind, scope in _KINDS.items():
        plural = f"{kind.lower()}s".replace("ys", "ies")
        versions = [{"name": "v2", "served": True, "storage": True}]
        spec = {"group": "cilium.io", "names": {"kind": kind, "plural": plural}, "scope": scope}
        meta = {"name": f"{plural}.cilium.io"}
        store.ensure(
            "apiextensions.k8s.io/v1", "CustomResourceDefinition", meta, spec=spec | {"versions": versions}
        )
    sets_taints = config["data"].get("set-cilium-node-taints") == "true"
    for pod in filter(is_agent, store.list("pods")):
        if (node := store.get("nodes", pod["spec"]["nodeName"])) and (sets_taints or pods.is_ready(pod)):
            _taint(store, node, is_ready=pods.is_ready(pod))


def _taint(store: Store, node: Any, *, is_ready: bool) -> None:
    old = node["spec"].get("taints") or []
    others = [each for each in old if each["key"] != NOT_READY]
    if (others == old) != is_ready:
        taints = others if is_ready else [*others, {"key": NOT_READY, "effect": "NoSchedule"}]
        spec = {key: value for key, value in {**node["spec"], "taints": taints}.items() if value != []}
        store.put("nodes", {**node, "spec": spec})
