"""The socket of an external container runtime, which the user installs and configures."""

from __future__ import annotations

import posixpath
import re

from kubeboot.config import containerd

SCHEME = "unix://"
DOCKER_ENDPOINT = f"{SCHEME}/run/cri-dockerd.sock"
CRIO_ENDPOINT = f"{SCHEME}/run/crio/crio.sock"
RECORD = "/var/lib/kubeboot/cri-socket"
"""Records the endpoint of the external runtime. A reset removes it last, together with the journal."""
UNITS = (containerd.UNIT, "cri-docker.service", "crio.service", "docker.service")
"""The units of the common runtimes. The kubelet starts after any of them that exist on the machine."""
_PATH = re.compile(r"(/+[\w.@+-]+)+", re.ASCII)
_MAX_PATH = 107
"""The limit of sun_path in unix(7)."""


def socket_path(endpoint: str) -> str:
    """Return the path in an endpoint. As in kubeadm, the scheme is optional."""
    return endpoint.removeprefix(SCHEME)


def is_endpoint(text: str) -> bool:
    """Return whether the text specifies a Unix socket by its absolute path."""
    return len(socket_path(text)) <= _MAX_PATH and _PATH.fullmatch(socket_path(text)) is not None


def external_endpoint(text: str | None) -> str:
    """Return the canonical form of an endpoint, or "" for the containerd that kubeboot installs."""
    if not text:
        return ""
    path = posixpath.normpath(f"/{socket_path(text).lstrip('/')}")
    path = re.sub(r"^/var/run/", "/run/", path)
    return "" if path == containerd.SOCKET else f"{SCHEME}{path}"
