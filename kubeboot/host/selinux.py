"""SELinux labels for the files and directories that kubeboot creates.

A new file inherits the label of its directory, and keeps it when it is renamed. The policy's label for its
path is often another one. So every write ends with restorecon, by the same shell functions on local and
remote machines. Without SELinux they start no process.
"""

from __future__ import annotations

import re
from pathlib import Path

from kubeboot.host.command import NOT_FOUND_STATUS, Command, Query
from kubeboot.host.commands import sh

ENFORCE = "/sys/fs/selinux/enforce"
"""Exists where SELinux is enabled, whether it is enforcing or permissive."""

FUNCTIONS = f"""\
label() {{ # PATH...
    [ -e {ENFORCE} ] && command -v restorecon >/dev/null || return 0
    restorecon -i -- "$@"
}}
make_folder() {{ # FOLDER/: create it and its parents; each is labelled before anything is created in it
    [ ! -d "$1" ] || return 0
    [ ! -e {ENFORCE} ] || make_folder "${{1%/*/}}/" || return
    mkdir -p -- "$1" && label "$1"
}}
"""

_LABEL = f'{FUNCTIONS}label "$@"\n'
_MAKE_PARENTS = f'{FUNCTIONS}umask 022\nmake_folder "${{1%/*}}/"\n'
_WOULD_RELABEL = re.compile(r"^Would relabel (.+) from \S+ to \S+$", re.MULTILINE)


def is_enabled() -> bool:
    """Return whether SELinux is enabled on this machine."""
    return Path(ENFORCE).exists()


def make_parents(path: str) -> Command:
    """Create and label the missing parent directories of a path."""
    return Command(sh("make parents", _MAKE_PARENTS, path))


def restore_labels(paths: tuple[str, ...]) -> Command:
    """Give these paths the labels of the policy, but not what is below them."""
    return Command(sh("restorecon", _LABEL, *paths))


def find_mislabelled(paths: tuple[str, ...]) -> Query[tuple[str, ...]]:
    """Query the existing paths whose label differs from the policy."""
    return Query(
        ("restorecon", "-i", "-n", "-v", "--", *paths),
        lambda out: tuple(_WOULD_RELABEL.findall(out.decode(errors="replace"))),
        if_absent=((),),
        absent_statuses=(NOT_FOUND_STATUS,),
    )
