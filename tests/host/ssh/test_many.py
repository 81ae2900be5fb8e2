"""One `systemctl show` for many units gives each unit the result that it would get alone."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kubeboot.host import scripts
from kubeboot.host.command import Result
from kubeboot.host.ssh import many

SYSTEMCTL = """#!/bin/sh
echo called >>"$0.calls"
shift 3
for name; do
    case $name in
        invalid*) exit 1 ;;
        *[0-9].service) printf "${gap}MainPID=%s\\nLoadState=loaded\\n" "${name%.service}" ;;
        *) printf "${gap}LoadState=not-found\\n" ;;
    esac
    gap='\\n'
done
"""
"""As systemctl does, it separates the units by an empty line. A name has the unit's main process."""


@pytest.mark.needs("linux")
@pytest.mark.parametrize(("odd", "calls"), [("a.timer", 1), ("invalid", 5)])
def test_each_unit_gets_its_own_properties_and_environment(odd: str, calls: int, tmp_path: Path) -> None:
    (tmp_path / "systemctl").write_text(SYSTEMCTL)
    (tmp_path / "systemctl").chmod(0o755)

    def run(argv: tuple[str, ...], stdin: tuple[bytes, ...] = (), deadline: float = 0) -> Result:
        path = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
        done = subprocess.run(argv, input=b"".join(stdin), capture_output=True, env=path)
        return Result(done.returncode, done.stdout, b"")

    code, environment = "print(flush=True); input()", {"HTTP_PROXY": "a\n\nMainPID=0\n"}
    with subprocess.Popen((sys.executable, "-c", code), stdin=-1, stdout=-1, env=environment) as process:
        assert process.stdout is not None and process.stdout.readline()
        names = ("0.service", f"{process.pid}.service", odd, f"{os.getpid()}.service")
        commands = [scripts.unit(name).argv for name in names]
        connection: Any = SimpleNamespace(run=run)
        merged = many.run_merged(connection, commands)
        assert len((tmp_path / "systemctl.calls").read_text().split()) == calls
        assert merged == {argv: run(argv) for argv in commands}
        assert b"HTTP_PROXY=a\n\n" in merged[commands[1]].out
        process.communicate(b"\n")
