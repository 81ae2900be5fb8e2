"""Chooses the Debian mirror. The host's own mirror is used, so that the lab works behind any mirror."""

from __future__ import annotations

import contextlib
import os
import platform
import re
import subprocess
from pathlib import Path

from kubeboot.base import errors

OVERRIDE = "KUBEBOOT_LAB_DEBIAN_MIRROR"
_SCRIPT = Path("/usr/bin/mmdebstrap")
_ASK = [
    "apt-get",
    "indextargets",
    "--format",
    "$(RELEASE) $(COMPONENT) $(REPO_URI) $(ORIGIN)",
    "Created-By: Packages",
]


def archive(suite: str) -> str:
    """Return the archive's URL: $KUBEBOOT_LAB_DEBIAN_MIRROR, apt's mirror, or mmdebstrap's default."""
    found = os.environ.get(OVERRIDE) or _configured(suite) or _configured(_own_suite()) or _default()
    if not found:
        raise errors.KubebootError(
            f"no mirror for Debian {suite} is configured on this host", hint=f"set {OVERRIDE}=URL"
        )
    return found.rstrip("/")


def security(suite: str) -> str:
    """Return the URL of security updates: apt's, or the archive's plus `-security` as on Debian's mirror."""
    own = "" if os.environ.get(OVERRIDE) else _configured(suite)
    return own.rstrip("/") or f"{archive(suite.removesuffix('-security'))}-security"


def _own_suite() -> str:
    """Return the host's Debian release, whose mirror also serves the other releases."""
    with contextlib.suppress(OSError):
        return platform.freedesktop_os_release().get("VERSION_CODENAME", "")
    return ""


def _configured(suite: str) -> str:
    """Return the mirror that apt uses for a suite, or an empty string without apt or Debian."""
    try:
        rows = subprocess.run(_ASK, capture_output=True, text=True, check=False).stdout.splitlines()
    except FileNotFoundError:
        return ""
    return chosen(rows, suite)


def chosen(rows: list[str], suite: str) -> str:
    """Return the URI of Debian's suite, ignoring third-party repositories with the same suite name.

    Each row has the release, component, URI and, once apt has fetched the lists, the origin.
    """
    found = [row.split() for row in rows if row.startswith(f"{suite} main ")]
    ours = [row for row in found if row[3:4] == ["Debian"]] or [row for row in found if "debian" in row[2]]
    return ours[0][2] if ours else ""


def _default() -> str:
    """Return mmdebstrap's default mirror."""
    text = _SCRIPT.read_text() if _SCRIPT.exists() else ""
    found = re.search(r"^ *my \$mirror += '([^']+)'", text, re.MULTILINE)
    return found[1] if found else ""
