"""Verifies the host keys of machines, by known-hosts files, certificate authorities and pinned keys."""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import fnmatch
import functools
import hashlib
import hmac
import os
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import paramiko
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from paramiko.hostkeys import HostKeyEntry, InvalidHostKey

from kubeboot.base import errors
from kubeboot.base.quoting import arg

_FINGERPRINT = "SHA256:"
_KRL = b"SSHKRL\n\0"
_ALGORITHMS = {"ssh-rsa": ("rsa-sha2-512", "rsa-sha2-256")}
_CERTIFICATE = "-cert-v01@openssh.com"


@dataclasses.dataclass(frozen=True)
class HostKeys:
    """Which host keys to accept.

    With `pins` (public keys or SHA256 fingerprints) nothing else counts. Otherwise any key is accepted that
    ssh's `files` have for the machine; `kubeboot_files` take precedence over them, the later over the former.
    Above all of them are `cluster_files`, of which any one may have the key.
    `fallback_keys` are public keys by known-hosts name, for machines that no file has. `run_command` returns
    the output of the user's KnownHostsCommand, and `revoked_file` is a file of keys that ssh refuses.

    An unknown key is accepted and saved in `new_keys_file`, if the user's ssh does so, or accepted with
    `accept_any`, for temporary machines.
    """

    files: tuple[Path, ...] = ()
    pins: tuple[str, ...] = ()
    accept_any: bool = False
    fallback_keys: Mapping[str, tuple[str, ...]] = dataclasses.field(default_factory=dict)
    kubeboot_files: tuple[Path, ...] = ()
    run_command: Callable[[], str] | None = None
    revoked_file: Path | None = None
    new_keys_file: Path | None = None
    cluster_files: tuple[Path, ...] = ()


@dataclasses.dataclass
class EntryHosts:
    """The hosts that a run reaches before it knows their cluster.

    They are checked against the known-hosts files of all clusters. That remains so for the rest of the run,
    so that each host gets only one verdict.
    """

    files: tuple[Path, ...] = ()
    is_cluster_known: bool = True
    names: set[str] = dataclasses.field(default_factory=set)

    def files_for(self, name: str) -> tuple[Path, ...]:
        """Return the `cluster_files` for a connection to this host."""
        if not self.is_cluster_known:
            self.names.add(name)
        return self.files if name in self.names else ()


class Verifier(paramiko.MissingHostKeyPolicy):
    """Verifies one machine's host keys, by its name in known-hosts files and its `host` without a port."""

    def __init__(self, keys: HostKeys, name: str, host: str) -> None:
        self._keys, self._name, self._host = keys, name, host.lower()
        self._first_key: paramiko.PKey | None = None
        self.verified = False

    def algorithms(self) -> tuple[str, ...]:
        """Return the algorithms of the known keys, which are asked for first."""
        sources = self._sources()
        if not self._keys.pins and any(True for _ in self._with_marker(sources, _AUTHORITY)):
            return tuple(f"{kind}{_CERTIFICATE}" for kind in paramiko.Transport._preferred_keys)  # type: ignore[attr-defined]
        kinds = dict.fromkeys(key.get_name() for key in self._known_keys(sources))
        return tuple(name for kind in kinds for name in _ALGORITHMS.get(kind, (kind,)))

    def missing_host_key(self, client: paramiko.SSHClient, hostname: str, key: paramiko.PKey) -> None:
        """Called by paramiko for each host key, because its own list of keys is empty."""
        sources = self._sources()
        self.verified = False
        self._refuse_revoked(sources, key)
        known = tuple(self._known_keys(sources))
        fingerprints = tuple(pin.split()[-1] for pin in self._keys.pins if _FINGERPRINT in pin)
        if (
            key in known
            or fingerprint(key).split()[-1] in fingerprints
            or self._is_trusted(sources, key, known)
        ):
            self.verified = True
        elif self._first_key is not None and key != self._first_key:
            raise ChangedKey(key, fingerprint(self._first_key))
        elif known or fingerprints:
            expected = fingerprint(known[0]) if known else ", ".join(fingerprints)
            raise ChangedKey(key, expected, self._replace_hint())
        elif self._keys.new_keys_file:
            remember_host_key(self._keys.new_keys_file, known_hosts_line(self._name, key))
        elif not self._keys.accept_any:
            raise UnknownKey(self._name, key)
        else:
            self._first_key = key

    def _is_trusted(
        self, sources: tuple[KnownHosts, ...], key: paramiko.PKey, known: tuple[object, ...]
    ) -> bool:
        """Return whether a known CA signed the key, or it is known without the port and no other key is."""
        if self._keys.pins:
            return False
        without_port = not known and any(key in tuple(group.find(self._host)) for group in sources)
        return without_port or self._is_certified(sources, key)

    def _replace_hint(self) -> str:
        """Return how to accept the new key of a machine that was reinstalled."""
        if self._keys.pins:
            return (
                "update its pinned key: `kubeboot_host_key` in the inventory, "
                "or `ssh.hostKey` in the Cluster file"
            )
        files = filter(self._has_entry, dict.fromkeys((*self._keys.files, *self._own_files)))
        commands = [arg("ssh-keygen", "-R", self._name, "-f", file, own=True) for file in files]
        if not commands:
            return "add its new key to ~/.ssh/known_hosts"
        return f"remove its old key: {'; '.join(commands)}"

    @property
    def _own_files(self) -> tuple[Path, ...]:
        return (*self._keys.kubeboot_files, *self._keys.cluster_files)

    def _has_entry(self, file: Path) -> bool:
        return any(True for _ in read(file).find(self._name))

    def _sources(self) -> tuple[KnownHosts, ...]:
        """The entries of all files and of the user's command, those with the highest precedence last."""
        from_command = (parse(self._keys.run_command()),) if self._keys.run_command else ()
        return (*map(read, self._keys.files), *from_command, *map(read, self._own_files))

    def _known_keys(self, sources: tuple[KnownHosts, ...]) -> Iterator[paramiko.PKey]:
        """Return the accepted keys. For each type, kubeboot's own files replace what others have."""
        if self._keys.pins:
            yield from (public_key(pin) for pin in self._keys.pins if _FINGERPRINT not in pin)
            return
        ssh_count = len(sources) - len(self._own_files)
        last = len(sources) - len(self._keys.cluster_files)
        keys_by_type: dict[str, list[paramiko.PKey]] = {}
        for layer in (sources[:ssh_count], *((group,) for group in sources[ssh_count:last]), sources[last:]):
            new_keys: dict[str, list[paramiko.PKey]] = {}
            for key in (key for lines in layer for key in lines.find(self._name)):
                new_keys.setdefault(key.get_name(), []).append(key)
            keys_by_type = {**keys_by_type, **new_keys}
        yield from (key for keys in keys_by_type.values() for key in keys)
        for text in () if keys_by_type else self._keys.fallback_keys.get(self._name, ()):
            with contextlib.suppress(ValueError):  # of an unsupported type, which ssh ignores as well
                yield public_key(text)

    def _with_marker(self, sources: tuple[KnownHosts, ...], marker: str) -> Iterator[paramiko.PKey]:
        return (key for lines in sources for key in lines.find(self._name, marker))

    def _refuse_revoked(self, sources: tuple[KnownHosts, ...], key: paramiko.PKey) -> None:
        if key in tuple(self._with_marker(sources, _REVOKED)) or (
            self._keys.revoked_file and _is_revoked(self._keys.revoked_file, key)
        ):
            raise RevokedKey(key)

    def _is_certified(self, sources: tuple[KnownHosts, ...], key: paramiko.PKey) -> bool:
        """Return whether the key has a certificate for this host from a CA in a known-hosts file."""
        certificate = getattr(key, "public_blob", None)
        if certificate is None:
            return False
        text = f"{certificate.key_type} {base64.b64encode(certificate.key_blob).decode()}"
        try:
            identity = serialization.load_ssh_public_identity(text.encode())
            if not isinstance(identity, serialization.SSHCertificate):
                return False
            identity.verify_cert_signature()
            signer = identity.signature_key().public_bytes(
                serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH
            )
        except (ValueError, InvalidSignature, UnsupportedAlgorithm):
            return False
        authority = public_key(signer.decode())
        self._refuse_revoked(sources, authority)
        principals = [name.decode(errors="replace").lower() for name in identity.valid_principals]
        return (
            identity.type is serialization.SSHCertificateType.HOST
            and identity.valid_after <= time.time() < identity.valid_before
            and not identity.critical_options
            and (not principals or self._host in principals)
            and authority in tuple(self._with_marker(sources, _AUTHORITY))
        )


def _is_revoked(file: Path, key: paramiko.PKey) -> bool:
    """Whether a file of public keys, or a KRL, contains the key. An unreadable file revokes all keys."""
    line = f"{key.get_name()} {key.get_base64()}"
    try:
        data = file.read_bytes()
    except OSError:
        return True
    if not data.startswith(_KRL):
        return any(" ".join(text.split()[:2]) == line for text in data.decode(errors="replace").splitlines())
    argv = ("ssh-keygen", "-Q", "-f", str(file), "/dev/stdin")
    return subprocess.run(argv, input=line.encode(), capture_output=True, check=False).returncode != 0


def public_key(text: str) -> paramiko.PKey:
    """Parse a line of a `.pub` file; ValueError if it is not a key."""
    try:
        entry = HostKeyEntry.from_line(f"pin {text.strip()}")
    except paramiko.SSHException:
        entry = None
    if entry is None:
        raise ValueError(f"`{text}` is neither a public key nor a fingerprint (SHA256:…)")
    return entry.key


def fingerprint(key: paramiko.PKey) -> str:
    """Return a key's fingerprint as `ssh-keygen -lf` prints it."""
    digest = hashlib.sha256(key.asbytes()).digest()
    return f"{key.get_name()} {_FINGERPRINT}{base64.b64encode(digest).decode().rstrip('=')}"


def known_hosts_line(name: str, key: paramiko.PKey) -> str:
    """Return the line of a known-hosts file for a key."""
    return f"{name} {key.get_name()} {key.get_base64()}"


def remember_host_key(file: Path, line: str) -> None:
    """Append a line to a known-hosts file, durably."""
    try:
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with file.open("a", encoding="utf-8") as stream:
            stream.write(f"{line}\n")
            stream.flush()
            os.fsync(stream.fileno())
    except OSError as error:
        raise errors.ConfigInvalid(
            f"the host key cannot be saved in {file}: {(error.strerror or '').lower()}",
            hint="set XDG_STATE_HOME to a writable directory",
            reason="KB_HOST_KEY",
        ) from None


class UnknownKey(paramiko.SSHException):
    """A host key that is not known. `name` is the machine's name in known-hosts files."""

    def __init__(self, name: str, key: paramiko.PKey) -> None:
        super().__init__(name)
        self.name, self.key = name, key


class RevokedKey(paramiko.SSHException):
    """A host key that a known-hosts file marks as revoked."""

    def __init__(self, key: paramiko.PKey) -> None:
        super().__init__("revoked")
        self.key = key


class ChangedKey(paramiko.SSHException):
    """A host key that differs from the known one. `replacing` says how to accept it."""

    def __init__(self, key: paramiko.PKey, known: str, replacing: str = "") -> None:
        super().__init__(known)
        self.key, self.known, self.replacing = key, known, replacing


# Known-hosts files, read once for all machines, and matched as ssh does.
#
# `ssh-keygen -F` would need a process for each machine and file: a minute for a large fleet.

_AUTHORITY = "@cert-authority"
_REVOKED = "@revoked"


@dataclasses.dataclass(frozen=True)
class KnownHosts:
    """The entries (host names and key) by marker: those with plain names by name, and all others."""

    named: Mapping[tuple[str, str], list[str]]
    others: Mapping[str, list[str]]

    def find(self, name: str, marker: str = "") -> Iterator[paramiko.PKey]:
        """Return the keys of a host, which is `host` or `[host]:port`."""
        name = name.lower()
        yield from filter(None, map(_key, self.named.get((marker, name), ())))
        for entry in self.others.get(marker, ()):
            if _match(entry.partition(" ")[0], name) and (key := _key(entry)):
                yield key


def read(file: Path) -> KnownHosts:
    """Return a file's entries; none if it does not exist."""
    try:
        status = file.stat()
        return _read(file, status.st_mtime_ns, status.st_size)
    except OSError:
        return KnownHosts({}, {})


@functools.lru_cache(maxsize=16)
def _read(file: Path, mtime: int, size: int) -> KnownHosts:
    """Parse a file. `mtime` and `size` only invalidate the cache when the file changes."""
    return parse(file.read_text(errors="replace", encoding="utf-8"))


def parse(text: str) -> KnownHosts:
    """Parse a known-hosts file."""
    named: dict[tuple[str, str], list[str]] = {}
    patterns: dict[str, list[str]] = {}
    for fields in (line.split() for line in text.splitlines()):
        if not fields or fields[0].startswith("#"):
            continue
        marker = fields.pop(0) if fields[0].startswith("@") else ""
        names = fields[0].lower() if fields else ""
        if names.startswith("|") or set(names) & set("*?!"):
            patterns.setdefault(marker, []).append(" ".join(fields))
        else:
            for name in names.split(","):
                named.setdefault((marker, name), []).append(" ".join(fields))
    return KnownHosts(named, patterns)


def _key(line: str) -> paramiko.PKey | None:
    """Return the key of an entry; None if it is invalid, which ssh ignores as well."""
    try:
        entry = HostKeyEntry.from_line(line)
    except (InvalidHostKey, paramiko.SSHException, ValueError):
        return None
    return entry.key if entry else None


def _match(names: str, name: str) -> bool:
    """Whether an entry's names, hashed or patterns, match a host. A match of a `!` pattern excludes it."""
    if names.startswith("|1|"):
        salt, _, digest = names.removeprefix("|1|").partition("|")
        try:
            computed = hmac.digest(base64.b64decode(salt), name.encode(), hashlib.sha1)
            return hmac.compare_digest(computed, base64.b64decode(digest))
        except ValueError:
            return False
    patterns = [pattern.replace("[", "[[]") for pattern in names.lower().split(",")]
    matching = [pattern for pattern in patterns if fnmatch.fnmatchcase(name, pattern.removeprefix("!"))]
    return bool(matching) and not any(pattern.startswith("!") for pattern in matching)
