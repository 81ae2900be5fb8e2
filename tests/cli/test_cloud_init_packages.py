"""With --install-packages, the first-boot script installs what kubeboot.pyz itself needs."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
from pathlib import Path

import pytest
from packagelib import advice

from tests.cli.support import run
from tests.cli.test_cloud_init import COMMAND, Machine

pytestmark = [pytest.mark.slow, pytest.mark.needs("linux")]

PYZ = """#!/bin/sh
command -v {python} >/dev/null && exit
echo 'hint: {hint}' >&2
exit 3
"""
MANAGER = """#!/bin/sh
case $* in *install*) ;; *) exit ;; esac
case $* in *yes* | *--non-interactive*) ;; *) exit 1 ;; esac
for package; do :; done
echo "$package" >>installed
printf '#!/bin/sh\\ninstall served download\\n' >program
install program "bin/$package"
"""
"""Every package is a program that acts like curl."""
IMAGES = (
    ("rocky 9.6", "dnf", "python3.12", "curl python3", "python3.12"),
    ("rocky 9.6", "dnf", "python3.12", "curl python3 python3.12", ""),
    ("rhel 8.8", "dnf", "python3.11", "curl", "python3 python3.11"),
    ("amzn 2023", "dnf", "python3.11", "curl python3", "python3.11"),
    ("ubuntu 22.04", "apt-get", "python3.11", "python3", "curl python3.11"),
    ("sles 15.6", "zypper", "python311", "curl python3", "python311"),
)


@pytest.mark.parametrize("may_install", [True, False])
@pytest.mark.parametrize("image", IMAGES, ids=str)
def test_only_missing_packages_are_installed_and_only_on_request(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, image: tuple[str, ...], may_install: bool
) -> None:
    release, manager, python, present, missing = image
    monkeypatch.chdir(tmp_path)
    fields = dict(zip(("ID", "VERSION_ID"), release.split(), strict=True))
    pyz = PYZ.format(python=python, hint=advice.how_to_install(fields, [(3, 11), (3, 15)], (3, 9)))
    Path("served").write_text(pyz)
    Path("bin").mkdir()
    for tool in ("sh", "sed", "install", "sha256sum", "rm", "touch", "sync"):
        Path("bin", tool).symlink_to(shutil.which(tool) or tool)
    Path("bin", manager).write_text(MANAGER)
    Path("bin", manager).chmod(0o755)
    for package in present.split():
        subprocess.run((f"bin/{manager}", "install", "--yes", package), check=True)
    Path("installed").write_text("")
    checksum = hashlib.sha256(pyz.encode()).hexdigest()
    flags = ("--install-packages",) if may_install else ()
    run(*COMMAND, "--download-url=https://a.example/k", f"--download-sha256={checksum}", *flags)
    Machine(tmp_path).seed("worker")
    done = subprocess.run(("sh", "run.sh"), env={"PATH": f"{tmp_path}/bin"}, capture_output=True, text=True)
    assert Path("installed").read_text().split() == (missing.split() if may_install else [])
    assert Path("finished").exists() == (may_install or not missing), done.stderr
