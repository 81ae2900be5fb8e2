"""Running other programs, and having them in the first place."""

from __future__ import annotations

import collections
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from kubeboot import errors

PACKAGES = {
    "apt-get": "apt",
    "dpkg-deb": "dpkg",
    "docker": "docker.io",
    "dockerd": "docker.io",
    "ip": "iproute2",
    "qemu-img": "qemu-utils",
    "qemu-system-aarch64": "qemu-system-arm",
    "qemu-system-x86_64": "qemu-system-x86",
    "ssh": "openssh-client",
    "/etc/ssl/certs/ca-certificates.crt": "ca-certificates",
    "/usr/include/seccomp.h": "libseccomp-dev",
    "/usr/include/unistd.h": "libc6-dev",
    "/usr/lib/binfmt.d/qemu-aarch64.conf": "qemu-user-static",
    "/usr/share/keyrings/debian-archive-keyring.gpg": "debian-archive-keyring",
}
"""Debian's package with a program, where it is called otherwise, or with a file."""
_INSTALL = Path(__file__).parents[2] / ".ci/install"
_ADMINISTRATORS = "/usr/local/sbin:/usr/sbin:/sbin"
"""Not on every user's PATH, and on sudo's."""


def run(argv: Sequence[str], cwd: Path | None = None, env: Mapping[str, str] | None = None) -> str:
    """Run a program to its end; what it printed. KubebootError with its last lines if it fails."""
    done = subprocess.run(
        argv,
        cwd=cwd,
        env={**os.environ, **(env or {})},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
    )
    if done.returncode:
        raise _failure(argv, done.returncode, (done.stderr or done.stdout).strip())
    return done.stdout


def watch(
    argv: Sequence[str],
    see: Callable[[str], bool],
    cwd: Path | None = None,
    env: Mapping[str, str] | None = None,
) -> str:
    """As `run`, and `see` gets each line of stderr when it comes: True if it only tells of progress."""
    with tempfile.TemporaryFile("w+") as output:
        child = subprocess.Popen(
            argv,
            cwd=cwd,
            env={**os.environ, **(env or {})},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.PIPE,
            text=True,
            errors="replace",
        )
        last = collections.deque[str](maxlen=15)
        with child:
            for line in child.stderr or ():
                if not see(line.rstrip()):
                    last.append(line.rstrip())
        if child.returncode:
            raise _failure(argv, child.returncode, "\n".join(last))
        output.seek(0)
        return output.read()


def find(program: str) -> str | None:
    """Where a program is, or a file that is named by its path; None where it is missing."""
    return shutil.which(program, os.F_OK, f"{os.environ.get('PATH', '')}:{_ADMINISTRATORS}")


def need(*things: str) -> None:
    """Make sure that these programs and files are there; as root on Debian their packages are installed."""
    missing = [each for each in things if not find(each)]
    install(*dict.fromkeys(PACKAGES.get(each, each) for each in missing))
    if "docker" in missing and not find("docker"):
        install("docker-cli")  # since Debian 13 a package of its own


def install(*packages: str) -> None:
    """Install Debian packages, or say which command would."""
    if not packages:
        return
    command = ["apt-get", "install", "-y", "--no-install-recommends", *packages]
    told = f"missing on this machine: {', '.join(packages)}"
    if not shutil.which("apt-get"):
        raise errors.KubebootError(told, hint="these are Debian's names; apt itself is needed, too")
    if os.geteuid() != 0:
        raise errors.KubebootError(told, hint=f"sudo {' '.join(command)}")
    if subprocess.run([_INSTALL, *packages], stdin=subprocess.DEVNULL, check=False).returncode:
        raise errors.KubebootError(f"cannot install {', '.join(packages)}", hint=" ".join(command))


def _failure(argv: Sequence[str], status: int, output: str) -> errors.KubebootError:
    tail = "\n".join(output.splitlines()[-15:])
    return errors.KubebootError(f"{' '.join(argv[:3])} … ended with {status}:\n{tail}", output=output)
