"""A site in a real repository, whose pull requests and merges run the steps of docs/git.md."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import yaml

from tests.e2e.support.harness import LAB, TOP, Done, Lab, Machine

_BLOCKS = re.findall(r"(?ms)^```yaml\n(.*?)^```", (TOP / "docs/git.md").read_text())
CLUSTER, MANIFEST, *_WORKFLOWS = map(yaml.safe_load, _BLOCKS)
_JOBS = {name: job for workflow in _WORKFLOWS for name, job in workflow["jobs"].items()}
_AUTHOR = ("-c", "user.name=test", "-c", "user.email=test@example.org")

Edit = Callable[[dict[str, Any], Path], object]
"""Changes the Cluster file's data, and the other files in its directory."""


def host_entry(machine: Machine) -> dict[str, Any]:
    return {"name": machine.name, "address": machine.address, "role": machine.role.replace("_", "-")}


class Site:
    """The repository of a lab. Each job has a new checkout and a new home directory, and no terminal."""

    def __init__(self, lab: Lab, place: Path) -> None:
        self._lab, self._place, self._repository = lab, place, place / "repository"
        self._inventory = json.loads(subprocess.check_output((LAB, "inventory", "--name", lab.name)))
        self._login = next(iter(self._inventory["_meta"]["hostvars"].values()))
        self._key = {"SSH_KEY": Path(self._login["ansible_ssh_private_key_file"]).read_text()}
        self.secrets = dict(self._key)
        """The variables of the jobs on main. A pull request's plan gets only the SSH key."""
        (place / "bin").mkdir()
        (place / "bin/kubeboot").write_text(
            f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m kubeboot "$@"\n'
        )
        (place / "bin/kubeboot").chmod(0o755)
        (self._repository / "site").mkdir(parents=True)
        self.git("init", "--initial-branch=main")
        self.git("commit", "--allow-empty", "--message=Begin")

    def git(self, *argv: str) -> None:
        subprocess.run(("git", *_AUTHOR, *argv), cwd=self._repository, check=True, capture_output=True)

    def first_files(self, cluster: dict[str, Any], site: Path) -> None:
        """Write the page's Cluster file for the lab's machines and bundle, without OIDC and addons."""
        cluster |= {name: CLUSTER[name] for name in ("apiVersion", "kind", "complete", "addonTemplates")}
        cluster["ssh"] = CLUSTER["ssh"] | {"user": self._login["ansible_user"]}
        cluster["artifacts"] = self._inventory["all"]["vars"]["kubeboot_cluster"]["artifacts"]
        cluster["hosts"] = list(map(host_entry, self._lab.machines))
        keys = (
            (m.address, m.run("cat", "/etc/ssh/ssh_host_ed25519_key.pub").out) for m in self._lab.machines
        )
        (site / "known_hosts").write_text("".join(f"{address} {key}" for address, key in keys))

    def commit(self, branch: str, *edits: Edit) -> None:
        """Commit edits on a new branch of main."""
        self.git("switch", "--create", branch, "main")
        path = self._repository / "site/cluster.yaml"
        path.parent.mkdir(exist_ok=True)
        cluster = yaml.safe_load(path.read_text()) if path.exists() else {}
        for edit in edits:
            edit(cluster, path.parent)
        path.write_text(yaml.safe_dump(cluster, sort_keys=False))
        self.git("add", "--all")
        self.git("commit", f"--message={branch}")

    def revert(self, branch: str) -> None:
        """Revert the last merge on a new branch."""
        self.git("switch", "--create", branch, "main")
        self.git("revert", "--no-edit", "--mainline=1", "main")

    def review(self, branch: str) -> str:
        """Run the jobs of a pull request, keep its plan, and return its comment."""
        self._run_job("validate", self._check_out(branch))
        checkout = self._check_out(branch)
        self._run_job("plan", checkout)
        (checkout / "reviewed.plan").rename(self._place / f"{branch}.plan")
        return (checkout / "plan.md").read_text()

    def merge(self, branch: str, code: int = 0) -> Done:
        """Merge a reviewed branch, and run the job that follows. After its success, `plan` must be empty."""
        self.git("switch", "main")
        self.git("merge", "--no-ff", "--no-edit", branch)
        done = self.apply(branch, "main", code)
        if not code:
            self.run("kubeboot plan --config site/cluster.yaml")
        return done

    def apply(self, plan: str, revision: str, code: int = 0) -> Done:
        """Run the job `up` with the plan of a branch."""
        checkout = self._check_out(revision)
        (checkout / "reviewed.plan").write_bytes((self._place / f"{plan}.plan").read_bytes())
        done = self._run_job("up", checkout, code)
        status = subprocess.check_output(("git", "status", "--porcelain"), cwd=checkout, text=True)
        assert status == "?? reviewed.plan\n"
        return done

    def run(self, command: str, code: int = 0) -> Done:
        """Run another command on main, with the secrets."""
        step = {"shell": "ssh-agent bash -e {0}", "run": f"printenv SSH_KEY | ssh-add -q -\n{command}"}
        return self._run_step({**step, "env": self.secrets}, self._check_out("main"), code)

    def _check_out(self, branch: str) -> Path:
        checkout = Path(tempfile.mkdtemp(dir=self._place), "checkout")
        self.git("clone", "--branch", branch, ".", str(checkout))
        return checkout

    def _run_job(self, name: str, checkout: Path, code: int = 0) -> Done:
        (step,) = (each for each in _JOBS[name]["steps"] if re.search("(?m)^kubeboot ", each.get("run", "")))
        variables = {"validate": {}, "plan": self._key, "up": self.secrets}[name]
        return self._run_step({**step, "env": variables}, checkout, code)

    def _run_step(self, step: dict[str, Any], checkout: Path, code: int) -> Done:
        home, script, began = checkout.with_name("home"), checkout.with_name("step"), time.monotonic()
        home.mkdir()
        script.write_text(step["run"])
        path = f"{self._place / 'bin'}:{os.environ['PATH']}"
        ran = subprocess.run(
            step.get("shell", "bash -e {0}").format(script).split(),
            cwd=checkout,
            env={"PATH": path, "HOME": str(home), "PYTHONPATH": str(TOP), **step["env"]},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        print(f"{step['run'].splitlines()[-1]}: {time.monotonic() - began:.1f} s")
        assert ran.returncode == code, f"{step['run']}: {ran.returncode}\n{ran.stdout}\n{ran.stderr}"
        return Done(ran.returncode, ran.stdout, ran.stderr)
