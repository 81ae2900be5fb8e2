"""The manual's reader, who types its commands at a terminal. All state is in files, so a run can continue."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import re
import select
import shutil
import subprocess
import sys
import time
from pathlib import Path

from packagelib import release

from tests.e2e.support import bare, manual_lab
from tests.e2e.support.harness import Lab, eventually
from tests.e2e.support.new_user import AS_NOBODY
from tests.manual import outputs, pages

_NODES = "kubectl get nodes"
_OBSERVING = (_NODES, "kubeboot status", "kubeboot doctor")
"""These show a state that takes time to settle, so the reader may repeat them."""
_SETTLING_SECONDS, _SILENT_SECONDS = 450, 900
"""With five machines on two cores, one `doctor` can take 150 seconds, and make readiness probes fail."""
_INSTALL = """
git init -q
git add .
git -c user.name=lab -c user.email=lab@example.com commit -qm Source
"$0" -m venv ../pipx
../pipx/bin/pip install -q pipx
../pipx/bin/pipx install "git+file://$PWD"
"""


@dataclasses.dataclass
class Reader:
    """`top` holds the bundle, the home directory, and the number of finished actions of each page."""

    lab: Lab
    top: Path
    namespace: str
    deviations: list[str] = dataclasses.field(default_factory=list)
    """Wrong results that do not prevent the next command."""

    @property
    def home(self) -> Path:
        return self.top / "ops"

    @property
    def directory(self) -> Path:
        return self.home / pages.DIRECTORY

    def install(self, place: Path) -> None:
        """Install kubectl, and kubeboot with pipx from a git repository that is created in `place`."""
        programs, packages = self.top / "bin", self.top / "pipx"
        shutil.rmtree(packages, ignore_errors=True)
        env = {**os.environ, "PYTHONPATH": "", "PIPX_HOME": str(packages), "PIPX_BIN_DIR": str(programs)}
        source = release.copy_source(place / "kubeboot")
        subprocess.run(("sh", "-ec", _INSTALL, sys.executable), cwd=source, env=env, check=True)
        shutil.copy(bare.binary("kubectl"), programs)

    def move_in(self, key: str, known_hosts: str) -> None:
        (self.home / ".ssh").mkdir(parents=True)
        shutil.copy(key, self.home / ".ssh/key")
        (self.home / ".ssh/config").write_text(f"IdentityFile {self.home}/.ssh/key\n")
        (self.home / ".ssh/known_hosts").write_text(known_hosts)
        scale = os.environ.get("KUBEBOOT_TIMEOUT_SCALE", "1")
        profile = f"export KUBEBOOT_BUNDLE={self.top}/bundle.tar KUBEBOOT_TIMEOUT_SCALE={scale}\n"
        (self.home / ".profile").write_text(profile)
        self.directory.mkdir()
        subprocess.run(("chown", "-R", "nobody:", self.home), check=True)

    def follow(self, page: str) -> None:
        """Do what the page says, from the first action that has not succeeded yet."""
        progress = self.top / f"{page}.done"
        done = int(progress.read_text()) if progress.exists() else 0
        for action in pages.parse((pages.TOP / "docs" / page).read_text())[done:]:
            if isinstance(action, pages.File):
                print(f"\n(the reader writes {action.name})")
                dataclasses.replace(action, text=self._in_lab(action.text)).write(self.directory)
            elif isinstance(action, pages.Event):
                print(f"\n({action.text})")
                manual_lab.cause(self.lab, action)
                if pages.NETWORK in action.text:
                    eventually("the fault", 180, lambda: "NotReady" in self.type(_NODES)[1], every=20)
            else:
                self._check(action)
            done += 1
            progress.write_text(f"{done}\n")

    def _check(self, command: pages.Command) -> None:
        is_observing, began = command.line.startswith(_OBSERVING), time.monotonic()
        while True:
            status, screen = self.type(command.line)
            is_right = _is_right(command, status, screen)
            if is_right or not is_observing or time.monotonic() - began > _SETTLING_SECONDS:
                break
            time.sleep(10)
        assert is_observing or status == command.status, f"`{command.line}` has exited with {status}"
        if not is_right:
            self.deviations.append(f"$ {command.line}\n{screen}(exit status {status})")
        printed = {outputs.OMITTED, *map(outputs.masked, screen.splitlines())}
        for line in (line for line in command.output if outputs.masked(line) not in printed):
            print(f"(only on the page: {line})")
        if command.line.startswith(("export ", "umask ")):
            with (self.home / ".profile").open("a") as profile:
                print(command.line, file=profile)

    def type(self, line: str) -> tuple[int, str]:
        """Return the exit status and the screen. Both texts have the addresses and paths of the manual."""
        print(f"\n$ {line}", flush=True)
        variables = (f"HOME={self.home}", f"PATH={self.top}/bin:{os.defpath}", "LANG=C.UTF-8", "COLUMNS=400")
        shell = ("env", "-i", *variables, "sh", "-c", f". ~/.profile\n{self._in_lab(line)}")
        began, argv = time.monotonic(), ("ip", "netns", "exec", self.namespace, *AS_NOBODY, *shell)
        status, screen = _run_at_terminal(argv, self.directory)
        screen = screen.replace(manual_lab.network(self.lab), pages.NETWORK)
        screen = screen.replace(str(self.home), pages.HOME)
        print(f"{screen}(exit status {status} after {time.monotonic() - began:.1f} s)", flush=True)
        return status, screen

    def _in_lab(self, text: str) -> str:
        return text.replace(pages.NETWORK, manual_lab.network(self.lab))


def _is_right(command: pages.Command, status: int, screen: str) -> bool:
    """tests/manual compares kubeboot's output and files. Here, they also reflect the bundle and the host."""
    if command.line.startswith("kubeboot doctor") and "[ERROR Disk" in screen:
        status = int(bool(re.search(r"\[ERROR (?!Disk)", screen)))
    is_exempt = command.line.startswith(("kubeboot ", "cat "))
    return status == command.status and (is_exempt or outputs.matches(command.output, screen.splitlines()))


def _run_at_terminal(argv: tuple[str, ...], directory: Path) -> tuple[int, str]:
    """Run a command, and answer its questions. If it is silent for too long, it loses its terminal."""
    ours, theirs = os.openpty()
    screen, streams = b"", dict.fromkeys(("stdin", "stdout", "stderr"), theirs)
    with (
        subprocess.Popen(argv, cwd=directory, start_new_session=True, **streams) as process,
        os.fdopen(ours, "r+b", buffering=0) as terminal,
    ):
        os.close(theirs)
        with contextlib.suppress(OSError):  # the command has closed the terminal
            while select.select([terminal], [], [], _SILENT_SECONDS)[0] and (data := terminal.read(65536)):
                screen += data
                terminal.write(pages.answer(screen.decode(errors="replace")).encode())
    return process.returncode, screen.decode().replace("\r\n", "\n")
