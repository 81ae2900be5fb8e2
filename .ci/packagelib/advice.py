"""The error of kubeboot.pyz where no interpreter fits: what is wrong, and what to install."""

from __future__ import annotations

import contextlib
import re
import sys
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from packagelib import interpreter

OS_RELEASE = ("/etc/os-release", "/usr/lib/os-release")


class Package(NamedTuple):
    """The Python of a family's releases from `since` on; none if `command` is empty."""

    family: str
    since: tuple[int, ...]
    command: str
    note: str = ""


_APT, _DNF, _ZYPPER = "sudo apt-get install", "sudo dnf install", "sudo zypper install"
_SUSE_MODULE = " (SLES has it in the Python 3 Module, which `SUSEConnect --list-extensions` shows)"
PACKAGES = (
    Package("debian", (12,), f"{_APT} python3"),
    Package("debian", (0,), ""),
    Package("ubuntu", (23, 4), f"{_APT} python3"),
    Package("ubuntu", (22, 4), f"{_APT} python3.11", " (it is in the component universe)"),
    Package("ubuntu", (0,), ""),
    Package("rhel", (10,), f"{_DNF} python3"),
    Package("rhel", (9, 4), f"{_DNF} python3.12"),
    Package("rhel", (9, 0), f"{_DNF} python3.11", " (it is in 9.2 and later)"),
    Package("rhel", (8, 10), f"{_DNF} python3.12"),
    Package("rhel", (8, 0), f"{_DNF} python3.11", " (it is in 8.8 and later)"),
    Package("rhel", (0,), ""),
    Package("amzn", (2024,), f"{_DNF} python3"),
    Package("amzn", (2023,), f"{_DNF} python3.11"),
    Package("amzn", (0,), ""),
    Package("fedora", (37,), f"{_DNF} python3"),
    Package("fedora", (0,), f"{_DNF} python3.11"),
    Package("suse", (16,), f"{_ZYPPER} python313"),
    Package("suse", (15, 4), f"{_ZYPPER} python311", _SUSE_MODULE),
    Package("suse", (0,), ""),
)
"""The first row that fits counts."""
_OLDER_PACKAGE = {"fedora": _DNF + " python{}.{}"}
"""Families that keep earlier versions beside their own `python3`."""
_FAMILIES = {
    **{package.family: package.family for package in PACKAGES},
    **dict.fromkeys(("centos", "rocky", "almalinux", "ol"), "rhel"),
    **dict.fromkeys(("sles", "sles_sap", "sled", "opensuse-leap", "opensuse-tumbleweed"), "suse"),
}
_UBUNTU_BASES = {"focal": "20.04", "jammy": "22.04", "noble": "24.04"}
_WHEEL = "install kubeboot's wheel with pipx, which needs Python 3.11 or newer"
_WORKSTATION = "run `kubeboot up` on another machine: its nodes need no Python"
_64_BITS = "use a 64-bit Python; a 64-bit kernel with 32-bit programs is not enough"
_LATEST = 999


def for_this_machine(tags: tuple[str, ...], oldest_glibc: tuple[int, int]) -> tuple[str, str]:
    """The message and the hint."""
    own = interpreter.own_tags()[0]
    unfit = unfit_platform(own, interpreter.glibc(), tags, oldest_glibc)
    if unfit is not None:
        return unfit
    versions = sorted({interpreter.split(tag)[1] for tag in tags})
    found = f"{sys.executable} is {describe(own, sys.version_info[:2])}"
    problem = f"kubeboot.pyz needs {_span(versions)}, but {found}, and no other interpreter here fits"
    return problem, how_to_install(read_os_release(OS_RELEASE), versions, sys.version_info[:2])


def unfit_platform(
    own: str, glibc: tuple[int, ...], tags: Iterable[str], oldest_glibc: tuple[int, int]
) -> tuple[str, str] | None:
    """The message and the hint where no other version of Python would help."""
    platforms = sorted({interpreter.split(tag)[2] for tag in tags})
    if not own.endswith(tuple(platforms)):
        platform = interpreter.split(own)[2] or sys.platform
        problem = f"kubeboot.pyz runs on {' and '.join(platforms)}, but this Python is built for {platform}"
        is_32_bit = platform.startswith(("arm-", "i386-")) or platform.endswith("x32")
        return problem, _64_BITS if is_32_bit else _WHEEL
    if glibc < oldest_glibc:
        found = f"glibc {_dotted(glibc)}" if glibc else "another C library"
        return (
            f"kubeboot.pyz needs glibc {_dotted(oldest_glibc)} or newer, but this Python uses {found}",
            _WHEEL,
        )
    return None


def describe(tag: str, version: tuple[int, ...]) -> str:
    """An interpreter, with what sets it apart from a regular CPython."""
    if not tag.startswith("cpython-"):
        return f"an implementation of Python {_dotted(version)} other than CPython"
    return f"{'free-threaded ' if 't' in tag.split('-')[1] else ''}Python {_dotted(version)}"


def how_to_install(release: Mapping[str, str], versions: list[tuple[int, ...]], own: tuple[int, ...]) -> str:
    """How this distribution gets one of these versions, which are in ascending order."""
    family, number = _identify(release)
    package = next((row for row in PACKAGES if row.family == family and number >= row.since), None)
    if own > versions[-1] and (package is None or package.command.endswith(" python3")):
        if family not in _OLDER_PACKAGE:  # its `python3` is probably the one that is too new
            return f"use a newer kubeboot.pyz, or {_WHEEL}"
        package = Package(family, number, _OLDER_PACKAGE[family].format(*versions[-1]))
    if package is None:
        return f"install {_span(versions)} as python3.N in a directory on the PATH, or {_WORKSTATION}"
    if not package.command:
        name = release.get("PRETTY_NAME", "this distribution")
        return f"{name} has no package of such a Python; upgrade the distribution, or {_WORKSTATION}"
    return f"run `{package.command}`{package.note}, then the same command again"


def _identify(release: Mapping[str, str]) -> tuple[str, tuple[int, ...]]:
    """The family, and the release in its numbering. A missing number is the latest, as in CentOS Stream 9."""
    family, number = _FAMILIES.get(release.get("ID", ""), ""), release.get("VERSION_ID", "")
    if not family and release.get("UBUNTU_CODENAME") in _UBUNTU_BASES:
        family, number = "ubuntu", _UBUNTU_BASES[release["UBUNTU_CODENAME"]]
    elif not family and "rhel" in release.get("ID_LIKE", "").split() and re.match(r"(8|9|10)\b", number):
        family = "rhel"
    return family, (*map(int, re.findall(r"[0-9]{1,9}", number)), _LATEST)


def read_os_release(paths: Iterable[str]) -> dict[str, str]:
    """The fields of the first of these files that can be read."""
    for path in paths:
        with contextlib.suppress(OSError), open(path, encoding="ascii", errors="ignore") as file:
            fields = re.findall(r"^(\w+)=([ -~]*)", file.read(), re.MULTILINE)
            return {name: value.strip().strip("\"'") for name, value in fields}
    return {}


def _span(versions: list[tuple[int, ...]]) -> str:
    return "Python " + " to ".join(map(_dotted, sorted({versions[0], versions[-1]})))


def _dotted(version: Iterable[int]) -> str:
    return ".".join(map(str, version))
