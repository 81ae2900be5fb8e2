"""The steps that rotate a CA or key in a running cluster, and the files that each stage writes.

Two key pairs exist during a rotation. One signs and the other is only accepted, and these roles determine the
content of the files. A rollback therefore uses the same steps with the roles swapped.
"""

from __future__ import annotations

import dataclasses
import hashlib
import secrets
from collections.abc import Mapping, Sequence
from typing import Any

from kubeboot.base import clocks, errors, yaml_text
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.control_plane import signing_certificate
from kubeboot.components.control_plane.static_pod import PodReader
from kubeboot.components.credentials import certificates, shared_certs
from kubeboot.components.rotation import secret_encryption
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Key, Secret, Values
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap import uploaded_certs
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.pki import authority_chain, build, inspect, pem, profiles, tokens
from kubeboot.steps import files

SA, ENCRYPTION, FRONT_PROXY, CA, ETCD = "sa", "encryption", "front-proxy-ca", "ca", "etcd-ca"
SUBJECTS: Mapping[str, str] = {
    SA: "the key that signs ServiceAccount tokens",
    ENCRYPTION: "the key that encrypts Secrets in etcd",
    FRONT_PROXY: "the CA with which aggregated API servers authenticate the API server",
    CA: "the Kubernetes CA, with which all components and administrators authenticate each other",
    ETCD: "the CA of the etcd members and their clients",
}

DIRECTORY = certificates.ROTATION_DIRECTORY
"""Holds both key pairs on every control plane until the rotation has finished."""

_END = b"-----END CERTIFICATE-----\n"


@dataclasses.dataclass(frozen=True)
class Pairs:
    """The old and the new CA or key. For encryption, `key` is a whole EncryptionConfiguration."""

    old: build.KeyPair
    new: build.KeyPair

    def use(self, *, new: bool, both: bool) -> Use:
        """Select the new or the old pair as the signer. With `both`, the other pair is accepted too."""
        first, other = (self.new, self.old) if new else (self.old, self.new)
        return Use(first, (other,) if both else ())


@dataclasses.dataclass(frozen=True)
class Use:
    """The roles of the pairs: `signer` signs or encrypts, and those in `accepted` are also valid."""

    signer: build.KeyPair
    accepted: tuple[build.KeyPair, ...] = ()


def fingerprint(pair: build.KeyPair) -> str:
    """Return the digest that identifies a pair in the cluster's record. It does not reveal a random key."""
    return hashlib.sha256(pair.certificate or pair.key).hexdigest()[:32]


# File contents.


def current_pair(subject: str, shared_files: Mapping[str, bytes]) -> build.KeyPair:
    """Return the current pair from the shared files. Raise ConfigInvalid if it cannot be rotated."""
    if subject != ENCRYPTION:
        stem, public = (SA, "pub") if subject == SA else (authority_row(subject).file, "crt")
        return build.KeyPair(shared_files[f"{stem}.{public}"], shared_files[f"{stem}.key"])
    data = shared_files.get("encryption.yaml")
    if data is None:
        raise errors.ConfigInvalid(
            "this cluster does not encrypt Secrets, so there is no key to rotate",
            hint="apiServer.encryptSecrets can be set only when a cluster is created",
            reason="KB_ROTATION",
        )
    _keys(data)
    return build.KeyPair(b"", data)


def new_pair(subject: str, spec: ClusterSpec, old: build.KeyPair | None = None) -> build.KeyPair:
    """Create a new CA or key. An encryption key covers the same resources as `old`."""
    if subject == ENCRYPTION:
        resources = encrypted_resources(old) if old else (secret_encryption.SECRETS,)
        data = shared_certs.new_encryption_config(f"key-{secrets.token_hex(4)}", resources)
        return build.KeyPair(b"", data)
    key = build.new_key(spec.certificates.signing_algorithm if subject == SA else spec.certificates.algorithm)
    if subject == SA:
        return build.KeyPair(pem.encode_public_key(key.public_key()), pem.encode_key(key))
    row = authority_row(subject)
    days = spec.certificates.ca_validity_days
    certificate = build.authority(row.common_name, key, days=days, at=clocks.utc_now())
    return build.KeyPair(certificate, pem.encode_key(key))


def require_bridge(pairs: Pairs) -> None:
    """Refuse to rotate the Kubernetes CA if clients that trust only the old CA could not verify the new one.

    openssl does not count a cross-signed CA against a path length constraint, but Go does.
    """
    try:
        build.cross_signed(pairs.new.certificate, pairs.old, at=clocks.utc_now())
        build.cross_signed(pairs.old.certificate, pairs.new, at=clocks.utc_now())
        problem = (
            ""
            if inspect.allows_authorities(pem.certificates(pairs.old.certificate)[0])
            else "the CA does not allow intermediate CAs (pathlen:0)"
        )
    except ValueError as error:
        problem = f"the CA cannot be cross-signed: {error}"
    if problem:
        raise errors.ConfigInvalid(
            f"pods that trust only the current {PKI_DIR}/ca.crt could not verify API servers during the CA "
            f"rotation: {problem}",
            hint="follow https://kubernetes.io/docs/tasks/tls/manual-rotation-of-ca-certificates/, which "
            "restarts all pods in between",
            reason="KB_ROTATION",
        )


def authority_row(subject: str) -> profiles.Authority:
    """Return the CA with this name."""
    return next(row for row in profiles.AUTHORITIES if row.name == subject)


def key_id(public: bytes) -> str:
    """Return the key id that API servers and tokens use for a ServiceAccount key (PEM)."""
    return tokens.encode(hashlib.sha256(pem.spki(pem.public_keys(public)[0])).digest())


def encryption_key_name(pair: build.KeyPair) -> str:
    """Return the name of the encrypting key, which prefixes each value in etcd."""
    return str(_keys(pair.key)[0]["name"])


def encrypted_resources(pair: build.KeyPair) -> tuple[str, ...]:
    """Return the names of the encrypted resources, such as `secrets`."""
    (section,) = yaml_text.load(pair.key)["resources"]
    return tuple(section["resources"])


def _keys(data: bytes) -> list[dict[str, Any]]:
    """Return the keys of an EncryptionConfiguration. Raise ConfigInvalid if it is not in kubeboot's form.

    Users may have added resources to it.
    """
    try:
        (section,) = yaml_text.load(data)["resources"]
        first, *others = section["providers"]
        if "*" not in "".join(section["resources"]) and others == [{"identity": {}}]:
            return list(first["secretbox"]["keys"])
    except (KeyError, TypeError, ValueError):
        pass
    raise errors.ConfigInvalid(
        f"{shared_certs.ENCRYPTION_CONFIG} was edited manually: kubeboot can rotate only a single key for "
        "explicitly named resources",
        hint="rotate the key manually, as described in the Kubernetes documentation",
        reason="KB_ROTATION",
    )


def _merge_encryption(use: Use) -> bytes:
    keys = [key for pair in (use.signer, *use.accepted) for key in _keys(pair.key)]
    document = yaml_text.load(use.signer.key)
    document["resources"][0]["providers"][0]["secretbox"]["keys"] = keys
    return yaml_text.dump(document).encode()


def shared_content(subject: str, use: Use) -> dict[str, bytes]:
    """Return the files that every control plane has, by path, in the order in which they are written."""
    if subject == ENCRYPTION:
        return {shared_certs.ENCRYPTION_CONFIG: _merge_encryption(use) if use.accepted else use.signer.key}
    stem = f"{PKI_DIR}/{SA if subject == SA else authority_row(subject).file}"
    public = f"{stem}.pub" if subject == SA else f"{stem}.crt"
    bundle = b"".join(pair.certificate.rstrip() + b"\n" for pair in (use.signer, *use.accepted))
    first = authority_chain.first_certificate(use.signer.certificate)
    alone = {signing_certificate.PATH: first} if subject == CA and use.accepted else {}
    public_data = bundle if use.accepted else use.signer.certificate
    return {**alone, public: public_data, f"{stem}.key": use.signer.key}


# The steps on a control plane.


class InstallShared(Step):
    """Installs this stage's files for a CA or key. Their content is never copied to the journal.

    `reader` is a pod that reads the CAs only at startup. It is not affected by which of them signs.
    """

    subject: str
    use: Secret[Use]
    reader: PodReader | None = None

    @property
    def _content(self) -> dict[str, bytes]:
        return shared_content(self.subject, self.use.reveal())

    def check(self, view: View, values: Values) -> Check:
        changed = [path for path, data in self._content.items() if view.host.read(path) != data]
        return Drift(f"change {', '.join(changed)}", "change") if changed else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        missing = (path for path in self._content if view.host.stat(path) is None)
        restart = self.reader.undo_prepare_restart(view) if self.reader and self._changes(view.host) else ()
        return (*restart, *(undo for path in missing for undo in files.undo_path(view, path)))

    def _changes(self, host: HostView) -> bool:
        """Return whether the set of accepted CAs changes."""
        path = f"{PKI_DIR}/{authority_row(self.subject).file}.crt"
        current = host.read(path)
        if not current:
            return False
        return set(pem.certificates(current)) != set(pem.certificates(self._content[path]))

    def apply(self, target: Target, values: Values) -> None:
        if self.reader and self._changes(target.host):
            self.reader.prepare_restart(target)
        for path, data in self._content.items():
            if target.host.read(path) != data:
                stat = target.host.stat(path)
                default_mode = (
                    certificates.KEY_MODE
                    if path.endswith((".key", ".yaml"))
                    else certificates.CERTIFICATE_MODE
                )
                target.host.write(path, data, stat.mode if stat else default_mode)

    def read(self, view: View, key: Key[Secret[build.KeyPair]]) -> Secret[build.KeyPair] | None:
        """Return only the signer, so that certificates signed by any other CA are replaced."""
        return Secret(self.use.reveal().signer) if self.check(view, Values()) == Ok() else None


class Reissue(certificates.EnsureCertificate):
    """Reissues a certificate with this stage's signing CA, with a new key if another CA had signed it."""

    def apply(self, target: Target, values: Values) -> None:
        signer = values.need(certificates.AUTHORITIES[self.row.signer]).reveal()
        if not inspect.is_issued_by(target.host.read(self.files.certificate) or b"", signer.certificate):
            key = pem.encode_key(build.new_key(self.algorithm))
            target.host.write(self.files.key, key, certificates.KEY_MODE)
        super().apply(target, values)


class ReissueWithChain(Reissue):
    """Reissues the API server's certificate, followed by the signing CA cross-signed by the previous CA.

    Without `other`, the file contains only the API server's certificate.
    """

    other: Secret[build.KeyPair] | None = None

    def check(self, view: View, values: Values) -> Check:
        found = super().check(view, values)
        count = (view.host.read(self.files.certificate) or b"").count(_END)
        if not isinstance(found, Ok) or count == (2 if self.other else 1):
            return found
        return Drift(
            f"{self.files.name} {'lacks' if self.other else 'still has'} a second certificate", "change"
        )

    def apply(self, target: Target, values: Values) -> None:
        super().apply(target, values)
        leaf = (target.host.read(self.files.certificate) or b"").partition(_END)[0] + _END
        bridge = b""
        if self.other is not None:
            signer = values.need(certificates.CA).reveal()
            bridge = build.cross_signed(signer.certificate, self.other.reveal(), at=self.clock())
        target.host.write(self.files.certificate, leaf + bridge, certificates.CERTIFICATE_MODE)


class RestoreWithChain(certificates.EnsureCertificate):
    """Replaces a lost API server certificate. During a rotation, some clients trust only the other CA."""

    def apply(self, target: Target, values: Values) -> None:
        super().apply(target, values)
        pairs, current = stored_pairs(target.host), values.need(certificates.CA).reveal()
        leaf = target.host.read(self.files.certificate) or b""
        if current.key == pairs.new.key:
            signer, other = pairs.new, pairs.old
        elif current.key == pairs.old.key and authority_chain.is_bundle(current.certificate):
            signer, other = pairs.old, pairs.new
        else:
            return
        if leaf.count(_END) == 1 and signer.certificate and other.certificate and other.key:
            bridge = build.cross_signed(signer.certificate, other, at=self.clock())
            target.host.write(self.files.certificate, leaf + bridge, certificates.CERTIFICATE_MODE)


class RestoreWithSigner(certificates.EnsureCertificate):
    """Accepts only the CA that signs. In the last stage of a rotation, etcd's peers reject the other one."""

    def _problems(self, certificate: bytes, key: bytes | None, signer: build.KeyPair) -> tuple[str, ...]:
        own = (each for each in pem.blocks(signer.certificate, "") if shared_certs.is_pair(each, signer.key))
        return super()._problems(certificate, key, build.KeyPair(next(own, signer.certificate), signer.key))


class KnownAuthority(Step):
    """Provides the signing CA to later steps without storing it on the machine."""

    signer: Secret[build.KeyPair]

    def check(self, view: View, values: Values) -> Check:
        return Ok()

    def read(self, view: View, key: Key[Secret[build.KeyPair]]) -> Secret[build.KeyPair]:
        return self.signer


# Both pairs are kept until the rotation has finished.


def pair_files(pairs: Pairs) -> dict[str, bytes]:
    """Return both pairs as files."""
    halves = {
        "old.crt": pairs.old.certificate,
        "old.key": pairs.old.key,
        "new.crt": pairs.new.certificate,
        "new.key": pairs.new.key,
    }
    return {f"{DIRECTORY}/{name}": data for name, data in halves.items() if data}


def stored_pairs(host: HostView) -> Pairs:
    """Return the machine's copies of both pairs, with empty halves for the files that it lacks."""
    old, new = (
        build.KeyPair(*(host.read(f"{DIRECTORY}/{which}.{half}") or b"" for half in ("crt", "key")))
        for which in ("old", "new")
    )
    return Pairs(old, new)


def read_pairs(host: HostView, record: Rotation) -> Pairs | None:
    """Return this rotation's pairs from a control plane, or None if it has different pairs or none."""
    pairs = stored_pairs(host)
    known = (fingerprint(pairs.old), fingerprint(pairs.new)) == (record.old, record.new)
    return pairs if known and all(map(_is_intact, (pairs.old, pairs.new))) else None


def _is_intact(pair: build.KeyPair) -> bool:
    """The record has only the fingerprint of the certificate, if there is one."""
    return shared_certs.is_pair(pair.certificate, pair.key) if pair.certificate else bool(pair.key)


class KeepPairs(Step):
    """Stores both pairs on the machine, so that any workstation can resume or roll back the rotation."""

    pairs: Secret[Pairs]

    def check(self, view: View, values: Values) -> Check:
        wanted = pair_files(self.pairs.reveal())
        missing = [path for path, data in wanted.items() if view.host.read(path) != data]
        return Drift(f"write {', '.join(missing)}") if missing else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        missing = [path for path in pair_files(self.pairs.reveal()) if view.host.stat(path) is None]
        return tuple(undo for path in missing for undo in files.undo_path(view, path))

    def apply(self, target: Target, values: Values) -> None:
        for path, data in pair_files(self.pairs.reveal()).items():
            target.host.write(path, data, certificates.KEY_MODE)


class ForgetPairs(Step):
    """Removes both pairs. `kept_key` is where the old encryption key is kept for older snapshots."""

    kept_key: str = ""

    def check(self, view: View, values: Values) -> Check:
        return Drift(f"remove {DIRECTORY}/", "remove") if view.host.listdir(DIRECTORY) else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_path(view, self.kept_key) if self.kept_key else ()

    def apply(self, target: Target, values: Values) -> None:
        old = target.host.read(f"{DIRECTORY}/old.key")
        if self.kept_key and old:
            target.host.write(self.kept_key, old, certificates.KEY_MODE)
        if not signing_certificate.is_needed(target.host):
            target.host.remove(signing_certificate.PATH)
        for name in sorted(target.host.listdir(DIRECTORY), key=lambda name: name == "old.key"):
            target.host.remove(f"{DIRECTORY}/{name}")


class ForgetUploads(Step):
    """Deletes the uploaded certificates, because a joining control plane would get outdated ones."""

    def check(self, view: View, values: Values) -> Check:
        found = view.api.get("v1", "Secret", uploaded_certs.NAME, KUBE_SYSTEM)
        return Drift("delete the uploaded certificates", "remove") if found else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.api.delete("v1", "Secret", uploaded_certs.NAME, KUBE_SYSTEM)
