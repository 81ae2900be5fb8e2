"""keepalived, on the machines whose haproxy listens on all addresses: one of them has the virtual IP."""

from __future__ import annotations

import ipaddress
import re

from kubeboot.artifacts.api import Catalog
from kubeboot.base import templating
from kubeboot.base.paths import KUBERNETES_DIR, MANIFEST_DIR
from kubeboot.components.control_plane.static_pod import EnsureStaticPod, PodReader, StaticPod, Volume
from kubeboot.components.load_balancer import haproxy
from kubeboot.config import endpoint
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step
from kubeboot.host.api import HostView
from kubeboot.pki import addresses
from kubeboot.pki.addresses import loopback
from kubeboot.steps import files, waits

DIRECTORY = f"{KUBERNETES_DIR}/keepalived"
CONFIG = f"{DIRECTORY}/keepalived.conf"
MANIFEST = "virtual-ip/manifest"
INSTANCE = "kubeboot"
CAPABILITIES = ("NET_ADMIN", "NET_BROADCAST", "NET_RAW", "SETGID", "SETUID")
"""Needed to add and announce the address, to run VRRP, and to run the health check as root.

Without the last two, the check cannot run, and keepalived treats that as the check's result.
"""
_VIRTUAL_IP = re.compile(r"virtual_ipaddress \{\s+(\S+) dev (\S+)")


def steps(spec: ClusterSpec, node: NodeSettings, catalog: Catalog) -> tuple[Step, ...]:
    """Return the steps for the configuration, the static pod, and the wait for the virtual IP."""
    if not endpoint.runs_keepalived(spec, node.role):
        return ()
    return (
        files.EnsureFile(
            id="virtual-ip/config",
            title="Write keepalived's configuration",
            on=node.name,
            requires=frozenset({"trees/"}),
            path=CONFIG,
            data=config(spec, node).encode(),
            reader=PodReader(f"{MANIFEST_DIR}/keepalived.yaml"),
        ),
        EnsureStaticPod(
            id=MANIFEST,
            title="Write the keepalived static pod manifest",
            on=node.name,
            requires=frozenset({"virtual-ip/config", haproxy.MANIFEST}),
            triggered_by=frozenset({"virtual-ip/config"}),
            pod=pod(spec, node, catalog.image("keepalived").name),
        ),
        waits.Await(
            id="virtual-ip/serves",
            title="Wait for an API server at the virtual IP",
            on=node.name,
            requires=frozenset({MANIFEST, "kubelet/service"}),
            condition=haproxy.ApiServerAnswers(
                node.name, endpoint.virtual_ip(spec), spec.load_balancer.port, ("keepalived", "haproxy")
            ),
            cost=5.0,
        ),
    )


def config(spec: ClusterSpec, node: NodeSettings) -> str:
    """Return keepalived.conf with all peers or none, because an omitted peer would also take the address."""
    virtual_ip = spec.load_balancer.virtual_ip
    health = addresses.join(loopback(node.address), haproxy.health_port(spec))
    return templating.template(
        "keepalived/keepalived.conf.j2",
        node=node.name,
        own=node.address,
        interface=node.interface,
        instance=INSTANCE,
        router_id=endpoint.router_id(spec),
        virtual=_virtual_address(spec),
        peers=[peer for peer in virtual_ip.peers if peer != node.address] if virtual_ip else [],
        health=health,
    )


def _virtual_address(spec: ClusterSpec) -> str:
    """Return the virtual IP with a /32 or /128 prefix."""
    return str(ipaddress.ip_interface(endpoint.virtual_ip(spec)))


def pod(spec: ClusterSpec, node: NodeSettings, image: str) -> StaticPod:
    """Return the keepalived pod. Its command first removes the address that a killed keepalived leaves."""
    clean = f"ip address delete {_virtual_address(spec)} dev {node.interface} 2>/dev/null"
    run = f"exec keepalived --dont-fork --log-console --vrrp --use-file={CONFIG}"
    return StaticPod(
        name="keepalived",
        image=image,
        command=("sh", "-c", f"{clean}; {run}"),
        port=0,
        probes=(),
        volumes=(Volume("config", DIRECTORY, DIRECTORY, kind="Directory"),),
        requests=(("cpu", "10m"), ("memory", "16Mi")),
        inputs=(CONFIG,),
        capabilities=CAPABILITIES,
        tier="control-plane" if node.role == "control_plane" else "node",
        grace=5,
    )


def find_virtual_address(view: HostView) -> tuple[str, str] | None:
    """Return the virtual IP (with its /32 or /128) and its interface, if this machine currently holds it."""
    configured = _VIRTUAL_IP.search((view.read(CONFIG) or b"").decode(errors="replace"))
    if configured is None:
        return None
    address, interface = configured.groups()
    is_held = any(link.name == interface and address in link.addresses for link in view.links())
    return (address, interface) if is_held else None


def find_processes(view: HostView) -> tuple[int, ...]:
    """Return the PIDs of the keepalived processes that use kubeboot's configuration."""
    return tuple(
        process.pid
        for process in view.processes()
        if process.name == "keepalived" and any(CONFIG in word for word in process.cmdline)
    )
