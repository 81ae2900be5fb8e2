"""Cilium's agent. Its state files are read, because a worker's credentials may not read Cilium's objects."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping

from kubeboot.base import malformed
from kubeboot.components.network.agent import Agent
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import ApiView

NODES_FILE = "/var/run/cilium/state/nodes.json"
"""The agent rewrites it at most once a minute."""
SETTINGS_FILE = "/var/run/cilium/state/agent-runtime-config.json"
_RESPONDER = "cilium-health-r"
"""cilium-health-responder, as the kernel shortens it."""
_HEALTH_SWITCHES = ("EnableHealthChecking", "EnableEndpointHealthChecking")


class CiliumAgent(Agent):
    """The agent as the chart installs it."""

    title = "Cilium's agent"
    namespace = "kube-system"
    daemon_set = "cilium"
    labels = "k8s-app=cilium"
    container = "cilium-agent"
    operator = "cilium-operator"
    settings = "cilium-config"
    interfaces = ("cilium_.*", "lxc.*")
    start_seconds = 180.0

    def probe_process(self, host: HostView) -> str:
        settings = _read(host, SETTINGS_FILE)
        is_off = isinstance(settings, dict) and any(settings.get(key) is False for key in _HEALTH_SWITCHES)
        return "" if is_off else _RESPONDER

    def routers(self, host: HostView) -> Mapping[str, tuple[str, ...]]:
        nodes = _read(host, NODES_FILE)
        try:
            return {
                str(node["Name"]): tuple(
                    str(ipaddress.ip_address(each["IP"]))
                    for each in node.get("IPAddresses") or ()
                    if each["Type"] == "CiliumInternalIP"
                )
                for node in (nodes if isinstance(nodes, list) else ())
            }
        except malformed.SYMPTOMS:  # The format is not a stable interface.
            return {}

    def may_have_policies(self, api: ApiView, namespace: str) -> bool:
        settings = (api.get("v1", "ConfigMap", self.settings, self.namespace) or {}).get("data") or {}
        return bool(
            settings.get("enable-policy") == "always"
            or api.list("cilium.io/v2", "CiliumNetworkPolicy", namespace)
            or api.list("cilium.io/v2", "CiliumClusterwideNetworkPolicy")
        )


def _read(host: HostView, path: str) -> object:
    try:
        return malformed.load_json(host.read(path) or b"null")
    except ValueError:
        return None
