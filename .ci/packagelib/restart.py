"""Replace an interpreter that kubeboot.pyz has no wheels for by the newest one on the machine that it has.

The process stays the same, so it keeps its arguments, open files, signals and parent.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterable, Iterator

from packagelib import interpreter

USUAL_DIRECTORIES = ("/usr/local/bin", "/usr/bin", "/bin")
"""They are searched after PATH: sudo's secure_path lacks the first one on RHEL and its rebuilds."""
PROBE_SECONDS = 30
_FLAGS = {
    "isolated": "-I",
    "ignore_environment": "-E",
    "no_user_site": "-s",
    "no_site": "-S",
    "dont_write_bytecode": "-B",
}


def with_another_interpreter(tags: Iterable[str]) -> None:
    """Start again; returns if there is no fitting interpreter, or if this is the second start already."""
    if interpreter.started_as(interpreter.RESTARTED):
        return
    for python in filter(_fits, candidates(tags, os.environ.get("PATH", ""))):
        with contextlib.suppress(OSError):
            # os.environ has the secrets that were overwritten in the process's own environment.
            os.execve(python, [*_command(python, interpreter.RESTARTED), *sys.argv[1:]], os.environ)  # noqa: S606


def candidates(tags: Iterable[str], path: str) -> Iterator[str]:
    """The programs that may fit: the newest version first, and in the order of PATH."""
    versions = sorted({interpreter.split(tag)[1] for tag in tags}, reverse=True)
    names = [*(f"python{major}.{minor}" for major, minor in versions), "python3"]
    on_path = [directory for directory in path.split(os.pathsep) if os.path.isabs(directory)]
    for name in names:
        seen = {os.path.realpath(sys.executable)}  # by name: a version manager's shims link to one program
        for directory in (*on_path, *USUAL_DIRECTORIES):
            program = os.path.join(directory, name)
            target = os.path.realpath(program)
            if target in seen or not os.path.isfile(target) or not os.access(target, os.X_OK):
                continue
            if directory in on_path or all(map(_is_protected, (directory, os.path.dirname(target), target))):
                seen.add(target)
                yield program


def _is_protected(path: str) -> bool:
    """Whether only root and this user can change it: nobody chose to trust a directory outside of PATH."""
    status = os.stat(path)
    others = 0o002 if status.st_gid == 0 else 0o022
    return status.st_uid in (0, os.geteuid()) and not status.st_mode & others


def _fits(python: str) -> bool:
    """Ask the program: it may be a 32-bit build, or pyenv's shim of a version that is not selected."""
    try:
        answer = subprocess.run(
            _command(python, interpreter.PROBE),
            env=os.environ,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            timeout=PROBE_SECONDS,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired):
        return False
    return interpreter.FITS.encode() in answer.stdout


def _command(python: str, role: str) -> list[str]:
    flags = [flag for name, flag in _FLAGS.items() if getattr(sys.flags, name)]
    return [python, *flags, "-X", f"{interpreter.OPTION}={role}", sys.argv[0]]
