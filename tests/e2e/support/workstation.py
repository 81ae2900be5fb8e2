"""Run kubeboot on the test host, which is the lab's workstation."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from lablib import cache, machine_state

from tests.e2e.support.harness import LAB, TOP, Done, Lab

INVENTORY = TOP / "inventories" / "lab"
_GROUPS = ("addon", "backup", "certs", "os", "upgrade")
ANYBODY = """\
Host *
  IdentityFile {key}
  StrictHostKeyChecking no
  UserKnownHostsFile /dev/null
"""


def kubeboot(
    lab: Lab,
    *argv: str,
    inventory: Path | None = INVENTORY,
    code: int = 0,
    home: Path | None = None,
    **more: str,
) -> Done:
    """Run kubeboot on the test host as a workstation user would, and print how long it took.

    `home`: the user's home directory. `more`: environment variables.
    """
    environment = {**os.environ, "KUBEBOOT_LAB": lab.name, "PYTHONPATH": str(TOP), **more}
    environment |= {"HOME": str(home)} if home else {}
    began = time.monotonic()
    listed = ("-i", str(inventory)) if inventory else ()
    words = 2 if argv[0] in _GROUPS else 1
    command = (sys.executable, "-m", "kubeboot", *argv[:words], *listed, *argv[words:])
    ran = subprocess.run(command, env=environment, capture_output=True, text=True)
    print(f"kubeboot {' '.join(argv)}: {time.monotonic() - began:.1f} s")
    assert ran.returncode == code, f"{argv}: {ran.returncode}\n{ran.stdout}\n{ran.stderr}"
    return Done(ran.returncode, ran.stdout, ran.stderr)


def without(lab: Lab, folder: Path, *names: str) -> Path:
    """Return the lab's inventory without these machines."""
    argv = (str(LAB), "inventory", "--name", lab.name)
    found = json.loads(subprocess.run(argv, check=True, capture_output=True, text=True).stdout)
    for group in (group for name, group in found.items() if name != "_meta"):
        group["hosts"] = [host for host in group.get("hosts", ()) if host not in names]
    script = folder / "smaller"
    script.write_text(f"#!/bin/sh\ncat <<'E'\n{json.dumps(found)}\nE\n")
    script.chmod(0o755)
    return script


def variables(lab: Lab) -> dict[str, dict[str, str]]:
    argv = (str(LAB), "inventory", "--name", lab.name)
    listed = json.loads(subprocess.run(argv, check=True, capture_output=True, text=True).stdout)
    return dict(listed["_meta"]["hostvars"])


_CAUSES = {"Wait for the API server to exit": "Stop the API server"}
"""Steps that wait for the effect of another step. They are unchanged if that effect came early enough."""


def _has_finished(step: str, lines: list[str]) -> bool:
    """Return whether the last line reports the step, and either the step or its cause changed something."""
    if "✓ " not in lines[-1] or step not in lines[-1]:
        return False
    changes = (line for line in lines if "✓ " in line and "(unchanged)" not in line)
    return any(step in line or _CAUSES.get(step, step) in line for line in changes)


def await_step(run: subprocess.Popen[str], step: str) -> None:
    """Read the verbose output of a command until it has finished `step`."""
    assert run.stderr is not None
    seen = []
    for line in run.stderr:
        seen.append(line)
        if _has_finished(step, seen):
            return
    pytest.fail(f"it ended before `{step}`:\n{''.join(seen[-30:])}")


@contextmanager
def running_until(
    lab: Lab, argv: tuple[str, ...], step: str, home: Path, inventory: Path = INVENTORY
) -> Iterator[subprocess.Popen[str]]:
    """Run a command with a new home directory, and yield the process once `step` has finished."""
    home.mkdir()
    own = {"HOME": str(home), "PYTHONPATH": str(TOP), "KUBEBOOT_LAB": lab.name}
    shared = {"KUBEBOOT_LAB_STATE": str(machine_state.root()), "XDG_CACHE_HOME": str(cache.root().parent)}
    command = (sys.executable, "-m", "kubeboot", *argv, "-v", "-i", str(inventory))
    with subprocess.Popen(
        command, env={**os.environ, **own, **shared}, stderr=subprocess.PIPE, text=True
    ) as run:
        await_step(run, step)
        yield run
