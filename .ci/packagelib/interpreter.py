"""Whether kubeboot.pyz has wheels for the interpreter that runs it. Every start imports this module.

A tag is the part of an extension module's file name by which an interpreter recognises its own, such as
`cpython-313-x86_64-linux-gnu`. It differs by implementation, version, free threading, architecture, word
size and C library, and does not depend on the kernel.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import EXTENSION_SUFFIXES

OPTION = "kubeboot"
"""`python -X kubeboot=ROLE` marks a start by `restart`; unlike a variable, no child process inherits it."""
PROBE, RESTARTED = "probe", "restarted"
FITS = "kubeboot.pyz runs with this interpreter"


def own_tags() -> list[str]:
    """The tags of the modules that this interpreter loads; a debug build also loads the regular ones."""
    return [suffix[1:].rpartition(".")[0] for suffix in EXTENSION_SUFFIXES]


def glibc() -> tuple[int, ...]:
    """The version of the glibc that this interpreter runs with; empty with another C library."""
    try:
        version = (os.confstr("CS_GNU_LIBC_VERSION") or "").split()[1]
        return tuple(int(part) for part in version.replace("-", ".").split(".")[:2])
    except (AttributeError, IndexError, OSError, ValueError):
        return ()


def fitting_tag(tags: tuple[str, ...], oldest_glibc: tuple[int, int]) -> str | None:
    """The one of these tags whose wheels this interpreter can load."""
    if glibc() < oldest_glibc:
        return None
    return next((tag for tag in own_tags() if tag in tags), None)


def started_as(role: str) -> bool:
    """Whether `restart` started this interpreter in that role."""
    return sys._xoptions.get(OPTION) == role


def answer_probe(tag: str | None) -> None:
    """Tell `restart` whether this interpreter can run kubeboot, and exit."""
    if tag is not None:
        import _ssl  # noqa: F401 - a Python that was built without OpenSSL's headers ends here

        print(FITS)
    sys.exit(0)


def split(tag: str) -> tuple[str, tuple[int, ...], str]:
    """Implementation, version and platform; `cpython-314t-darwin` gives `cpython`, (3, 14), `darwin`."""
    implementation, version, platform = [*tag.split("-", 2), "", ""][:3]
    digits = "".join(filter(str.isdigit, version))
    return implementation, ((int(digits[0]), int(digits[1:])) if len(digits) > 1 else ()), platform
