"""The packages that are never updated, even if nobody has put them on hold."""

from __future__ import annotations

from fnmatch import fnmatchcase

_USER_MANAGED = (
    "containerd", "containerd.io", "containerd-ctr", "containerd-stable", "cri-dockerd", "cri-o", "cri-o1.*",
    "cri-o-runc", "docker", "docker-ce", "docker-ce-cli", "docker-ce-rootless-extras", "docker.io",
    "docker-stable", "etcd", "etcd-server", "moby-containerd", "moby-engine", "moby-runc", "runc",
)  # fmt: skip
"""Container runtimes and etcd. Their repositories also offer major versions, which need a migration."""
PATTERNS = (*_USER_MANAGED, "kubelet", "kubeadm", "kubectl", "kubernetes-cni", "kubernetes1.*", "cri-tools")
"""Fedora and openSUSE have the minor version in some names."""


def is_protected(name: str) -> bool:
    """Return whether `os upgrade` must leave a package as it is."""
    return any(fnmatchcase(name, pattern) for pattern in PATTERNS)


def is_user_managed(name: str) -> bool:
    """Return whether a package is protected, and updating it is left to the user."""
    return any(fnmatchcase(name, pattern) for pattern in _USER_MANAGED)
