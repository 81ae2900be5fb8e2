"""flannel: the values of its template, the first machine's subnet file, and its API server."""

from __future__ import annotations

import dataclasses
import ipaddress
import json
import posixpath
import signal
from collections.abc import Mapping, Sequence

from kubeboot.base import templating, timeouts, unknown, waiting
from kubeboot.base.paths import KUBERNETES_DIR
from kubeboot.components.network import cni_config, flannel_backends, wireguard
from kubeboot.components.network.cni_config import SUBNET_FILE
from kubeboot.components.network.flannel_backends import Backend
from kubeboot.config import endpoint, node_cidrs
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import CLUSTER, Check, Drift, Impact, Later, Ok, Step, StepRef, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.host.model import Process
from kubeboot.kube.clients.api import ApiUnavailable, ApiView, Object
from kubeboot.kube.objects.cluster import pod_ranges
from kubeboot.pki import addresses
from kubeboot.steps import files, objects, restarts, waits

NAMESPACE = "kube-flannel"
POLICY = "kubeboot-flannel"
"""The admission policy that limits flannel to its own Node, and the binding that enforces it."""
POLICY_KEYS = tuple(
    ("admissionregistration.k8s.io/v1", kind, POLICY, None)
    for kind in ("ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding")
)
SCRIPTS = ("cni-conf.json", "publish.sh")
REQUIRES = ("network/pod-cidr", "network/root-ca", "network/rolebinding-kubeboot:node-pods")
"""The DaemonSet's prerequisites: an assigned pod CIDR, the root CA, and kubelet access to its ConfigMap."""
STOP_SIGNAL = signal.SIGKILL
"""After SIGTERM, flannel would delete its WireGuard devices, which otherwise work until it starts again."""
WIREGUARD_OUTAGE = "pod traffic between Nodes, for a moment on each Node, while flannel recreates its tunnel"


def values(spec: ClusterSpec) -> Mapping[str, object]:
    """Return the template's values. On machines with haproxy, flannel reaches the API through haproxy."""
    networking = spec.networking
    config = net_conf(
        networking.pod_subnet,
        networking.mtu,
        nftables=not uses_iptables(spec),
        backend=flannel_backends.of(spec),
    )
    files = (
        *((name, templating.template(f"flannel/{name}")) for name in SCRIPTS),
        ("net-conf.json", config),
    )
    return {
        "policy": POLICY,
        "files": files,
        "inputs": objects.config_map_digest(files),
        "api_port": spec.load_balancer.port,
        "node_kubeconfig": node_kubeconfig(spec),
        "mtu": spec.networking.mtu,
        "dual_stack": node_cidrs.is_dual_stack(spec),
        "shares_request": spec.tune_resources,
        "uses_iptables": uses_iptables(spec),
        "wireguard": wireguard.is_used(spec),
        "key_directory": wireguard.KEY_DIR,
        "key_file": wireguard.KEY_FILE,
    }


def lacks_policy(api: ApiView, spec: ClusterSpec) -> bool:
    """Return whether kubeboot's flannel runs without the policy, so that its token can change every Node."""
    return flannel_backends.is_used(spec) and any(api.get(*key) is None for key in POLICY_KEYS)


def uses_iptables(spec: ClusterSpec) -> bool:
    """Return whether flannel writes its rules with iptables, in which case it restores them itself."""
    return spec.networking.flannel_mode == "iptables"


class EnsureDaemonSet(objects.EnsureObject):
    """flannel's DaemonSet. An existing one keeps its selector, which is immutable.

    The manifest of flannel's releases selects by one more label than that in its source tree.
    """

    def _compare(self, view: View, obj: Object) -> Check:
        check = super()._compare(view, self.with_live_selector(view.api))
        if isinstance(check, Drift) and check.objects and _recreates_tunnels(view.api, *check.objects):
            return dataclasses.replace(check, outage=WIREGUARD_OUTAGE)
        return check

    def apply(self, target: Target, values: Values) -> None:
        target.api.apply(self.with_live_selector(target.api))

    def with_live_selector(self, api: ApiView) -> Object:
        """Return the object to apply, with the selector of the existing DaemonSet."""
        selector = (api.get(*objects.object_key(self.obj)) or {}).get("spec", {}).get("selector")
        return {**self.obj, "spec": {**self.obj["spec"], "selector": selector}} if selector else self.obj


def _recreates_tunnels(api: ApiView, live: Object, desired: Object) -> bool:
    """Return whether the DaemonSet's pods are replaced, and use WireGuard both before and afterwards."""
    volumes = (each["spec"]["template"]["spec"].get("volumes", ()) for each in (live, desired))
    keeps_wireguard = all(any(volume["name"] == "wireguard-key" for volume in each) for each in volumes)
    return keeps_wireguard and api.dry_run(desired)["spec"]["template"] != live["spec"]["template"]


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the waits for flannel's prerequisites, and the step that lets pods start before it runs."""
    return (
        waits.Await(
            id="network/pod-cidr",
            title=f"Wait for {node.name} to be assigned a pod CIDR",
            on=CLUSTER,
            requires=frozenset({"node/registered", "control-plane/kube-controller-manager"}),
            condition=waits.NodeHasPodCidr(node.name),
            cost=2.0,
        ),
        wait_for_root_ca(NAMESPACE, "network/root-ca", f"network/namespace-{NAMESPACE}"),
        *first_pod_steps(spec, node),
    )


def wait_for_root_ca(namespace: str, step_id: str, *requires: StepRef) -> Step:
    """Wait for the ConfigMap that all pods of a namespace mount: the kubelet retries failed mounts slowly."""
    return waits.Await(
        id=step_id,
        title=f"Wait for the root CA ConfigMap in {namespace}",
        on=CLUSTER,
        requires=frozenset({"control-plane/kube-controller-manager", *requires}),
        condition=waits.ObjectExists("v1", "ConfigMap", "kube-root-ca.crt", namespace),
        cost=2.0,
    )


def net_conf(
    pod_subnet: str,
    mtu: int | None = None,
    *,
    nftables: bool = True,
    backend: Backend = flannel_backends.VXLAN,
) -> str:
    """Return net-conf.json for one subnet or one of each IP family. `mtu` is the MTU of pods."""
    networks = [ipaddress.ip_network(part.strip()) for part in pod_subnet.split(",")]
    names = {4: "Network", 6: "IPv6Network"}
    versions = {network.version for network in networks}
    return json.dumps(
        {
            "EnableIPv4": 4 in versions,
            "EnableIPv6": 6 in versions,
            **{names[network.version]: str(network) for network in networks},
            "EnableNFTables": nftables,
            "Backend": {
                "Type": backend.name,
                **dict(backend.options),
                **({"MTU": mtu + backend.overhead} if mtu else {}),
            },
        },
        indent=2,
    )


# On the first machine kubeboot writes flannel's subnet file and CNI configuration as soon as the subnet is
# known.
#
# Pods on a single machine need nothing but a bridge and addresses. flannel writes the same files a second
# later, because it checks its cache only once a second; `init` waits for its pod anyway. Pods start after
# kube-proxy: otherwise CoreDNS cannot connect to the API, and repeats that only after one and two more
# seconds.

FIRST_PODS = "network/first-pods"
FALLBACK_MTU = 1500


class OpenPodNetwork(Step):
    """flannel's subnet file and CNI configuration exist. Files that flannel has written stay."""

    node: str
    interface: str
    network: str
    mtu: int | None
    backend: Backend

    def check(self, view: View, values: Values) -> Check:
        if view.host.stat(SUBNET_FILE) is not None and view.host.stat(cni_config.PATH) is not None:
            return Ok()
        pod_cidr = unknown.attempt(lambda: self._pod_cidr(view), ApiUnavailable)
        if not isinstance(pod_cidr, str):
            return Later(f"the pod subnet of {self.node}", None if pod_cidr is None else pod_cidr.error)
        return Drift(f"create {SUBNET_FILE} and {cni_config.PATH}", "create")

    def undo(self, view: View) -> Sequence[Undo]:
        return tuple(undo for path in (SUBNET_FILE, cni_config.PATH) for undo in files.undo_path(view, path))

    def apply(self, target: Target, values: Values) -> None:
        """The CNI configuration comes last, because containerd waits for it."""
        pod_subnet = self._pod_cidr(target.view)
        if pod_subnet is None:
            return
        if target.host.stat(SUBNET_FILE) is None:
            subnet = subnet_env(self.network, pod_subnet, self._mtu(target.view))
            target.host.write(SUBNET_FILE, subnet.encode(), 0o644)
        target.host.write(cni_config.PATH, cni_config.content(target.host))

    def _pod_cidr(self, view: View) -> str | None:
        node = view.api.get("v1", "Node", self.node) or {}
        return next(iter(pod_ranges(node)), None)

    def _mtu(self, view: View) -> int:
        mtu = view.host.read(f"/sys/class/net/{posixpath.basename(self.interface)}/mtu") or b""
        return self.mtu or (int(mtu) if mtu.strip().isdigit() else FALLBACK_MTU) - self.backend.overhead


def subnet_env(network: str, pod_range: str, mtu: int) -> str:
    """Return the content of subnet.env, as flannel writes it."""
    pod_subnet = ipaddress.ip_network(pod_range)
    lines = (
        f"FLANNEL_NETWORK={network}",
        f"FLANNEL_SUBNET={pod_subnet[1]}/{pod_subnet.prefixlen}",
        f"FLANNEL_MTU={mtu}",
        "FLANNEL_IPMASQ=true",
    )
    return "".join(f"{line}\n" for line in lines)


def first_pod_steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the step, only for IPv4 and a known interface. Otherwise pods start once flannel runs."""
    subnets = spec.networking.pod_ranges
    if len(subnets) != 1 or ":" in subnets[0] or not node.interface:
        return ()
    opened = OpenPodNetwork(
        id=FIRST_PODS,
        title="Write flannel's subnet file and CNI configuration",
        on=node.name,
        requires=frozenset(
            {"@cluster:network/pod-cidr", *(("proxy/ready",) if spec.networking.kube_proxy else ())}
        ),
        semaphores=cni_config.SEMAPHORES,
        node=node.name,
        interface=node.interface,
        network=str(ipaddress.ip_network(subnets[0])),
        mtu=spec.networking.mtu,
        backend=flannel_backends.of(spec),
    )
    return (opened,)


# flannel reads the machine's address, annotates its Node and writes its subnet file only when it starts.

PROGRAM = "flanneld"
BACKEND_TYPE = "flannel.alpha.coreos.com/backend-type"
_INTERFACE = "--iface="
_START = 5.0
"""Seconds after which a flannel that was restarted has written everything again."""
_RESTART = 60.0


def is_announced(node: Object) -> bool:
    """Return whether a Node has flannel's annotations, without which the other Nodes ignore it."""
    return BACKEND_TYPE in (node["metadata"].get("annotations") or {})


class RestartOutdated(Step):
    """flannel uses no address that this machine has lost, and what it has written is still there."""

    address: str
    impact: Impact = Impact.RESTART

    def check(self, view: View, values: Values) -> Check:
        if addresses := ", ".join(self._former(view).values()):
            return Drift(f"restart flannel, which uses {addresses} instead of {self.address}", "change")
        return objects.check_api(view, lambda: self._check_output(view))

    def apply(self, target: Target, values: Values) -> None:
        """Terminate flannel. The kubelet restarts it with the Node's current address."""
        former = self._former(target.view)
        for pid in former or self._with_tunnel(target.host):
            target.host.kill(pid, STOP_SIGNAL)
        if not former:
            waiting.until(lambda: waiting.unless(self._lost(target.view)), "flannel to start again", _RESTART)

    def _check_output(self, view: View) -> Check:
        pids = self._with_tunnel(view.host)
        lost = self._lost(view) if pids else None
        if lost is None:
            return Ok()
        latest = restarts.now(view.host) - timeouts.scaled(_START)
        is_starting = any((restarts.process_start_time(view.host, pid) or 0.0) > latest for pid in pids)
        return Ok() if is_starting else Drift(f"restart flannel, because {lost}", "change")

    def _lost(self, view: View) -> str | None:
        """Return what is missing of the things that flannel writes when it starts."""
        node = view.api.get("v1", "Node", self.on)
        if node is not None and not is_announced(node):
            return f"the Node {self.on} lacks its annotations"
        return (
            f"{SUBNET_FILE} is missing, so no pod can start" if view.host.stat(SUBNET_FILE) is None else None
        )

    def _with_tunnel(self, host: HostView) -> list[int]:
        """Return flannel's PIDs, unless its tunnel has no address yet, as during its first start."""
        has_tunnel = any(link.addresses for link in host.links() if link.name in flannel_backends.LINKS)
        return [process.pid for process in host.processes() if process.name == PROGRAM and has_tunnel]

    def _former(self, view: View) -> Mapping[int, str]:
        """Return, by PID, the addresses that flannel uses but no interface has."""
        current = {address.partition("/")[0] for link in view.host.links() for address in link.addresses}
        used = {
            process.pid: word.removeprefix(_INTERFACE)
            for process in view.host.processes()
            if process.name == PROGRAM
            for word in process.cmdline
            if word.startswith(_INTERFACE) and addresses.is_ip(word.removeprefix(_INTERFACE))
        }
        return {pid: address for pid, address in used.items() if address not in current}


def address_steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the step for a Node whose kubelet has reported its address."""
    step = RestartOutdated(
        id="node/flannel-address",
        title=f"Ensure that flannel uses {node.address}",
        on=node.name,
        requires=frozenset({"node/ready"}),
        after=frozenset({"node/mark"} if node.role == "control_plane" else ()),
        address=node.address,
    )
    return (step,)


# On machines without haproxy, kube-proxy and flannel have a kubeconfig on the machine. On a control plane it
# points to the machine's own API server, so that the first one's network starts before there is a load
# balancer. On a worker it points to the cluster's endpoint.

NODE_KUBECONFIG = f"{KUBERNETES_DIR}/network.conf"


def node_kubeconfig(spec: ClusterSpec) -> str:
    """Return the path of that kubeconfig, or "" if every machine has haproxy or nothing reads it."""
    is_read = flannel_backends.is_used(spec) or spec.networking.kube_proxy
    return NODE_KUBECONFIG if is_read and not endpoint.runs_haproxy(spec, "worker") else ""


def api_kubeconfig_steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for that kubeconfig, which has no credentials, if the cluster needs it."""
    if not node_kubeconfig(spec):
        return ()
    own_api_server = addresses.url(node.address, spec.api_server.bind_port)
    server = own_api_server if node.role == "control_plane" else endpoint.worker_api_url(spec)
    step = files.EnsureFile(
        id="kubeconfig/network",
        title="Write the kubeconfig for kube-proxy and flannel",
        on=node.name,
        requires=frozenset({"trees/"}),
        path=NODE_KUBECONFIG,
        data=templating.template("kube-proxy/kubeconfig.conf.j2", server=server).encode(),
    )
    restart = RestartReaders(
        id=f"{step.id}-readers",
        title="Restart kube-proxy and flannel if they use a former endpoint",
        on=node.name,
        requires=frozenset({step.id}),
        server=server,
    )
    return (step, restart)


class RestartReaders(Step):
    """Stops the containers that mount an outdated kubeconfig. The kubelet restarts them with the new one."""

    server: str
    impact: Impact = Impact.RESTART
    converges = False  # they take a moment to exit

    def check(self, view: View, values: Values) -> Check:
        names = " and ".join(sorted(each.name for each in self._outdated(view.host)))
        return Drift(f"restart {names} with the endpoint {self.server}", "change") if names else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for process in self._outdated(target.host):
            target.host.kill(process.pid, STOP_SIGNAL if process.name == PROGRAM else signal.SIGTERM)

    def _outdated(self, host: HostView) -> list[Process]:
        readers = (each for each in host.processes() if each.name in ("kube-proxy", "flanneld"))
        mounted = ((each, host.read(f"/proc/{each.pid}/root{NODE_KUBECONFIG}")) for each in readers)
        return [each for each, data in mounted if data and self.server.encode() not in data]
