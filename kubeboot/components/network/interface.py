"""What the rest of kubeboot may ask about a cluster's pod network, apart from config/network_traits.py."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import ClassVar

from kubeboot.components.network.agent import Agent
from kubeboot.components.network.flannel_backends import Backend
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step, StepRef


@dataclasses.dataclass(frozen=True)
class PodNetwork:
    """A cluster's pod network. An empty answer means that it has no such thing, or that it is unknown."""

    spec: ClusterSpec = dataclasses.field(repr=False)

    config_file: ClassVar[str | None] = None
    """The path of its CNI configuration."""
    directories: ClassVar[tuple[str, ...]] = ()
    """The data directories that only this network needs."""
    vxlan_port: ClassVar[int | None] = None
    """The UDP port on which it may accept packets without authentication."""
    before_ready: ClassVar[frozenset[StepRef]] = frozenset()
    """The steps of the first control plane without which its Node cannot become Ready."""
    agent: ClassVar[Agent | None] = None

    def describe(self) -> str:
        """Return its name for reports."""
        raise NotImplementedError

    def backend(self) -> Backend | None:
        """Return the tunnel whose devices, routes and MTU kubeboot checks, and which it can switch."""
        return None

    def udp_ports(self, *, both_backends: bool = False) -> tuple[int, ...]:
        """Return the UDP ports between Nodes. `both_backends` adds those that a switch needs."""
        return ()

    def links(self, *, both_backends: bool = False) -> tuple[str, ...]:
        """Return the interfaces of pod traffic: on any other, a pod's source address is forged."""
        return ()

    def nft_tables(self) -> Mapping[str, str]:
        """Return its programs that must be restarted if their nftables table is lost, with that table."""
        return {}

    def probe_plugin(self) -> tuple[str, str] | None:
        """Return the path and configuration of a CNI plugin that attaches a probe which is not a Pod."""
        return None

    def machine_steps(self, node: NodeSettings) -> tuple[Step, ...]:
        """Return the steps that prepare any machine, before its kubelet starts."""
        return ()

    def file_steps(self, node: NodeSettings) -> tuple[Step, ...]:
        """Return those of `node_steps` that precede the Node's registration, which may remove their files."""
        return ()

    def node_steps(self, node: NodeSettings) -> tuple[Step, ...]:
        """Return the steps that keep it working on a Node."""
        return ()
