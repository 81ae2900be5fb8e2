"""Pods that show how the virtual machine confines and stops its containers."""

from __future__ import annotations

from typing import Any

from tests.e2e.support.harness import Machine
from tests.e2e.support.virtual import (
    container,
    eventually,
    pod,
    start,
)

IDLE = "trap exit TERM WINCH; sleep 86400 & wait"
MAY_MOUNT = {"capabilities": {"add": ["SYS_ADMIN"]}}
PODS = (
    pod("server", container("httpd")),
    pod("privileged", container("shell", IDLE, securityContext={"privileged": True})),
    pod(
        "profiles",
        container("default", IDLE, securityContext=MAY_MOUNT),
        container("none", IDLE, securityContext={**MAY_MOUNT, "appArmorProfile": {"type": "Unconfined"}}),
    ),
)
"""The containers of `profiles` differ only in their AppArmor profile."""
POLICY = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "NetworkPolicy",
    "metadata": {"name": "server"},
    "spec": {
        "podSelector": {"matchLabels": {"is": "server"}},
        "ingress": [{"from": [{"podSelector": {"matchLabels": {"is": "profiles"}}}]}],
    },
}
EVIDENCE = "/srv/evidence"


def witness(name: str) -> dict[str, Any]:
    """Return a pod that logs to the machine's disk how it is stopped. Its signal handlers take five seconds.

    systemd sends SIGTERM. The kubelet sends the image's stop signal, which for httpd is SIGWINCH.
    """
    note = f">>{EVIDENCE}/{name}"
    finish = f"sleep 5; echo finished {note}; exit"
    traps = "; ".join(f"trap 'echo SIG{signal} {note}; {finish}' {signal}" for signal in ("TERM", "WINCH"))
    shell = container(
        "shell",
        f"{traps}; echo started {note}; sleep 86400 & wait",
        lifecycle={"preStop": {"exec": {"command": ["sh", "-c", f"echo preStop {note}"]}}},
        volumeMounts=[{"name": "evidence", "mountPath": EVIDENCE}],
    )
    volume = {"name": "evidence", "hostPath": {"path": EVIDENCE, "type": "DirectoryOrCreate"}}
    return pod(name, shell, volumes=[volume], restartPolicy="Never", terminationGracePeriodSeconds=60)


def noted(vm: Machine, name: str) -> list[str]:
    return vm.run("cat", f"{EVIDENCE}/{name}", check=False).out.split()


def start_witness(vm: Machine, name: str) -> None:
    start(vm, witness(name))
    eventually("its handler", 60, lambda: noted(vm, name) == ["started"])
