"""Add control planes by hand, and wait until the other machines use them."""

from __future__ import annotations

from tests.e2e.support.harness import (
    Lab,
    Machine,
    eventually,
)
from tests.e2e.support.on_machine import servers


def control_plane_join_command(cp: Machine) -> list[str]:
    """Upload the certificates with a new key, and return the command that joins a control plane."""
    key = cp.run("kubeboot", "certs", "upload").out
    argv = ("kubeboot", "token", "create", "--print-join-command", "--certificate-key-file", "-")
    return cp.run(*argv, stdin=key.encode()).out.split()


def await_in_use(lab: Lab, *names: str) -> None:
    """Wait until haproxy uses exactly these control planes, on each of them and on worker-1.

    The deadline allows for one period of the timer that updates haproxy, but not for two.
    """
    expected = {f"{lab[name].address}:6443" for name in names}
    machines = [lab[name] for name in (*names, "worker-1")]
    eventually(f"haproxy to use {names}", 90, lambda: all(servers(each) == expected for each in machines))
    request = ("curl", "-sS", "--cacert", "/etc/kubernetes/pki/ca.crt", "https://127.0.0.1:8443/readyz")
    assert {machine.run(*request).out for machine in machines} == {"ok"}
