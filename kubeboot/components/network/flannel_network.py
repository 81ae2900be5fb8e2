"""flannel as an implementation of the pod network's interface."""

from __future__ import annotations

import json
from collections.abc import Mapping

from kubeboot.base import templating
from kubeboot.components.network import (
    cni_config,
    flannel,
    flannel_backends,
    former_backend,
    pod_addresses,
    pod_mtu,
    wireguard,
)
from kubeboot.components.network.flannel_backends import VXLAN, Backend
from kubeboot.components.network.interface import LinkNames, PodNetwork
from kubeboot.components.network.pod_network import BRIDGE
from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import Step


class Flannel(PodNetwork):
    """kubeboot's flannel, with VXLAN or WireGuard."""

    directories = (cni_config.RUN_DIR,)
    config_file = cni_config.PATH
    before_ready = frozenset({"@cluster:network/daemonset-kube-flannel-ds"})

    def describe(self) -> str:
        return f"flannel with {self.backend().title}"

    def backend(self) -> Backend:
        return flannel_backends.of(self.spec)

    @property
    def vxlan_port(self) -> int:
        return VXLAN.ipv4.port

    def udp_ports(self, *, both_backends: bool = False) -> tuple[int, ...]:
        backends = flannel_backends.BY_ENCRYPTION.values() if both_backends else (self.backend(),)
        return tuple(port for backend in backends for port in backend.ports(self.spec))

    def links(self, *, both_backends: bool = False) -> tuple[str, ...]:
        """VXLAN's are always included, because they carry the traffic until a switch to WireGuard ends."""
        has_wireguard = both_backends or self.backend() is flannel_backends.WIREGUARD
        return (BRIDGE, *(flannel_backends.LINKS if has_wireguard else VXLAN.links))

    def link_names(self) -> LinkNames:
        backend = self.backend()
        kinds = {BRIDGE: "bridge", backend.ipv4.name: backend.name, "veth0a1b2c3d": "veth"}
        return LinkNames("cni0, flannel*, veth*", "cni* flannel* veth*", kinds)

    def nft_tables(self) -> Mapping[str, str]:
        return {} if flannel.uses_iptables(self.spec) else {flannel.PROGRAM: "flannel-ipv4"}

    def probe_plugin(self) -> tuple[str, str]:
        """Leave out the chained plugins, some of which look the pod up in the API."""
        network = json.loads(templating.template("flannel/cni-conf.json"))
        config = {"name": network["name"], "cniVersion": network["cniVersion"], **network["plugins"][0]}
        return "/opt/cni/bin/flannel", json.dumps(config)

    def machine_steps(self, node: NodeSettings) -> tuple[Step, ...]:
        return wireguard.steps(self.spec, node)

    def file_steps(self, node: NodeSettings) -> tuple[Step, ...]:
        return (cni_config.file_step(node), pod_mtu.step(self.spec, node))

    def node_steps(self, node: NodeSettings) -> tuple[Step, ...]:
        return (
            *flannel.address_steps(self.spec, node),
            *former_backend.steps(self.spec, node),
            *self.file_steps(node),
            *cni_config.boot_steps(node),
            pod_addresses.step(node),
        )
