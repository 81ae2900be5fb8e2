"""Signatures of bundles, which `ssh-keygen -Y` creates and verifies.

The signature of FILE is in FILE.sig and covers every byte of FILE, so users can also create and verify it
with ssh-keygen alone.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from kubeboot.artifacts.api import CHUNK
from kubeboot.artifacts.bundle import HEAD_SIZE, BundleReader
from kubeboot.base import errors, user_files
from kubeboot.base.quoting import arg

NAMESPACE = "kubeboot-bundle"
"""A signature that the same key has made for another purpose, such as a Git commit, is not accepted."""

_PRINCIPAL = "kubeboot"
_MAX_FILE_SIZE = 1 << 20
_PUBLIC_KEY = re.compile(r"((?:ssh|ecdsa|sk)-[\w@.-]+)[ \t]+([A-Za-z0-9+/]+=*)(?:[ \t].*)?", re.ASCII)
_FINGERPRINT = re.compile(r"SHA256:[A-Za-z0-9+/]+")
_OPENSSH = "ssh-keygen of OpenSSH 8.1 or later"


@dataclasses.dataclass(frozen=True)
class Verified:
    """The result of a successful verification."""

    fingerprint: str
    """The fingerprint of the key that signed the bundle, as `ssh-keygen -l` prints it."""
    head: bytes = dataclasses.field(repr=False)
    """The first bytes of the signed data, for `Bundle.require_head`."""


def signature_path(bundle: Path) -> Path:
    """Return the path of a bundle's signature."""
    return Path(f"{bundle}.sig")


def require_signing_key(key: Path) -> None:
    """Raise ConfigInvalid (KB_SIGNATURE) if ssh-keygen or the key is missing, before a long download."""
    _ssh_keygen()
    _read(key, "the signing key", "specify a private SSH key; `ssh-keygen -t ed25519` creates one")


def sign(bundle: Path, key: Path) -> Path:
    """Sign a bundle and return the signature's path. ssh-keygen prompts for the passphrase, if any."""
    command = (_ssh_keygen(), "-Y", "sign", "-n", NAMESPACE, "-f", str(key))
    with BundleReader(bundle).open() as file:
        result = subprocess.run(command, stdin=file, capture_output=True, check=False)
    if result.returncode:
        raise _error(
            f"bundle {bundle} was written, but it could not be signed with {key}",
            f"specify a private SSH key that only you can read; signing needs {_OPENSSH}",
            result.stderr.decode(errors="replace").strip(),
        )
    path = signature_path(bundle)
    try:
        user_files.replace(path, result.stdout)
    except OSError as error:
        raise _error(f"{path} cannot be written: {error.strerror}") from None
    return path


def verify(bundle: Path, key_file: Path) -> Verified:
    """Verify that a key in `key_file` has signed the bundle; raise ConfigInvalid (KB_SIGNATURE) if not."""
    signers = _allowed_signers(key_file)
    identity = BundleReader(bundle).identity()
    signature = _read(
        signature_path(bundle),
        "a bundle key is configured, but the signature",
        "copy the .sig file together with the bundle, or sign the bundle:"
        f" ssh-keygen -Y sign -n {NAMESPACE} -f PRIVATE_KEY {arg(bundle, own=True)}",
    )
    return _verify(bundle, key_file, signers, signature, (identity, bundle.stat().st_ctime_ns))


@functools.lru_cache(maxsize=1)
def _verify(bundle: Path, key_file: Path, signers: str, signature: str, file_state: object) -> Verified:
    """Run ssh-keygen. A command opens its bundle several times, so the result is cached by `file_state`."""
    try:
        with tempfile.TemporaryDirectory(prefix="kubeboot-") as directory:
            signers_file, signature_file = Path(directory, "allowed_signers"), Path(directory, "signature")
            signers_file.write_text(signers, encoding="utf-8")
            signature_file.write_bytes(signature.encode())
            files = ("-f", str(signers_file), "-s", str(signature_file))
            command = (_ssh_keygen(), "-Y", "verify", "-n", NAMESPACE, "-I", _PRINCIPAL, *files)
            status, output, head = _run_with_bundle(command, bundle)
    except OSError as error:
        raise _error(f"the signature of bundle {bundle} cannot be verified: {error}") from None
    fingerprint = _FINGERPRINT.search(output)
    if status or fingerprint is None:
        raise _error(
            f"bundle {bundle} has no valid signature from a key in {key_file}: the bundle or its signature"
            " was modified, or a different key signed it",
            "copy the bundle and its .sig file again from a source that you trust, and check the key;"
            f" verification needs {_OPENSSH}",
            output,
        )
    return Verified(fingerprint.group(), head)


def _run_with_bundle(command: tuple[str, ...], bundle: Path) -> tuple[int, str, bytes]:
    """Run a command with the bundle as its input. Return its status, its output and the first bytes sent."""
    with BundleReader(bundle).open() as file, tempfile.TemporaryFile() as output:
        head = file.read(HEAD_SIZE)
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=output)
        # ssh-keygen exits without reading its input if the signature is malformed.
        with contextlib.suppress(BrokenPipeError), process:
            if process.stdin is not None:
                process.stdin.write(head)
                shutil.copyfileobj(file, process.stdin, CHUNK)
        status = process.wait()
        output.seek(0)
        return status, output.read().decode(errors="replace").strip(), head


def _allowed_signers(key_file: Path) -> str:
    """Convert a file of public keys to ssh-keygen's format. Errors never quote it: it may be private."""
    hint = "specify a file with OpenSSH public keys, one per line, such as the .pub file of the signing key"
    lines = _read(key_file, "the bundle key", hint).splitlines()
    signers = []
    for number, line in enumerate(map(str.strip, lines), start=1):
        if key := _PUBLIC_KEY.fullmatch(line):
            signers.append(f"{_PRINCIPAL} {key[1]} {key[2]}\n")
        elif line and not line.startswith("#"):
            raise _error(f"line {number} of the bundle key {key_file} is not an OpenSSH public key", hint)
    if not signers:
        raise _error(f"the bundle key {key_file} contains no public key", hint)
    return "".join(signers)


def _read(path: Path, subject: str, hint: str) -> str:
    try:
        return user_files.read_text(path, _MAX_FILE_SIZE)
    except OSError as error:
        raise _error(f"{subject} {path} cannot be read: {error.strerror}", hint) from None


def _ssh_keygen() -> str:
    if (path := shutil.which("ssh-keygen")) is None:
        raise _error(
            "ssh-keygen is not installed, and kubeboot needs it to create and verify signatures",
            f"install {_OPENSSH}: the package is named openssh-client or openssh",
        )
    return path


def _error(message: str, hint: str | None = None, output: str | None = None) -> errors.ConfigInvalid:
    return errors.ConfigInvalid(message, hint=hint, reason="KB_SIGNATURE", output=output)
