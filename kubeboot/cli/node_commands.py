"""The commands that work only on a machine of the cluster, and what to run on a workstation instead."""

from __future__ import annotations

from kubeboot.base import system

NODE_COMMANDS = frozenset({
    "init", "join", "reset", "preflight", "upgrade node", "certs upload", "certs renew", "certs status",
    "etcd init", "etcd join", "etcd remove", "etcd recover", "etcd export", "etcd status",
    "etcd snapshot save", "etcd snapshot list", "etcd snapshot restore", "etcd set-aside", "node remove",
})  # fmt: skip
_OVER_SSH = {
    **dict.fromkeys(("init", "join", "etcd init", "etcd join"), "up"),
    "preflight": "plan",
    "upgrade node": "upgrade apply",
    "etcd snapshot save": "backup create",
}


def require_supported(name: str) -> None:
    """Raise UsageProblem if the command with this full name cannot run on this operating system."""
    if name in NODE_COMMANDS:
        other = f", or use `kubeboot {_OVER_SSH[name]}`, which works over SSH" if name in _OVER_SSH else ""
        system.require_linux(f"`kubeboot {name}` needs Linux", f"run it on a machine of the cluster{other}")
