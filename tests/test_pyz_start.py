"""On a Python that it has no wheels for, kubeboot.pyz finds another one or reports what to install.

The interpreters here are this Python under other names and tags. tests/e2e/programs uses real ones.
"""

from __future__ import annotations

import dataclasses
import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from packagelib import advice, interpreter, restart, wheels

from tests.every import every
from tests.pyz_support import THIS, pack

pytestmark = [pytest.mark.needs("linux"), pytest.mark.slow]

DISGUISE = """
import importlib.machinery, os, sys
importlib.machinery.EXTENSION_SUFFIXES = ["." + os.environ["FAKE_TAG"] + ".so", ".abi3.so", ".so"]
sys.executable = os.environ["FAKE_PROGRAM"]
"""
MAIN = """
import json, os, sys
def run():
    import native
    with open("/proc/self/cmdline", "rb") as line, open("/proc/self/environ", "rb") as variables:
        public = repr(line.read() + variables.read())
    seen = {"tag": native.TAG, "argv": sys.argv, "pid": os.getpid(), "public": public}
    print(json.dumps({**seen, "token": os.environ.get("KUBEBOOT_TOKEN")}), flush=True)
    sys.stderr.write(sys.stdin.read())
    sys.exit(42)
"""
TOKEN = "abcdef.0123456789abcdef"
TAGS = tuple(target.tag for target in wheels.TARGETS)
VERSIONS = [(3, minor) for minor in wheels.MINORS]


def tag(minor: int | str) -> str:
    return f"cpython-3{minor}-{THIS.machine}-linux-gnu"


@dataclasses.dataclass(frozen=True)
class Computer:
    """A fake computer whose kubeboot.pyz has wheels only for the fictitious Python 3.71 to 3.73."""

    home: Path

    def install(self, name: str, own_tag: str = "", before: str = "") -> str:
        path = self.home / "bin" / name
        start = f'FAKE_TAG={own_tag} FAKE_PROGRAM="$0" exec {sys.executable} "$@"'
        path.write_text(f"#!/bin/sh\n{before}\n{start}\n")
        path.chmod(0o755)
        return str(path)

    def start(self, python: str, *arguments: str) -> subprocess.Popen[str]:
        environment = {
            "PATH": str(self.home / "bin"),
            "PYTHONPATH": str(self.home / "site"),
            "KUBEBOOT_CACHE": str(self.home / "cache"),
            "KUBEBOOT_TOKEN": TOKEN,
        }
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        argv = (python, "kubeboot.pyz", *arguments)
        return subprocess.Popen(argv, cwd=self.home, env=environment, text=True, **pipes)

    def run(self, python: str) -> tuple[int, str, str]:
        with self.start(python) as process:
            out, err = process.communicate("")
        return process.returncode, out, err


@pytest.fixture
def computer(tmp_path: Path) -> Computer:
    for directory in ("bin", "site"):
        (tmp_path / directory).mkdir()
    (tmp_path / "site/sitecustomize.py").write_text(DISGUISE)
    pack(tmp_path / "kubeboot.pyz", MAIN, [wheels.Target(minor, THIS.machine) for minor in (71, 72, 73)])
    return Computer(tmp_path)


@pytest.mark.parametrize("own", [tag(9), tag(74), tag("72t"), "cpython-372-arm-linux-gnueabihf"])
def test_the_pyz_restarts_with_the_newest_supported_python_and_keeps_its_input(
    computer: Computer, own: str
) -> None:
    for minor in (71, 72, 74):
        computer.install(f"python3.{minor}", tag(minor))
    arguments = ["join", "--token", TOKEN, "", "two words", "-X", os.fsdecode(b"\xff")]
    with computer.start(computer.install("python3", own), *arguments) as process:
        out, err = process.communicate("from stdin")
    seen = json.loads(out)
    assert (process.returncode, err) == (42, "from stdin")
    assert (seen["tag"], seen["pid"], seen["token"]) == (tag(72), process.pid, TOKEN)
    assert seen["argv"] == ["kubeboot.pyz", *arguments]
    assert TOKEN not in seen["public"]


def test_a_supported_interpreter_starts_no_other(computer: Computer) -> None:
    computer.install("python3.73", tag(73), before=": > started")
    assert json.loads(computer.run(computer.install("python3", tag(71)))[1])["tag"] == tag(71)
    assert not (computer.home / "started").exists()


def test_a_signal_reaches_the_second_interpreter(computer: Computer) -> None:
    computer.install("python3.71", tag(71))
    with computer.start(computer.install("python3", tag(9))) as process:
        assert process.stdout is not None and json.loads(process.stdout.readline())["tag"] == tag(71)
        process.terminate()
        assert process.wait() == -signal.SIGTERM


@pytest.mark.parametrize(
    ("own", "before"),
    [
        ("cpython-373-i386-linux-gnu", ""),
        (tag(73), "read line; echo 'pyenv: python3.73: command not found' >&2; exit 127"),
        (tag(73), "echo something; exit 0"),
    ],
)
def test_a_program_that_only_has_the_right_name_is_skipped(computer: Computer, own: str, before: str) -> None:
    computer.install("python3.73", own, before)
    (computer.home / "bin/python3.72").symlink_to("missing")
    computer.install("python3.71", tag(71))
    with computer.start(computer.install("python3", tag(9))) as process:
        out, err = process.communicate("from stdin\n")
    assert (json.loads(out)["tag"], err) == (tag(71), "from stdin\n")


def test_the_pyz_restarts_only_once(computer: Computer) -> None:
    """These interpreters report a supported tag when probed, and an unsupported one when started."""
    for minor in (71, 72):
        before = f'case "$*" in *=probe*) own={tag(minor)};; *) own={tag(9)}; echo >> starts;; esac'
        computer.install(f"python3.{minor}", "$own", before)
    assert computer.run(computer.install("python3", tag(9)))[0] == 3
    assert (computer.home / "starts").read_text() == "\n"


def test_without_a_supported_interpreter_nothing_is_unpacked(computer: Computer) -> None:
    python = computer.install("python3", tag(9))
    code, out, err = computer.run(python)
    assert (code, out) == (3, "")
    assert err.startswith(f"error: kubeboot.pyz needs Python 3.71 to 3.73, but {python} is Python 3.")
    assert "\nhint: " in err and err.endswith("\nexit 3, reason KB_PREFLIGHT\n")
    assert not (computer.home / "cache").exists()


def test_ctrl_c_during_the_search_has_no_traceback(computer: Computer) -> None:
    computer.install("python3.73", tag(73), before="kill -INT $PPID; exit 1")
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits SIG_IGN
    try:
        code, _, err = computer.run(computer.install("python3", tag(9)))
    finally:
        signal.signal(signal.SIGINT, previous)
    assert (code, err.splitlines()[0]) == (130, "error: interrupted")


def test_a_program_that_hangs_is_skipped(computer: Computer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(restart, "PROBE_SECONDS", 0.05)
    assert not restart._fits(computer.install("python3.73", before="exec sleep 60"))


def test_the_standard_directories_are_searched_unless_others_can_write_to_them(
    computer: Computer, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory, python = computer.home / "bin", computer.install("python3.71")
    monkeypatch.chdir(directory)
    assert python not in [os.path.abspath(each) for each in restart.candidates([tag(71)], ".::../bin")]  # noqa: PTH100
    monkeypatch.setattr(restart, "USUAL_DIRECTORIES", (str(directory),))
    directory.chmod(0o755)
    assert list(restart.candidates([tag(71)], "/nowhere")) == [python]
    directory.chmod(0o777)
    assert list(restart.candidates([tag(71)], "/nowhere")) == []
    assert list(restart.candidates([tag(71)], str(directory))) == [python]


def test_this_interpreter_matches_the_tag_of_its_target() -> None:
    assert interpreter.fitting_tag(TAGS, wheels.GLIBC) == THIS.tag
    assert interpreter.fitting_tag(TAGS, (99, 0)) is None


RHEL_LIKE = 'ID_LIKE="rhel centos fedora"'


@every(
    ("release", "minor", "expected"),
    [
        ('ID=ubuntu ID_LIKE=debian VERSION_ID="22.04"', 10, "`sudo apt-get install python3.11`"),
        ('ID=linuxmint VERSION_ID="21.3" UBUNTU_CODENAME=jammy', 10, "`sudo apt-get install python3.11`"),
        ('ID=ubuntu VERSION_ID="24.04"', 9, "`sudo apt-get install python3`"),
        ('ID=ubuntu VERSION_ID="20.04"', 8, "has no package"),
        ('ID=debian VERSION_ID="11" PRETTY_NAME="Debian 11"', 9, "Debian 11 has no package"),
        ("ID=debian", 16, "use a newer kubeboot.pyz"),
        ('ID="rhel" VERSION_ID="8.10"', 6, "`sudo dnf install python3.12`"),
        ('ID="rhel" VERSION_ID="8.8"', 6, "`sudo dnf install python3.11`"),
        ('ID="rhel" VERSION_ID="9.2"', 9, "`sudo dnf install python3.11`"),
        (f'ID="rocky" {RHEL_LIKE} VERSION_ID="9.6"', 9, "`sudo dnf install python3.12`"),
        (f'ID="rocky" {RHEL_LIKE} VERSION_ID="9.6"', 16, "`sudo dnf install python3.12`"),
        (f'ID="almalinux" {RHEL_LIKE} VERSION_ID="8.10"', 6, "`sudo dnf install python3.12`"),
        (f'ID="eurolinux" {RHEL_LIKE} VERSION_ID="9.4"', 9, "`sudo dnf install python3.12`"),
        ('ID="centos" VERSION_ID="9"', 9, "`sudo dnf install python3.12`"),
        ('ID="centos" VERSION_ID="7"', 6, "has no package"),
        ('ID="amzn" ID_LIKE="fedora" VERSION_ID="2023"', 9, "`sudo dnf install python3.11`"),
        (f'ID="amzn" {RHEL_LIKE} VERSION_ID="2"', 7, "has no package"),
        ('ID="sles" VERSION_ID="15.6"', 6, "`sudo zypper install python311`"),
        ("ID='opensuse-leap' VERSION_ID='15.5'", 6, "`sudo zypper install python311`"),
        ('ID="sles" VERSION_ID="15.3"', 6, "has no package"),
        ("ID=fedora VERSION_ID=36", 10, "`sudo dnf install python3.11`"),
        ("ID=fedora VERSION_ID=47", 16, "`sudo dnf install python3.15`"),
        ("ID=unknown VERSION_ID=x", 9, "install Python 3.11 to 3.15 as python3.N"),
        ("\x00\xe9", 9, "install Python 3.11 to 3.15 as python3.N"),
    ],
)
def test_the_hint_has_the_distributions_package(
    release: str, minor: int, expected: str, tmp_path: Path
) -> None:
    (tmp_path / "os-release").write_text("# a comment\n" + re.sub(r" (?=[A-Z_]+=)", "\n", release) + "\n")
    fields = advice.read_os_release([str(tmp_path / "missing"), str(tmp_path / "os-release")])
    assert expected in advice.how_to_install(fields, VERSIONS, (3, minor))


def test_every_suggested_package_is_a_python_version_with_wheels() -> None:
    named = {minor for row in advice.PACKAGES for minor in re.findall(r"python3\.?(\d+)$", row.command)}
    assert named and set(map(int, named)) <= set(wheels.MINORS)


@every(
    ("own", "glibc", "expected"),
    [
        ("cpython-311-arm-linux-gnueabihf", (2, 36), "use a 64-bit Python"),
        ("cpython-39-i386-linux-gnu", (2, 31), "use a 64-bit Python"),
        ("cpython-311-x86_64-linux-gnux32", (2, 36), "use a 64-bit Python"),
        ("cpython-312-x86_64-linux-musl", (), "built for x86_64-linux-musl install kubeboot's wheel"),
        ("cpython-312-riscv64-linux-gnu", (2, 41), "built for riscv64-linux-gnu install kubeboot's wheel"),
        ("cpython-313-darwin", (), "built for darwin install kubeboot's wheel"),
        ("cpython-39-x86_64-linux-gnu", (), "uses another C library"),
        ("cpython-311-x86_64-linux-gnu", (2, 12), "uses glibc 2.12"),
        ("cpython-36m-x86_64-linux-gnu", (2, 28), None),
        ("cpython-314t-aarch64-linux-gnu", (2, 41), None),
        ("pypy311-pp73-x86_64-linux-gnu", (2, 41), None),
    ],
)
def test_an_unsupported_platform_gets_specific_advice(
    own: str, glibc: tuple[int, ...], expected: str | None
) -> None:
    found = advice.unfit_platform(own, glibc, TAGS, wheels.GLIBC)
    assert found is None if expected is None else expected in " ".join(found or ())


def test_an_unsupported_build_of_a_supported_version_is_described_as_such() -> None:
    assert advice.describe(tag("14t"), (3, 14)) == "free-threaded Python 3.14"
    assert "other than CPython" in advice.describe("pypy311-pp73-x86_64-linux-gnu", (3, 11))
