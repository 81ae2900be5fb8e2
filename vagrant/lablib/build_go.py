"""Finds the `go` that builds the lab's executables: the host's, or one unpacked from Debian packages."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

from kubeboot.base import errors
from lablib import build_debian, cache, lock, progress, tools

OLDEST = (1, 21)
"""Starting with this version, `go` downloads the exact toolchain that is requested."""
PLACES = ("go", "/usr/local/go/bin/go")
DEBIAN = lock.Debian(("bookworm", "bookworm-backports"), "bookworm-security", ("golang-1.23-go",))
UNPACKED = f"{build_debian.ROOT}/usr/lib/go-1.23/bin/go"
_HINT = "install Go 1.21 or newer from https://go.dev/dl, and check that `go env GOPROXY` is reachable"


def ensure(locked: lock.Lock) -> None:
    """Check that `go` is available and can download the toolchain that the lock file specifies."""
    toolchain = locked.data["toolchain"]
    try:
        tools.run([command(), "version"], env={"GOTOOLCHAIN": toolchain})
    except errors.KubebootError as error:
        raise errors.KubebootError(f"cannot get {toolchain}: {error.message}", hint=_HINT) from None


def command() -> str:
    """Return the path of a recent enough `go` for the host, downloading one if necessary."""
    found = filter(None, map(shutil.which, PLACES))
    return next((go for go in found if _version(go) >= OLDEST), "") or str(_unpacked(lock.own_arch()))


def _version(go: str) -> tuple[int, ...]:
    said = tools.run([go, "version"], env={"GOTOOLCHAIN": "local"})
    return tuple(map(int, re.findall(r"\d+", said)[:2]))


def _unpacked(arch: str) -> Path:
    def make(target: Path) -> None:
        progress.say("fetching Go from Debian")
        build_debian.unpack(DEBIAN, arch, target)

    return cache.cached("go", cache.key_of(DEBIAN.packages, arch), make) / UNPACKED
