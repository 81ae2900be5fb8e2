"""Runs external programs, and installs the ones that are missing."""

from __future__ import annotations

import collections
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from kubeboot.base import errors

PACKAGES = {
    "apt-get": "apt",
    "dnsmasq": "dnsmasq-base",
    "dpkg-deb": "dpkg",
    "docker": "docker.io",
    "dockerd": "docker.io",
    "ip": "iproute2",
    "nft": "nftables",
    "qemu-img": "qemu-utils",
    "qemu-system-aarch64": "qemu-system-arm",
    "qemu-system-x86_64": "qemu-system-x86",
    "sfdisk": "fdisk",
    "ssh": "openssh-client",
    "virsh": "libvirt-clients",
    "/etc/libvirt/libvirtd.conf": "libvirt-daemon-system",
    "/etc/ssl/certs/ca-certificates.crt": "ca-certificates",
    "/usr/include/seccomp.h": "libseccomp-dev",
    "/usr/include/unistd.h": "libc6-dev",
    "/usr/lib/binfmt.d/qemu-aarch64.conf": "qemu-user-static",
    "/usr/share/keyrings/debian-archive-keyring.gpg": "debian-archive-keyring",
}
"""The Debian package that provides each file, and each program whose package has a different name."""
_INSTALL = Path(__file__).parents[2] / ".ci/install"
_ADMINISTRATORS = "/usr/local/sbin:/usr/sbin:/sbin"
"""Directories that are on sudo's PATH, but not on every user's."""


def run(argv: Sequence[str], cwd: Path | None = None, env: Mapping[str, str] | None = None) -> str:
    """Run a program and return its stdout. If it fails, raise KubebootError with its last lines."""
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
    """Like `run`, but pass each line of stderr to `see`, which returns True for progress lines."""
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
    """Return the path of a program, or of a file that is given by path. Return None if it is missing."""
    return shutil.which(program, os.F_OK, f"{os.environ.get('PATH', '')}:{_ADMINISTRATORS}")


def need(*things: str) -> None:
    """Ensure that these programs and files exist. As root on Debian, install their packages."""
    install(*missing_packages(*things))
    if "docker" in things and not find("docker"):
        install("docker-cli")  # a separate package since Debian 13


def missing_packages(*things: str) -> list[str]:
    """Return the Debian packages of those programs and files that are missing."""
    return [*dict.fromkeys(PACKAGES.get(each, each) for each in things if not find(each))]


def install_command(packages: Sequence[str]) -> str:
    """Return the command with which root installs Debian packages."""
    return f"apt-get install -y --no-install-recommends {' '.join(packages)}"


def install(*packages: str) -> None:
    """Install Debian packages, or raise an error that explains how to install them."""
    if not packages:
        return
    command = install_command(packages)
    told = f"missing on this machine: {', '.join(packages)}"
    if not shutil.which("apt-get"):
        raise errors.KubebootError(told, hint="these are Debian package names; apt is also required")
    if os.geteuid() != 0:
        raise errors.KubebootError(told, hint=f"sudo {command}")
    if subprocess.run([_INSTALL, *packages], stdin=subprocess.DEVNULL, check=False).returncode:
        raise errors.KubebootError(f"cannot install {', '.join(packages)}", hint=command)


def _failure(argv: Sequence[str], status: int, output: str) -> errors.KubebootError:
    tail = "\n".join(output.splitlines()[-15:])
    return errors.KubebootError(f"{' '.join(argv[:3])} … exited with status {status}:\n{tail}", output=output)
