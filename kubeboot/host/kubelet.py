"""Reads a kubelet's version without an API server."""

from __future__ import annotations

from kubeboot.host.command import Query
from kubeboot.host.commands import sh

_SCRIPT = '"${1:-/proc/$(systemctl show -p MainPID --value kubelet)/exe}" --version 2>/dev/null || :'


def version(path: str) -> Query[str]:
    """Query this executable, or else the running kubelet. It prints `Kubernetes v1.37.3`."""
    argv = sh("kubelet-version", _SCRIPT, path)
    return Query(argv, lambda out: out.decode(errors="replace").partition("Kubernetes ")[2].strip())
