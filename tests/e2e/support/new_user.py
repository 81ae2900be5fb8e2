"""A user on a workstation, who is not root and has neither Ansible nor the checkout."""

from __future__ import annotations

import dataclasses
import os
import shutil
import subprocess
import sys
from pathlib import Path

from lablib import machine_state
from packagelib import release

from tests.e2e.support import bare, workstation
from tests.e2e.support.harness import Done, Lab

AS_NOBODY = ("setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups")


@dataclasses.dataclass
class User:
    home: Path
    namespace: str
    exports: str = ""

    def run(self, line: str, code: int | None = 0) -> Done:
        variables = (f"HOME={self.home}", f"PATH={self.home}/venv/bin:{os.defpath}")
        shell = ("env", "-i", *variables, "sh", "-c", f"{self.exports}\n{line}")
        argv = ("ip", "netns", "exec", self.namespace, *AS_NOBODY, *shell)
        ran = subprocess.run(argv, cwd=self.home, capture_output=True, text=True, stdin=subprocess.DEVNULL)
        print(f"$ {line}\n{ran.stdout[:3000]}{ran.stderr}")
        assert code in (None, ran.returncode), ran.stderr
        return Done(ran.returncode, ran.stdout, ran.stderr)

    def equip(self, lab: Lab, place: Path) -> None:
        """Install kubectl and the wheel, which is built in `place`. Provide the files `bundle` and `key`."""
        home, environment = self.home, {**os.environ, "PYTHONPATH": ""}
        release.copy_source(place / "tree")
        subprocess.run((sys.executable, "-m", "venv", home / "venv"), check=True)
        pip = (home / "venv/bin/pip", "--quiet")
        subprocess.run((*pip, "wheel", "--no-deps", "./tree"), cwd=place, env=environment, check=True)
        subprocess.run((*pip, "install", "--no-compile", *place.glob("*.whl")), env=environment, check=True)
        state = machine_state.require(lab.name)
        shutil.copy(state.directory / "share" / machine_state.BUNDLE, home / "bundle")
        shutil.copy(workstation.variables(lab)["cp-1"]["ansible_ssh_private_key_file"], home / "key")
        (home / ".ssh").mkdir()
        shutil.copy(bare.binary("kubectl"), home / "venv/bin")
        subprocess.run(("chown", "-hR", "nobody:", home), check=True)
