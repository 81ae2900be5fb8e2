"""The README's command, typed at a terminal on a workstation that knows only the public addresses."""

from __future__ import annotations

import dataclasses
import os
import subprocess
import sys
from pathlib import Path

from lablib import machine_state

from tests.e2e.support import nat, workstation
from tests.e2e.support.harness import TOP, Lab, Machine


@dataclasses.dataclass(frozen=True)
class Site:
    """Two machines, and the network namespace and directory of their workstation."""

    lab: Lab
    machines: tuple[Machine, Machine]
    namespace: str
    home: Path

    def up(self, *flags: str, answers: str = "", code: int = 0) -> str:
        plane, worker = (f"vagrant@{nat.public(machine)}" for machine in self.machines)
        key = workstation.variables(self.lab)[self.machines[0].name]["ansible_ssh_private_key_file"]
        bundle = machine_state.require(self.lab.name).directory / "share" / machine_state.BUNDLE
        flags += ("--ssh-key", key, "--bundle", str(bundle), "--accept-new-host-keys")
        return self.run(
            "up", "--control-plane", plane, "--worker", worker, *flags, answers=answers, code=code
        )

    def down(self) -> None:
        self.run("down", "--yes", "--config", "cluster.yaml")
        for name in ("cluster.yaml", "kubeconfig"):
            (self.home / name).unlink(missing_ok=True)

    def run(self, *words: str, answers: str = "", code: int = 0) -> str:
        """Run kubeboot, and return its output. A question after the answers gets an empty line."""
        argv = ("ip", "netns", "exec", self.namespace, sys.executable, "-m", "kubeboot", *words)
        env = {**os.environ, "HOME": str(self.home), "PYTHONPATH": str(TOP)}
        keyboard, terminal = os.openpty()
        with os.fdopen(keyboard, "wb", buffering=0) as keys, os.fdopen(terminal) as stdin:
            keys.write(f"{answers}\n".encode())
            ran = subprocess.run(argv, cwd=self.home, env=env, stdin=stdin, capture_output=True, text=True)
        print(f"$ kubeboot {' '.join(words)}\n{ran.stderr}{ran.stdout}")
        assert ran.returncode == code
        return ran.stderr + ran.stdout


def use_public_default_route(machine: Machine) -> None:
    """Move the default route to the public address, which the other machines cannot reach."""
    address = nat.public(machine)
    machine.run("ip", "address", "add", f"{address}/32", "dev", "eth0")
    machine.run("ip", "route", "replace", "default", "via", "10.0.2.2", "dev", "eth0", "src", address)
