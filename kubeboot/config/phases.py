"""The phases that --skip-phases accepts: groups of steps, and kubeadm's names for them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from kubeboot.config.problems import Problem, did_you_mean

GROUPS: Mapping[str, str] = {
    "preflight": "the checks before anything is changed",
    "kernel": "kernel modules and sysctls",
    "pool": "the packages, modules, sysctls, files and services of the machine's pools",
    "runtime": "containerd, runc and the CNI plugins",
    "crictl": "crictl and its configuration",
    "images": "container images",
    "pki": "keys and certificates",
    "kubeconfig": "kubeconfig files",
    "renewal": "the timer that renews certificates",
    "approver": "the service that approves kubelets' certificates",
    "kubelet": "the kubelet and kubectl",
    "load-balancer": "haproxy",
    "virtual-ip": "keepalived",
    "etcd": "etcd",
    "defrag": "etcd's automatic defragmentation",
    "snapshots": "scheduled etcd snapshots",
    "control-plane": "API server, controller-manager and scheduler",
    "cluster": "ConfigMaps and RBAC",
    "token": "the bootstrap token",
    "node": "the Node's labels, taints and readiness",
    "proxy": "kube-proxy",
    "network": "flannel",
    "dns": "CoreDNS",
    "network-policies": "kube-network-policies",
    "packet-rules": "the service that restores packet rules which a firewall has removed",
    "ports": "the service that restricts internal ports to the cluster's Nodes",
    "addons": "the addons that the configuration enables",
    "hook": "the user's own playbooks",
}

_CERTIFICATES = (
    "ca", "apiserver", "apiserver-kubelet-client", "front-proxy-ca", "front-proxy-client", "etcd-ca",
    "etcd-server", "etcd-peer", "etcd-healthcheck-client", "apiserver-etcd-client", "sa",
)  # fmt: skip
_PODS = {
    "apiserver": "control-plane/kube-apiserver",
    "controller-manager": "control-plane/kube-controller-manager",
    "scheduler": "control-plane/kube-scheduler",
}
_KUBEADM: Mapping[str, tuple[str, ...]] = {
    "addon": ("dns", "proxy"),
    "addon/coredns": ("dns",),
    "addon/kube-proxy": ("proxy",),
    "bootstrap-token": ("token",),
    "certs": ("pki",),
    **{f"certs/{name}": (f"pki/{name}",) for name in _CERTIFICATES},
    **{f"control-plane/{name}": (step,) for name, step in _PODS.items()},
    "control-plane-join": ("etcd", "node/mark"),
    "control-plane-join/etcd": ("etcd",),
    "control-plane-join/mark-control-plane": ("node/mark",),
    "control-plane-join/update-status": (),
    "control-plane-prepare": ("pki", "kubeconfig", *_PODS.values()),
    "control-plane-prepare/certs": ("pki",),
    "control-plane-prepare/control-plane": tuple(_PODS.values()),
    "control-plane-prepare/download-certs": (),
    "control-plane-prepare/kubeconfig": ("kubeconfig",),
    "etcd-join": ("etcd",),
    "etcd/local": ("etcd",),
    "kubeconfig/super-admin": ("kubeconfig/super-admin",),
    "kubelet-finalize": (),
    "kubelet-finalize/enable-client-cert-rotation": (),
    "kubelet-finalize/experimental-cert-rotation": (),
    "kubelet-start": ("kubelet",),
    "kubelet-wait-bootstrap": (),
    "mark-control-plane": ("node/mark",),
    "show-join-command": (),
    "upload-certs": (),
    "upload-config": ("cluster/kubeadm-config", "cluster/kubelet-config"),
    "upload-config/kubeadm": ("cluster/kubeadm-config",),
    "upload-config/kubelet": ("cluster/kubelet-config",),
    "wait-control-plane": ("control-plane/rights", "control-plane/ready"),
}

KUBEADM_STEPS = frozenset(name for names in _KUBEADM.values() for name in names)
"""Steps that kubeadm's names stand for. Not every machine has all of them."""


def resolve(names: Iterable[str], addons: Iterable[str] = ()) -> tuple[frozenset[str], list[Problem]]:
    """Translate phase names to kubeboot's own: a group, or one step as `group/step`.

    `addons`: the groups of `components.addons`, which this package cannot import.
    """
    groups = tuple(dict.fromkeys((*GROUPS, *addons)))
    resolved: set[str] = set()
    problems = []
    for name in (text.removesuffix("/all") for text in names):
        if name in _KUBEADM:
            resolved.update(_KUBEADM[name])
        elif name.split("/")[0] in groups:
            resolved.add(name)
        else:
            fix = did_you_mean(name, [*groups, *_KUBEADM]) or f"known: {', '.join(groups)}"
            problems.append(Problem((), f"phase `{name}` does not exist", fix))
    return frozenset(resolved), problems
