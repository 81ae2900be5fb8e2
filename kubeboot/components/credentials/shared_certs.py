"""The certificates and the encryption key that all control planes share."""

from __future__ import annotations

import base64
import functools
import secrets
from collections.abc import Mapping, Sequence

from kubeboot.base import errors, yaml_text
from kubeboot.base.paths import PKI_DIR
from kubeboot.base.quoting import arg
from kubeboot.components.credentials import certificates
from kubeboot.components.credentials.certificates import PairFiles, can_read
from kubeboot.components.etcd import local_member
from kubeboot.config import derived
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Blocked, Check, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Key, Secret, Values
from kubeboot.pki import build, pem, profiles, sealed
from kubeboot.steps import files
from kubeboot.steps.restarts import API_SERVER, has_api_server

SA = ("sa.pub", "sa.key")


class EnsureSharedPair(Step):
    """A certificate (or public key) and its private key are the same as on the other control planes."""

    files: PairFiles
    pair: Secret[build.KeyPair]
    what: str
    replaces: bool = False
    """A comparison of all machines has found this pair valid, and an earlier step keeps the other one."""

    def check(self, view: View, values: Values) -> Check:
        shared = self.pair.reveal()
        present = (view.host.read(self.files.certificate) or None, view.host.read(self.files.key) or None)
        expected = (shared.certificate, shared.key)
        differs = any(
            data is not None and data.strip() != expected_data.strip()
            for data, expected_data in zip(present, expected, strict=True)
        )
        if differs and not self.replaces:
            return _differs(view, self.what, (self.files.certificate, self.files.key))
        if differs or None in present:
            return Drift(f"install {self.files.certificate} and its key")
        return self.files.check_modes(view)

    def undo(self, view: View) -> Sequence[Undo]:
        created = (*files.undo_path(view, self.files.key), *files.undo_path(view, self.files.certificate))
        exists = view.host.stat(self.files.certificate) and view.host.stat(self.files.key)
        return self.files.undo_modes(view) if exists else created

    def apply(self, target: Target, values: Values) -> None:
        shared = self.pair.reveal()
        modes = (certificates.KEY_MODE, certificates.CERTIFICATE_MODE)
        if self.replaces and self.files.certificate.endswith(".pub"):  # as the first control plane has it
            modes = (certificates.KEY_MODE, certificates.KEY_MODE)
        for path, data, mode in (
            (self.files.key, shared.key, modes[0]),
            (self.files.certificate, shared.certificate, modes[1]),
        ):
            if (target.host.read(path) or b"").strip() != data.strip():
                target.host.write(path, data, mode)
        self.files.fix_permissions(target)

    def read(self, view: View, key: Key[Secret[build.KeyPair]]) -> Secret[build.KeyPair] | None:
        exists = view.host.read(self.files.certificate) and view.host.read(self.files.key)
        return self.pair if exists else None


def _differs(view: View, what: str, paths: Sequence[str]) -> Blocked:
    """Only `up` can judge the keys of a server. Other machines may have the last copy of someone's key."""
    hint = "run `kubeboot up` for all machines, which compares their keys with the cluster"
    if not any(map(view.host.stat, (API_SERVER, local_member.manifest_path(local_member.ETCD)))):
        moves = (f"`sudo mv {arg(path)} {arg(path)}.replaced`" for path in paths if view.host.stat(path))
        hint = (
            f"on {view.host.name}, keep the files with {' and '.join(moves)}; then run the same command again"
        )
    return Blocked(f"this machine's {what} differs from the cluster's", hint=hint, reason="KB_KEYS_DIFFER")


def steps(node: str, given: Mapping[str, bytes]) -> tuple[EnsureSharedPair, ...]:
    """Return the steps for the given CAs and ServiceAccount key, with the first control plane's step ids."""
    roots = tuple(authority_step(node, row, given) for row in _rows(given))
    if SA[1] not in given:
        return roots
    sa = EnsureSharedPair(
        id="pki/sa",
        title="Install the ServiceAccount signing key",
        on=node,
        files=PairFiles(*(f"{PKI_DIR}/{name}" for name in SA)),
        pair=Secret(build.KeyPair(*(given[name] for name in SA))),
        what="ServiceAccount signing key",
    )
    return (*roots, sa)


def _rows(given: Mapping[str, bytes]) -> tuple[profiles.Authority, ...]:
    """Return the CAs in `given`. The CA of an external etcd is not shared."""
    return tuple(row for row in profiles.AUTHORITIES if f"{row.file}.key" in given)


def authority_step(node: str, row: profiles.Authority, given: Mapping[str, bytes]) -> EnsureSharedPair:
    """Return the step that installs a shared CA."""
    return EnsureSharedPair(
        id=f"pki/{row.name}",
        title=f"Install the certificate authority {row.common_name}",
        on=node,
        produces=frozenset({certificates.AUTHORITIES[row.name]}),
        files=certificates.pair_files(row.file),
        pair=Secret(build.KeyPair(given[f"{row.file}.crt"], given[f"{row.file}.key"])),
        what=f"certificate authority {row.common_name}",
    )


def mismatched_pairs(given: Mapping[str, bytes]) -> tuple[str, ...]:
    """Return the certificates that do not match their keys, after an incomplete copy or tampering."""
    pairs = [(f"{row.file}.crt", f"{row.file}.key") for row in _rows(given)]
    mismatches = tuple(crt for crt, key in pairs if not _matches(given[crt], given[key]))
    return mismatches if _has_public_key(*(given[name] for name in SA)) else (*mismatches, SA[0])


@functools.lru_cache(maxsize=64)
def is_pair(public: bytes, key: bytes) -> bool:
    """Return whether a certificate or a public key belongs to a private key."""
    return _matches(public, key) or _has_public_key(public, key)


def _has_public_key(public: bytes, key: bytes) -> bool:
    is_readable = can_read(pem.public_keys, public) and can_read(pem.private_key, key)
    return is_readable and pem.has_public_key(public, pem.private_key(key))


def _matches(certificate: bytes, key: bytes) -> bool:
    if unreadable_half(build.KeyPair(certificate, key)) is not None:
        return False
    public = pem.certificates(certificate)[0].public_key()
    return pem.spki(public) == pem.spki(pem.private_key(key).public_key())  # type: ignore[arg-type]


def unreadable_half(pair: build.KeyPair) -> str | None:
    """Return the extension of the damaged file of a pair (`crt` or `key`), or None if both are readable."""
    if not can_read(pem.certificates, pair.certificate):
        return "crt"
    return None if can_read(pem.private_key, pair.key) else "key"


# The key with which API servers encrypt Secrets in etcd. It is created once, for all control planes.

ENCRYPTION_CONFIG = derived.ENCRYPTION_CONFIG
ID = "pki/encryption"
KEY = 32
"""The size in bytes of a key for secretbox (XSalsa20 and Poly1305)."""


class EnsureEncryption(Step):
    """The API server's EncryptionConfiguration, never replaced. `given` comes from other control planes.

    It is not created once an API server has run: Secrets that were encrypted with a lost key are lost, and
    other API servers could not read what this one encrypts.
    """

    given: Secret[bytes] | None = None
    replaces: bool = False
    """An earlier step installs `given` in place of another file."""

    def check(self, view: View, values: Values) -> Check:
        current = view.host.read(ENCRYPTION_CONFIG)
        if not current:
            return self._check_missing(view)
        if self.given is not None and current.strip() != self.given.reveal().strip():
            if self.replaces:
                return Drift(f"install {ENCRYPTION_CONFIG}", "change")
            return _differs(view, "encryption key", (ENCRYPTION_CONFIG,))
        problem = certificates.permission_problem(view, ENCRYPTION_CONFIG, certificates.KEY_MODE)
        return Drift(problem, "change") if problem else Ok()

    def _check_missing(self, view: View) -> Check:
        if self.given is not None:
            return Drift(f"install {ENCRYPTION_CONFIG}")
        if has_api_server(view.host):
            return Blocked(
                f"the cluster already exists, but {ENCRYPTION_CONFIG} is missing",
                hint="copy it from another control plane or a backup; whether Secrets are encrypted "
                "(apiServer.encryptSecrets) is decided when a cluster is created",
                reason="KB_PKI",
            )
        return Drift(f"create {ENCRYPTION_CONFIG}")

    def undo(self, view: View) -> Sequence[Undo]:
        if view.host.stat(ENCRYPTION_CONFIG) is None:
            return files.undo_path(view, ENCRYPTION_CONFIG)
        return certificates.undo_mode(view, ENCRYPTION_CONFIG, certificates.KEY_MODE)

    def apply(self, target: Target, values: Values) -> None:
        if not target.host.read(ENCRYPTION_CONFIG):
            data = new_encryption_config() if self.given is None else self.given.reveal()
            target.host.write(ENCRYPTION_CONFIG, data, certificates.KEY_MODE)
        if certificates.permission_problem(target.view, ENCRYPTION_CONFIG, certificates.KEY_MODE):
            target.host.chmod(ENCRYPTION_CONFIG, certificates.KEY_MODE)


def new_encryption_config(name: str = "key1", resources: Sequence[str] = ("secrets",)) -> bytes:
    """Return an EncryptionConfiguration with a new key. Unencrypted Secrets stay readable."""
    key = base64.b64encode(secrets.token_bytes(KEY)).decode()
    providers = [{"secretbox": {"keys": [{"name": name, "secret": key}]}}, {"identity": {}}]
    document = {
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": [{"resources": [*resources], "providers": providers}],
    }
    return yaml_text.dump(document).encode()


def encryption_steps(
    spec: ClusterSpec, node: NodeSettings, given: Mapping[str, bytes] | None = None
) -> tuple[Step, ...]:
    """Return the step if the cluster encrypts Secrets. Without `given`, the step creates a new key."""
    if not spec.api_server.encrypt_secrets:
        return ()
    if given is None:
        return (EnsureEncryption(id=ID, title="Create the encryption key for Secrets", on=node.name),)
    return (install_encryption_step(node.name, _encryption_config(given)),)


def install_encryption_step(node: str, config: bytes) -> EnsureEncryption:
    """Return the step that installs the EncryptionConfiguration of the other control planes."""
    title = "Install the encryption key for Secrets"
    return EnsureEncryption(id=ID, title=title, on=node, given=Secret(config))


def _encryption_config(given: Mapping[str, bytes]) -> bytes:
    if sealed.ENCRYPTION_CONFIG not in given:
        raise errors.KubebootError(
            f"this cluster encrypts Secrets, but {sealed.ENCRYPTION_CONFIG} is not among the shared "
            "certificates",
            hint="run `kubeboot certs upload` on a control plane that has this file",
            reason="KB_NO_CERTIFICATES",
        )
    return given[sealed.ENCRYPTION_CONFIG]
