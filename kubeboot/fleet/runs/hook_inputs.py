"""The digest of a hook: its playbook, and the files and environment variables that it lists."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Iterator
from pathlib import Path

from kubeboot.artifacts.cache import file_sha256
from kubeboot.base import errors, user_files
from kubeboot.config.spec import Hook

_LEFT_OUT = frozenset({".git", "__pycache__"})
"""These differ between two checkouts of one commit."""


def digest(name: str, hook: Hook, playbook: Path) -> str:
    """Return the digest. Inputs may be secrets, so scrypt makes each guess at them expensive."""
    own = file_sha256(playbook)
    if not (hook.inputs or hook.env):
        return own
    found = (each for text in hook.inputs for each in find_files(name, text).items())
    try:
        files = sorted({(relative, file_sha256(path)) for relative, path in found})
    except OSError as error:
        raise _invalid(name, error.filename, f"cannot be read: {user_files.describe(error)}") from None
    data = json.dumps([files, sorted(read_variables(name, hook).items())]).encode()
    return hashlib.scrypt(data, salt=own.encode(), n=1 << 15, r=8, p=3, maxmem=1 << 26, dklen=32).hex()


def read_variables(name: str, hook: Hook) -> dict[str, str]:
    """Return the variables' values. A pipeline leaves a missing secret empty, which no machine should get."""
    values = {variable: os.environ.get(variable, "") for variable in hook.env}
    if missing := [variable for variable, value in values.items() if not value]:
        raise errors.ConfigInvalid(
            f"hooks.{name}.env lists variables that are unset or empty: {', '.join(missing)}",
            hint="set them, or run the command with a configuration that lacks this hook",
            reason="KB_HOOK",
        )
    return values


def find_files(name: str, text: str) -> dict[str, Path]:
    """Return the files of one input, by names that do not depend on its place. Raise if there are none."""
    path = Path(text)
    try:
        # The part that exists is no pattern, even if the name of a directory has brackets.
        root = next(each for each in (path, *path.parents) if not user_files.is_missing(each))
        matches = (path,) if root == path else root.glob(str(path.relative_to(root)))
        files = {file for match in matches for file in _files(match, frozenset())}
        found = {
            file.name if file == root else str(file.relative_to(root)): file
            for file in files
            if _LEFT_OUT.isdisjoint(file.relative_to(root).parts)
        }
        problem = "has no file" if root == path else "does not exist, and matches no file"
    except (OSError, ValueError) as error:
        found, problem = {}, f"cannot be read: {error}"
    if not found:
        raise _invalid(name, text, problem)
    return found


def _invalid(name: str, path: str, problem: str) -> errors.ConfigInvalid:
    hint = "specify a readable file, a directory or a pattern, relative to the Cluster file"
    return errors.ConfigInvalid(f"hooks.{name}: the input {path} {problem}", hint=hint, reason="KB_HOOK")


def _files(path: Path, parents: frozenset[Path]) -> Iterator[Path]:
    """Yield the regular files, also behind links. A link to a parent would never end."""
    if path.is_file():
        yield path
    elif path.is_dir() and path.name not in _LEFT_OUT and (real := path.resolve()) not in parents:
        for entry in path.iterdir():
            yield from _files(entry, parents | {real})
