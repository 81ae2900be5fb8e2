"""Opens and writes backup files. Plaintext is kept only in a temporary file that has no name."""

from __future__ import annotations

import contextlib
import dataclasses
import errno
import io
import logging
import os
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO

from kubeboot.base import errors, user_files
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.backup import archive
from kubeboot.components.credentials import shared_certs
from kubeboot.operations.backup import contents
from kubeboot.operations.backup.contents import Backup
from kubeboot.pki import age

_LOG = logging.getLogger(__name__)
_ON_DISK = "/var/tmp"  # noqa: S108 - /tmp is in memory on many systems


@dataclasses.dataclass(frozen=True)
class Credentials:
    """The credentials that decrypt a backup: private keys, or else a passphrase."""

    identities: tuple[age.Identity, ...]
    ask_passphrase: Callable[[], str]
    passphrase: str = dataclasses.field(default="", repr=False)
    """A passphrase that was given in addition to the private keys, and that none of them needs."""
    warn: Callable[[str], None] = _LOG.warning


@contextlib.contextmanager
def open_backup(path: str, credentials: Credentials) -> Iterator[Backup]:
    """Decrypt and verify the whole file. Raise KB_BACKUP_KEY or KB_BACKUP if that fails."""

    keys = (credentials.identities, credentials.ask_passphrase)

    def open_key_copy(copy: bytes) -> archive.Archive:
        age.decrypt(io.BytesIO(copy), keys_archive := io.BytesIO(), *keys)
        return archive.read(keys_archive)

    with _open_source(path) as source, scratch_file() as plain:
        try:
            with scratch_errors():
                if warning := age.decrypt(source, plain, *keys, credentials.passphrase):
                    credentials.warn(f"{path} {warning}")
                content = archive.read(plain)
            backup = contents.examine(content, open_key_copy)
        except age.Forged as error:
            raise errors.KubebootError(
                f"{path} is not a usable backup: {error}",
                hint="use another backup, and find out who can write to the place where this one was stored",
                reason="KB_BACKUP",
            ) from None
        except age.WrongKey as error:
            raise errors.KubebootError(
                f"{path} cannot be decrypted: {error}",
                hint="provide its passphrase with --passphrase-file, or a private key with --identity",
                reason="KB_BACKUP_KEY",
            ) from None
        except (ValueError, OSError, OverflowError) as error:
            raise _unusable(path, error) from None
        yield backup


def with_ca_keys(backup: Backup, directory: str | None) -> Backup:
    """Add the CA keys that were offline from the user's directory. Raise if one is missing or wrong."""
    names = {path: path.removeprefix(f"{PKI_DIR}/") for path in backup.missing_keys}

    def missing(message: str) -> errors.KubebootError:
        return errors.PreflightFailed(
            f"{message}; nothing was changed",
            hint=f"use --ca-keys to specify a directory that contains {', '.join(names.values())}",
            reason="KB_CA_KEY_MISSING",
        )

    files = dict(backup.files)
    for path, name in names.items():
        if directory is None:
            raise missing(f"the backup lacks {', '.join(names)}, which a restore needs to issue certificates")
        try:
            key = user_files.read_text(f"{directory}/{name}", archive.MAX_FILE_BYTES)
        except OSError as error:
            raise missing(
                f"the CA key {directory}/{name} cannot be read: {user_files.describe(error)}"
            ) from None
        files[path] = archive.SavedFile(key.encode())
    completed = dataclasses.replace(backup, files=files, provided_keys=tuple(names))
    if names and (mismatched := shared_certs.mismatched_pairs(completed.shared_files)):
        raise errors.KubebootError(
            f"the keys in {directory} do not match the backup's {', '.join(mismatched)}; nothing was changed",
            hint="provide the unencrypted keys that the cluster used when the backup was created",
            reason="KB_PKI",
        )
    return completed


def _open_source(path: str) -> IO[bytes]:
    try:
        if Path(path).exists() and not Path(path).is_file():
            raise ValueError("it is not a regular file")
        return Path(path).open("rb")
    except (OSError, ValueError) as error:
        raise errors.KubebootError(
            f"{path} cannot be read: {_describe(error)}",
            hint="specify a backup file that this user can read",
            reason="KB_BACKUP",
        ) from None


def _unusable(path: str, error: Exception) -> errors.KubebootError:
    return errors.KubebootError(
        f"{path} is not a usable backup: {_describe(error)}",
        hint="copy it again, or use another backup; for a plain etcd snapshot, use `kubeboot etcd snapshot`",
        reason="KB_BACKUP",
    )


def _describe(error: Exception) -> str:
    return error.strerror.lower() if isinstance(error, OSError) and error.strerror else str(error)


def _is_full(error: OSError) -> bool:
    return error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


def _scratch_directory() -> str:
    use_default = os.environ.get("TMPDIR") or not os.access(_ON_DISK, os.W_OK)
    return tempfile.gettempdir() if use_default else _ON_DISK


@contextlib.contextmanager
def scratch_file() -> Iterator[IO[bytes]]:
    """Open a temporary file that disappears with this process, even if the process is killed."""
    with scratch_errors():
        file = tempfile.TemporaryFile(dir=_scratch_directory())  # noqa: SIM115 - closed below
    try:
        yield file
    finally:
        with contextlib.suppress(OSError):  # closing repeats a write that has failed
            file.close()


@contextlib.contextmanager
def scratch_errors() -> Iterator[None]:
    """Report a full disk as a lack of space for the scratch file."""
    try:
        yield
    except OSError as error:
        if not _is_full(error):
            raise
        raise errors.KubebootError(
            f"{_scratch_directory()} does not have enough space for a temporary copy of the etcd snapshot",
            hint="free some space there, or set TMPDIR to a directory on a larger disk",
            reason="KB_DISK",
        ) from None


@contextlib.contextmanager
def writing(path: str) -> Iterator[IO[bytes]]:
    """Open a file that only its owner can read, and that appears only when it is complete."""
    try:
        with user_files.replacing(path, user_files.SECRET) as file:
            yield file
    except OSError as error:
        raise _unwritable(path, error) from None


def require_directory(path: str) -> None:
    """Raise the error of `writing` if the file cannot be created, without creating it."""
    try:
        user_files.check_writable(path, user_files.SECRET)
    except OSError as error:
        raise _unwritable(path, error) from None


def _unwritable(path: str, error: OSError) -> errors.KubebootError:
    return errors.KubebootError(
        f"{path} cannot be written: {_describe(error)}",
        hint="specify a file in a directory that has enough space and that this user can write to",
        reason="KB_DISK" if _is_full(error) else "KB_OUTPUT",
    )


def extract_snapshot(backup: Backup, path: str) -> None:
    """Write the backup's snapshot as `kubeboot etcd snapshot save` would."""
    with writing(path) as file:
        file.writelines(archive.read_chunks(backup.snapshot))
