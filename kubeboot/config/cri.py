"""The socket of an external container runtime: one that the machine's owner installs and configures."""

from __future__ import annotations

import posixpath
import re

from kubeboot.config import containerd

SCHEME = "unix://"
DOCKER_ENDPOINT = f"{SCHEME}/run/cri-dockerd.sock"
CRIO_ENDPOINT = f"{SCHEME}/run/crio/crio.sock"
RECORD = "/var/lib/kubeboot/cri-socket"
"""The endpoint of the machine's external runtime. A reset removes it last, together with the journal."""
UNITS = (containerd.UNIT, "cri-docker.service", "crio.service", "docker.service")
"""The units of the common runtimes. The kubelet starts after those that the machine has."""
_PATH = re.compile(r"(/+[\w.@+-]+)+", re.ASCII)
_MAX_PATH = 107
"""The limit of sun_path in unix(7)."""


def socket_path(endpoint: str) -> str:
    """The path in an endpoint. As in kubeadm, the scheme is optional."""
    return endpoint.removeprefix(SCHEME)


def is_endpoint(text: str) -> bool:
    """Whether the text names a Unix socket by its absolute path."""
    return len(socket_path(text)) <= _MAX_PATH and _PATH.fullmatch(socket_path(text)) is not None


def external_endpoint(text: str | None) -> str:
    """The canonical form of an endpoint; empty for the containerd that kubeboot installs."""
    if not text:
        return ""
    path = posixpath.normpath(f"/{socket_path(text).lstrip('/')}")
    path = re.sub(r"^/var/run/", "/run/", path)
    return "" if path == containerd.SOCKET else f"{SCHEME}{path}"
