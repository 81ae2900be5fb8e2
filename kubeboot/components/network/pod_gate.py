"""Lets a new worker prepare its pods while flannel starts, although none can run before the tunnel exists.

flannel is idle for its first second. A transient service uses that time to write flannel's files, so that the
Node becomes Ready, and pods are scheduled and get their volumes. The service holds the lock of the CNI plugin
host-local, without which no sandbox gets an address, until the tunnel and the packet rules exist.

The subnet file is a link whose target flannel's container cannot see, so flannel starts as it always does.
The service outlives an interrupted run, and withdraws the files if flannel fails or the kubelet stops.
"""

from __future__ import annotations

import contextlib
import dataclasses
from typing import ClassVar

from kubeboot import render
from kubeboot.components.network import cni_config, flannel, pod_addresses
from kubeboot.engine.step import View
from kubeboot.host.api import CommandFailed, HostTarget
from kubeboot.kube.clients.api import Object
from kubeboot.steps import restarts, waits

NAME = "kubeboot-pod-gate"
SCRIPT = "flannel/pod-gate.sh"
LOCK = f"{pod_addresses.DIRECTORY}/lock"
"""Internal to host-local. Check it whenever the pin of the CNI plugins changes."""
PATIENCE = 15
TABLE_PATIENCE = 5
"""Seconds to wait for flannel, and then for the packet rules. They are not scaled: a waiting sandbox can
block containerd's status, and after 30 s without it the kubelet considers the runtime down."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class OpenBehindGate(flannel.OpenPodNetwork):
    """Starts the service. If it cannot start, the Node becomes Ready when flannel writes its files."""

    tables: tuple[str, ...] = ()
    """The nftables tables for which pods wait."""
    converges: ClassVar[bool] = False

    def publish(self, host: HostTarget, subnet: str) -> None:
        variables = {
            "FLANNEL": flannel.PROGRAM,
            "STATE": f"/run/{NAME}",
            "LOCK": LOCK,
            "SUBNET": subnet,
            "SUBNET_FILE": cni_config.SUBNET_FILE,
            "CONFIG": cni_config.content(host).decode(),
            "CONFIG_FILE": cni_config.PATH,
            "SAVED_CONFIG": cni_config.SAVED,
            "TABLES": " ".join(self.tables),
            "PATIENCE": str(PATIENCE),
            "TABLE_PATIENCE": str(TABLE_PATIENCE),
        }
        with contextlib.suppress(CommandFailed):
            host.start_transient(NAME, render.read(SCRIPT), variables, restarts.KUBELET_UNIT)


@dataclasses.dataclass(frozen=True)
class NodeReadyWithTunnel(waits.NodeReady):
    """The Node is Ready, and not only because of the gate's files."""

    def check_node(self, node: Object, view: View) -> str | None:
        stat = view.host.stat(cni_config.SUBNET_FILE)
        if stat and stat.kind == "link" and waits.is_ready(node):
            return "flannel has not created its tunnel yet"
        return super().check_node(node, view)  # This comes last, because it runs systemctl.
