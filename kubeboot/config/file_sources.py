"""Reads the secret content of the machines' files from the workstation's files and variables."""

from __future__ import annotations

import os
import re
from collections.abc import Container, Iterator, Mapping
from typing import TypeVar

from kubeboot.base import user_files
from kubeboot.config.problems import FieldPath, Origin, Problem, nearest_origin
from kubeboot.config.secret_settings import SECRET_NAME
from kubeboot.config.spec import ClusterSpec, MachineFile, MachineSettings

MAX_BYTES = 1 << 20
_S = TypeVar("_S", bound=MachineSettings)
_ASSIGNMENT = re.compile(r"""(?<![\w.-])([\w.-]+)["']?\s*[=:]\s*["']?([^\s"']+)""")
_TOKEN = re.compile(r"(?<![\w+/.-])(?=[\w+/-]*\d)(?=[\w+/-]*[A-Za-z])\w[\w+/-]{15,}")
_LONG_LINE = 12
_QUOTED_BYTES = 16 << 10
"""Every message is searched for each part, so the rest of a large file is left out."""


def declared(spec: ClusterSpec) -> Iterator[tuple[FieldPath, MachineSettings]]:
    """Yield the pools and hosts that have files, each with the path of its list."""
    yield from ((("pools", name, "files"), pool) for name, pool in spec.pools.items() if pool and pool.files)
    yield from ((("hosts", number, "files"), host) for number, host in enumerate(spec.hosts) if host.files)


def read(
    spec: ClusterSpec, origins: Mapping[FieldPath, Origin], own: Container[str]
) -> tuple[ClusterSpec, list[Problem]]:
    """Return the spec with the content of the sources that exist, and the problems of unreadable ones.

    Only what the user's `own` files name is read, and nothing that a cluster names.
    """
    problems: list[Problem] = []

    def read_one(at: FieldPath, file: MachineFile) -> MachineFile:
        at = (*at, "fromEnv" if file.from_env else "fromFile")
        origin = nearest_origin(at, origins)
        try:
            return (
                file.with_secret(_content(file)) if file.source and origin and origin.source in own else file
            )
        except OSError as error:
            problems.append(Problem(at, f"{file.source} cannot be read: {user_files.describe(error)}"))
            return file

    def read_all(at: FieldPath, settings: _S) -> _S:
        if not (settings and settings.files):
            return settings
        files = tuple(read_one((*at, "files", number), each) for number, each in enumerate(settings.files))
        return settings.model_copy(update={"files": files})

    pools = {name: read_all(("pools", name), pool) for name, pool in spec.pools.items()}
    hosts = tuple(read_all(("hosts", number), host) for number, host in enumerate(spec.hosts))
    given = {name: value for name, value in (("pools", pools), ("hosts", hosts)) if value}
    return spec.model_copy(update=given), problems


def _content(file: MachineFile) -> bytes | None:
    if file.from_file:
        return None if user_files.is_missing(file.from_file) else user_files.read(file.from_file, MAX_BYTES)
    return os.fsencode(os.environ.get(file.from_env or "", "")) or None


def secrets(spec: ClusterSpec) -> Iterator[str]:
    """Yield the `quotable` parts of all secret content that has been read."""
    files = (file for _, settings in declared(spec) for file in settings.files)
    return (part for file in files if file.source for part in quotable(file.data or b""))


def quotable(data: bytes) -> Iterator[str]:
    """Yield the parts of a secret that a program's log may quote. Short lines would match other text too."""
    text = "" if b"\0" in data else data[:_QUOTED_BYTES].decode(errors="replace")
    lines = [line.strip() for line in text.strip().splitlines()]
    yield from (
        each for each in lines if len(lines) == 1 or (len(each) >= _LONG_LINE and each[:5] != "-----")
    )
    yield from (value for name, value in _ASSIGNMENT.findall(text) if SECRET_NAME.search(name))
    yield from _TOKEN.findall(text)
