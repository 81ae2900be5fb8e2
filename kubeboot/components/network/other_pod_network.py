"""A user-managed pod network: the namespaces of its pods, and what it leaves on a machine."""

from __future__ import annotations

import re

from kubeboot.base.quoting import arg
from kubeboot.components.network.interface import PodNetwork
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import ApiAccessDenied, ApiView, NoApiServer, Object
from kubeboot.kube.objects.names import shortened
from kubeboot.steps import waits

INSTALL = "install your pod network now; Nodes then become Ready and CoreDNS starts"
LINKS = re.compile(
    r"cilium_.+|cali[0-9a-f]{11}|vxlan(-v6)?\.calico|wireguard\.cali|weave|vethwe-.+"
    r"|kube-bridge|kube-dummy-if|antrea-.+|ovn-k8s-mp0|cbr0|lxc_health"
)
CHAINS = ("cali-", "CILIUM_", "WEAVE-", "ANTREA-")
STATE_DIRS = ("/var/lib/calico", "/var/lib/weave")
_CNI_DIRS = ("/etc/cni/", "/opt/cni/")


class OwnNetwork(PodNetwork):
    """A pod network that the user installs. kubeboot knows nothing about it, and has no steps for it."""

    def describe(self) -> str:
        return "another pod network"


def is_missing(api: ApiView, spec: ClusterSpec, node: str) -> bool:
    """Return whether a Node is waiting for a pod network that kubeboot does not install in this cluster."""
    if spec.networking.traits.is_managed:
        return False
    try:
        found = api.get("v1", "Node", node)
    except (NoApiServer, ApiAccessDenied):
        return False
    return found is not None and waits.lacks_network(found)


def list_namespaces(api: ApiView) -> frozenset[str]:
    """Return the namespaces with a DaemonSet that installs CNI plugins or their configuration on Nodes."""
    daemon_sets = api.list("apps/v1", "DaemonSet")
    return frozenset(str(each["metadata"]["namespace"]) for each in daemon_sets if _installs_plugins(each))


def _installs_plugins(daemon_set: Object) -> bool:
    volumes = daemon_set["spec"]["template"].get("spec", {}).get("volumes") or ()
    paths = (str((volume.get("hostPath") or {}).get("path", "")) for volume in volumes)
    return any(f"{path}/".startswith(_CNI_DIRS) for path in paths)


def describe_leftovers(host: HostView) -> str | None:
    """Describe what a reset leaves of that pod network and how to remove it, or return None."""
    links = [link.name for link in host.links() if LINKS.fullmatch(link.name)]
    chains = {chain.name for chain in host.nft_chains()}
    chains |= {name for table in host.iptables() for name in table.chains}
    rules = sorted(name for name in chains if name.startswith(CHAINS))
    directories = [path for path in STATE_DIRS if host.stat(path) is not None]
    found = (
        *((f"the interfaces {shortened(links)}",) if links else ()),
        *((f"the packet rules in {shortened(rules)}",) if rules else ()),
        *directories,
    )
    fixes = (
        *(("a reboot removes interfaces and packet rules",) if links or rules else ()),
        *((f"rm -r {arg(*directories)}",) if directories else ()),
    )
    return f"your pod network has left behind {', '.join(found)}: {'; '.join(fixes)}" if found else None
