"""kube-proxy, by default in nftables mode: kubeadm's objects, without its privileges."""

from __future__ import annotations

from collections.abc import Mapping

from kubeboot import render
from kubeboot.components.network import flannel
from kubeboot.config import derived, endpoint
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step
from kubeboot.steps import objects

ROOT_CA = "proxy/root-ca"
"""The wait for what every pod in kube-system mounts."""


def mode(spec: ClusterSpec) -> str:
    """How it changes packets."""
    return str(spec.kube_proxy.get("mode") or "nftables")


def values(spec: ClusterSpec) -> Mapping[str, object]:
    """Its template's values; where its machine has haproxy, it reaches the API through that."""
    networking = spec.networking
    config = {
        "server": endpoint.worker_api_url(spec),
        "kubeconfig": flannel.node_kubeconfig(spec) or "/var/lib/kube-proxy/kubeconfig.conf",
        "pod_subnet": networking.pod_subnet,
        "ipv6": ":" in networking.service_ranges[0],
    }
    files = (
        ("config.conf", _config(spec, render.template("kube-proxy/config.conf.j2", **config))),
        ("kubeconfig.conf", render.template("kube-proxy/kubeconfig.conf.j2", **config)),
    )
    return {
        "files": files,
        "inputs": objects.config_map_digest(files),
        "node_kubeconfig": flannel.node_kubeconfig(spec),
        "uses_iptables": mode(spec) == "iptables",
    }


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Wait for the CA that its pods mount, and those of other addons in its namespace."""
    return (flannel.wait_for_root_ca("kube-system", ROOT_CA),)


def _config(spec: ClusterSpec, text: str) -> str:
    defaults = render.load(text)
    merged = derived.kube_proxy_config(spec, defaults)
    return text if merged == defaults else render.dump(merged)
