"""Full paths in the commands that kubeboot prints, where sudo would not find them.

On RHEL and SUSE distributions, sudo's secure_path lacks /usr/local/bin, which contains kubeboot and the
programs that it installs. Messages refer to commands without a path, and the console adds the path.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path

DIRECTORY = "/usr/local/bin"
ROOT = ""
"""The directory below which this machine's files are read."""

_COMMAND = re.compile(
    r"(?<=\bsudo )(?:kubeboot|kubectl|ctr|crictl|containerd|runc)(?![\w./-])"
    r"|(?<![\w./-])(?:ctr(?= -n )|kubeboot(?= join \S+:\d+ --token ))"
)
"""Matches a program after `sudo`, and also `ctr` and the join command, which only root can run."""
_SECURE_PATH = re.compile(r"""^\s*Defaults\s[^#\n]*\bsecure_path\s*=\s*"?([^"\s,]+)""", re.MULTILINE)
_PLAIN_PATH = re.compile(r"[\w./+-]+", re.ASCII)


class SudoPaths:
    """Completes commands for this machine, and for the machines that the run has connected to."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._environ = environ
        self._is_needed_here: bool | None = None
        self._is_needed_elsewhere = False

    def note_distribution(self, os_ids: Iterable[str]) -> None:
        """Note the distribution of another machine, on which the user may have to run a command."""
        if _has_short_path(os_ids):
            self._is_needed_elsewhere = True

    def complete(self, text: str) -> str:
        """Return the text with full paths for programs, or unchanged if sudo can find them."""
        return _COMMAND.sub(lambda match: self._path(match[0]), text)

    def _path(self, program: str) -> str:
        if self._is_needed_elsewhere:
            return f"{DIRECTORY}/{program}"
        if self._is_needed_here is None:
            self._is_needed_here = self._lacks_directory()
        return _installed_path(program) if self._is_needed_here else program

    def _lacks_directory(self) -> bool:
        """Return whether sudo's path may lack /usr/local/bin.

        Only root can read sudoers, so the distribution is considered too. A full path is never wrong.
        """

        paths = _SECURE_PATH.findall(_read_sudoers())[-1:]
        if "SUDO_USER" in self._environ:
            paths.append(self._environ.get("PATH", ""))
        from kubeboot.host import model

        release = _read("/etc/os-release") or _read("/usr/lib/os-release")
        os_ids = model.parse_os_ids(release.splitlines())
        return _has_short_path(os_ids) or any(DIRECTORY not in path.split(":") for path in paths)


def _has_short_path(os_ids: Iterable[str]) -> bool:
    from kubeboot.host import distributions

    return distributions.family_of(os_ids) in ("rhel", "suse")


def _installed_path(program: str) -> str:
    """Return the path of the program on this machine, or its path in /usr/local/bin if it is missing."""
    started = Path(sys.argv[0])
    own = [str(started.absolute())] if started.name == program else []
    candidates = [f"{DIRECTORY}/{program}", f"/usr/bin/{program}", *own]
    usable = (path for path in candidates if _PLAIN_PATH.fullmatch(path) and os.access(ROOT + path, os.X_OK))
    return next(usable, candidates[0])


def _read_sudoers() -> str:
    """Return the sudoers files that the current user can read, in the order in which sudo reads them."""
    try:
        names = sorted(path.name for path in Path(f"{ROOT}/etc/sudoers.d").iterdir())
    except OSError:
        names = []
    included = (f"/etc/sudoers.d/{name}" for name in names if "." not in name and not name.endswith("~"))
    return "\n".join(map(_read, ("/etc/sudoers", *included)))


def _read(path: str) -> str:
    try:
        return Path(ROOT + path).read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""
