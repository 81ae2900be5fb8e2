"""kube-proxy, by default in nftables mode: kubeadm's objects, without its privileges."""

from __future__ import annotations

from collections.abc import Mapping

from kubeboot.base import templating, yaml_text
from kubeboot.components.network import flannel
from kubeboot.config import derived, endpoint
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step
from kubeboot.steps import objects

ROOT_CA = "proxy/root-ca"
"""The step that waits for the root CA ConfigMap, which every pod in kube-system mounts."""


def mode(spec: ClusterSpec) -> str:
    """Return kube-proxy's proxy mode."""
    return str(spec.kube_proxy.get("mode") or "nftables")


def masquerade_mark(spec: ClusterSpec) -> int:
    """Return the mark of the packets that kube-proxy masquerades."""
    section = spec.kube_proxy.get("nftables" if mode(spec) == "nftables" else "iptables")
    bit = section.get("masqueradeBit") if isinstance(section, dict) else None
    return 1 << (bit if isinstance(bit, int) else 14)


def values(spec: ClusterSpec) -> Mapping[str, object]:
    """Return the template's values. On machines with haproxy, kube-proxy reaches the API through haproxy."""
    networking = spec.networking
    config = {
        "server": endpoint.worker_api_url(spec),
        "kubeconfig": flannel.node_kubeconfig(spec) or "/var/lib/kube-proxy/kubeconfig.conf",
        "pod_subnet": networking.pod_subnet,
        "ipv6": ":" in networking.service_ranges[0],
    }
    files = (
        ("config.conf", _config(spec, templating.template("kube-proxy/config.conf.j2", **config))),
        ("kubeconfig.conf", templating.template("kube-proxy/kubeconfig.conf.j2", **config)),
    )
    return {
        "files": files,
        "inputs": objects.config_map_digest(files),
        "node_kubeconfig": flannel.node_kubeconfig(spec),
        "shares_request": spec.tune_resources,
        "uses_iptables": mode(spec) == "iptables",
    }


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the wait for the root CA ConfigMap, which the pods of all addons in kube-system mount."""
    return (flannel.wait_for_root_ca("kube-system", ROOT_CA),)


def _config(spec: ClusterSpec, text: str) -> str:
    defaults = yaml_text.load(text)
    merged = derived.kube_proxy_config(spec, defaults)
    return text if merged == defaults else yaml_text.dump(merged)
