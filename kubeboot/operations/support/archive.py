"""`kubeboot support`: one archive with a machine's logs, versions and states, and no secrets.

A source that fails is reported in problems.txt; the archive still contains all other parts.
"""

from __future__ import annotations

import dataclasses
import datetime
import errno
import io
import os
import tarfile
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import quote

from kubeboot.base import errors, user_files
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import ApiView
from kubeboot.operations.support import redact
from kubeboot.operations.support.sources import SOURCES, SupportContext


@dataclasses.dataclass(frozen=True)
class SupportBundle:
    """The archive: its path, the names of its parts, and the sources that failed."""

    path: str
    parts: tuple[str, ...]
    problems: tuple[str, ...]


def pack(
    host: HostView, api: ApiView, at: datetime.datetime, path: str, *, dry_run: bool = False
) -> SupportBundle:
    """Write the archive of one machine."""
    return save(host.name, collect_parts(host, api, at), at, path, dry_run=dry_run)


def save(
    name: str, collected: tuple[dict[str, str], list[str]], at: datetime.datetime, path: str, *, dry_run: bool
) -> SupportBundle:
    """Write the archive. Only its owner can read it, and an existing file is never replaced."""
    parts, problems = collected
    if problems:
        parts["problems.txt"] = "\n".join(problems) + "\n"
    _write(path, f"kubeboot-support-{name}", parts, at, dry_run=dry_run)
    return SupportBundle(path, tuple(sorted(parts)), tuple(problems))


def collect_parts(
    host: HostView, api: ApiView, at: datetime.datetime, log_directory: Path | None = None
) -> tuple[dict[str, str], list[str]]:
    """Return the redacted text of each part by name, and the sources that failed."""
    cleaner, context = redact.Cleaner(host, api), SupportContext(host, api, at, log_directory)
    parts: dict[str, str] = {}
    problems: list[str] = []
    for source in SOURCES:
        try:
            for name, text in source(context):
                is_secret = name.removeprefix("files") in cleaner.files
                parts[name] = "(left out: its content is secret)\n" if is_secret else cleaner.clean(text)
        except (errors.KubebootError, OSError, ValueError) as error:
            source_name = source.__name__.strip("_").replace("_", " ")
            problems.append(cleaner.clean(f"{source_name}: {error}"))
    return parts, problems


def default_file_name(host: str, at: datetime.datetime) -> str:
    """Return the default file name of the archive."""
    return f"kubeboot-support-{host}-{at:%Y-%m-%dT%H-%M-%S}.tar.gz"


def _member_name(name: str) -> str:
    """Return a name that stays in the archive's directory, although machines have chosen its parts."""
    parts = (quote(part, safe="@+=:,", errors="replace").replace("..", "%2E%2E") for part in name.split("/"))
    return "/".join(part for part in parts if part not in ("", "."))


def _write(path: str, root: str, parts: Mapping[str, str], at: datetime.datetime, *, dry_run: bool) -> None:
    try:
        if dry_run:
            if os.path.lexists(path):
                raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST))
            user_files.check_writable(path)
            return
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, 0o600)
    except OSError as error:
        message = (error.strerror or "").lower()
        raise errors.UsageProblem(f"{path}: {message}", hint="specify a new file with -o") from None
    try:
        with (
            os.fdopen(descriptor, "wb") as file,
            tarfile.open(fileobj=file, mode="w:gz", compresslevel=6) as archive,
        ):
            for name, text in sorted(parts.items()):
                data = text.encode(errors="backslashreplace")
                entry = tarfile.TarInfo(_member_name(f"{root}/{name}"))
                entry.size, entry.mode, entry.mtime = len(data), 0o600, int(at.timestamp())
                archive.addfile(entry, io.BytesIO(data))
    except OSError as error:
        Path(path).unlink(missing_ok=True)
        message = f"{path}: {(error.strerror or '').lower()}"
        hint = "free some disk space (see `df -h`), or specify a file on another disk with -o"
        raise errors.KubebootError(message, hint=hint, reason="KB_OUTPUT") from None
