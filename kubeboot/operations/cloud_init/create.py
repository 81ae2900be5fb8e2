"""Writes the credentials and user data of a new cluster to a directory, without contacting any machine."""

from __future__ import annotations

import contextlib
import dataclasses
import os
from collections.abc import Mapping
from pathlib import Path

from kubeboot.base import errors, user_files
from kubeboot.operations.cloud_init import credentials, user_data

KUBECONFIG = "admin.conf"


@dataclasses.dataclass(frozen=True)
class Created:
    """The files of a new cluster, and its public facts."""

    endpoint: str
    ca_hash: str
    files: tuple[Path, ...]


def create(request: user_data.Request, directory: Path, *, dry_run: bool) -> Created:
    """Write all files or none. An existing file is never replaced, because a cluster may depend on it."""
    endpoint, secrets = user_data.join_endpoint(request.spec), credentials.generate(request.spec)
    texts = {
        **user_data.documents(request, secrets),
        KUBECONFIG: credentials.admin_kubeconfig(request.spec, secrets.authority, endpoint).decode(),
        "ca.crt": secrets.authority.certificate.decode(),
        "ca.key": secrets.authority.key.decode(),
        "ca-hash": f"{secrets.ca_hash}\n",
        "token": f"{secrets.token}\n",
        "certificate-key": f"{secrets.certificate_key}\n",
    }
    files = {directory / name: text for name, text in texts.items()}
    if existing := [path.name for path in files if os.path.lexists(path)]:
        raise errors.UsageProblem(
            f"{directory} already contains {', '.join(existing)}; nothing was written",
            hint="keep using those files for their cluster, or choose another directory with --to",
        )
    try:
        user_files.check_writable(directory / KUBECONFIG, parents=True)
        if not dry_run:
            directory.mkdir(0o700, parents=True, exist_ok=True)
            _write_new(files)
    except OSError as error:
        raise errors.KubebootError(
            f"cannot write to {directory}: {(error.strerror or str(error)).lower()}",
            hint="choose another directory with --to",
            reason="KB_OUTPUT",
        ) from None
    return Created(endpoint, secrets.ca_hash, tuple(files))


def _write_new(files: Mapping[Path, str]) -> None:
    with contextlib.ExitStack() as on_failure:
        for path, text in files.items():
            with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                on_failure.callback(path.unlink)
                file.write(text.encode())
        on_failure.pop_all()
