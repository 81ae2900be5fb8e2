"""flannel's container without a cluster around it, which would take the virtual machine many minutes.

systemd runs the DaemonSet's command as PID 1, with its variables and capabilities. One Node is the machine,
and the other is a network namespace on it. The API server runs on the test host.
"""

from __future__ import annotations

import dataclasses
import json

from lablib import build, lock

from kubeboot.base import templating, yaml_text
from kubeboot.components.network import flannel, wireguard
from kubeboot.config.spec import ClusterSpec, Networking
from kubeboot.kube.clients.api import Api
from kubeboot.pki import kubeconfig, profiles
from tests.e2e.support import bare
from tests.e2e.support.harness import Machine
from tests.e2e.support.virtual import eventually

SPEC = ClusterSpec(
    networking=Networking(
        encryption="wireguard",
        pod_subnet="10.244.0.0/16,fd00:244::/56",
        service_subnet="10.96.0.0/12,fd00:96::/112",
    )
)
WIRE = "wire"
_KUBECONFIG = "/root/flannel.conf"


@dataclasses.dataclass(frozen=True)
class Node:
    """A Node, and the properties of the systemd unit that runs its flannel."""

    name: str
    addresses: tuple[str, str]
    pod_ranges: tuple[str, str]
    properties: tuple[str, ...] = ()

    @property
    def unit(self) -> str:
        return f"flannel-{self.name}"

    @property
    def tunnel_addresses(self) -> list[str]:
        return [each.partition("/")[0] for each in self.pod_ranges]


OWN = Node("own", ("192.0.2.1", "2001:db8::1"), ("10.244.1.0/24", "fd00:244:0:1::/64"))
PEER = Node(
    "peer",
    ("192.0.2.2", "2001:db8::2"),
    ("10.244.2.0/24", "fd00:244:0:2::/64"),
    ("NetworkNamespacePath=/run/netns/peer", f"TemporaryFileSystem=/run/flannel {wireguard.KEY_DIR}"),
)
_CONNECT = f"""
ip netns add peer
ip link add {WIRE} up type veth peer name {WIRE} netns peer
ip address add {OWN.addresses[0]}/24 dev {WIRE}
ip address add {OWN.addresses[1]}/64 dev {WIRE} nodad
ip -n peer -batch - <<END
link set lo up
link set {WIRE} up
address add {PEER.addresses[0]}/24 dev {WIRE}
address add {PEER.addresses[1]}/64 dev {WIRE} nodad
route add default via {OWN.addresses[0]}
END
sysctl -q net.ipv4.ip_forward=1
nft 'add table peer; add chain peer api {{ type nat hook postrouting priority srcnat; }}
  add rule peer api iifname {WIRE} masquerade'
"""


def install(vm: Machine, server: bare.Bare, api: Api, endpoint: str) -> None:
    """Create flannel's objects and the Nodes, and copy what the container needs to the machine."""
    text = templating.template("flannel/objects.yaml.j2", image="flannel", **flannel.values(SPEC))
    objects = {each["kind"]: api.apply(each) for each in yaml_text.load_all(text)}
    program = build.executables(lock.load(own_kernel=True), flannel.PROGRAM)[flannel.PROGRAM]
    vm.run("install", "-D", "/dev/stdin", "/opt/bin/flanneld", stdin=program.read_bytes())
    vm.put("/etc/kube-flannel/net-conf.json", objects["ConfigMap"]["data"]["net-conf.json"].encode())
    user = bare.issue(
        server.authority, profiles.Profile(f"system:serviceaccount:{flannel.NAMESPACE}:flannel")
    )
    config = kubeconfig.Kubeconfig(
        cluster="lab",
        server=f"https://{endpoint}",
        authority=server.authority.certificate,
        user="flannel",
        certificate=user.certificate,
        key=user.key,
        tls_server_name=profiles.SERVER_NAME,
    )
    vm.put(_KUBECONFIG, kubeconfig.encode(config))
    for node in (OWN, PEER):
        spec = {"podCIDR": node.pod_ranges[0], "podCIDRs": list(node.pod_ranges)}
        # flannel crashes on a Node without annotations. Real Nodes always have this one.
        metadata = {"name": node.name, "annotations": {"node.alpha.kubernetes.io/ttl": "0"}}
        api.apply({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": spec})


def start_both(vm: Machine, api: Api) -> None:
    """Connect the Nodes, start flannel on both, and wait for the tunnel."""
    vm.run("sh", "-euc", _CONNECT)
    for node in (OWN, PEER):
        start(vm, api, node)
    await_tunnel(vm)


def start(vm: Machine, api: Api, node: Node) -> None:
    daemon_set = api.get("apps/v1", "DaemonSet", "kube-flannel-ds", flannel.NAMESPACE)
    assert daemon_set is not None
    [container] = daemon_set["spec"]["template"]["spec"]["containers"]
    variables = {each["name"]: each.get("value") for each in container["env"]}
    variables |= {"NODE_NAME": node.name, "NODE_IP": node.addresses[0], "NODE_IPS": ",".join(node.addresses)}
    capabilities = (f"CAP_{name}" for name in container["securityContext"]["capabilities"]["add"])
    properties = ("PrivatePIDs=yes", "KillMode=mixed", f"CapabilityBoundingSet={' '.join(capabilities)}")
    vm.run(
        "systemd-run",
        f"--unit={node.unit}",
        "--collect",
        "--expand-environment=no",
        *(f"--property={each}" for each in (*properties, *node.properties)),
        *(f"--setenv={name}={value}" for name, value in variables.items()),
        *container["command"],
        *(each.replace("$(NODE_IP)", node.addresses[0]) for each in container["args"]),
        f"--kubeconfig-file={_KUBECONFIG}",
    )


def reaches_peer(vm: Machine) -> bool:
    """Return whether the peer responds through the tunnels of both IP families."""
    pings = (vm.run("ping", "-c1", "-W5", address, check=False) for address in PEER.tunnel_addresses)
    return all(done.code == 0 for done in pings)


def await_tunnel(vm: Machine) -> None:
    eventually("the tunnel", 300, lambda: reaches_peer(vm))


def public_key(api: Api, node: Node) -> str:
    annotations = (api.get("v1", "Node", node.name) or {})["metadata"]["annotations"]
    return str(json.loads(annotations["flannel.alpha.coreos.com/backend-data"])["PublicKey"])
