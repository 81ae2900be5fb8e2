"""Another authority or key for a running cluster: what each stage puts on a control plane.

Two pairs exist during the change. One signs, and the others are only accepted; which is which, decides the
content of the files. So the way back is the same as the way there.
"""

from __future__ import annotations

import dataclasses
import hashlib
import secrets
from collections.abc import Mapping, Sequence
from typing import Any

from kubeboot import errors, render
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
from kubeboot.pki import build, inspect, pem, profiles, tokens
from kubeboot.steps import files

SA, ENCRYPTION, FRONT_PROXY, CA, ETCD = "sa", "encryption", "front-proxy-ca", "ca", "etcd-ca"
SUBJECTS: Mapping[str, str] = {
    SA: "the key that signs ServiceAccount tokens",
    ENCRYPTION: "the key that encrypts Secrets in etcd",
    FRONT_PROXY: "the authority by which aggregated API servers know the API server",
    CA: "Kubernetes' authority, by which all components and administrators know each other",
    ETCD: "the authority of etcd's members and their clients",
}

DIRECTORY = "/etc/kubernetes/rotation"
"""Both pairs, on every control plane until the change has ended."""
_PKI = profiles.PKI_DIRECTORY
SIGNING_CERTIFICATE = f"{_PKI}/signing-ca.crt"
"""While ca.crt has two certificates: the signer's, for the controller manager, which signs with one alone."""

_END = b"-----END CERTIFICATE-----\n"


@dataclasses.dataclass(frozen=True)
class Pairs:
    """The old and the new authority or key. For encryption, `key` is a whole EncryptionConfiguration."""

    old: build.KeyPair
    new: build.KeyPair

    def use(self, *, new: bool, both: bool) -> Use:
        """The new one signs, or the old one; with `both` the other one is accepted."""
        first, other = (self.new, self.old) if new else (self.old, self.new)
        return Use(first, (other,) if both else ())


@dataclasses.dataclass(frozen=True)
class Use:
    """`signer` signs or encrypts; `accepted` are valid beside it."""

    signer: build.KeyPair
    accepted: tuple[build.KeyPair, ...] = ()


def fingerprint(pair: build.KeyPair) -> str:
    """What the record in the cluster says of a pair; a random key cannot be found by its sum."""
    return hashlib.sha256(pair.certificate or pair.key).hexdigest()[:32]


# What is in the files.


def current_pair(subject: str, shared_files: Mapping[str, bytes]) -> build.KeyPair:
    """The cluster's pair, from the files that control planes share; ConfigInvalid if it cannot be changed."""
    if subject != ENCRYPTION:
        stem, public = (SA, "pub") if subject == SA else (authority_row(subject).file, "crt")
        return build.KeyPair(shared_files[f"{stem}.{public}"], shared_files[f"{stem}.key"])
    data = shared_files.get("encryption.yaml")
    if data is None:
        raise errors.ConfigInvalid(
            "this cluster does not encrypt Secrets: there is no key to change",
            hint="apiServer.encryptSecrets is decided when a cluster is created",
            reason="KB_ROTATION",
        )
    _keys(data)
    return build.KeyPair(b"", data)


def new_pair(
    subject: str, spec: ClusterSpec, old: build.KeyPair | None = None, clock: build.Clock = build.utc_now
) -> build.KeyPair:
    """A new authority or key, which encrypts the same resources as `old`."""
    if subject == ENCRYPTION:
        resources = encrypted_resources(old) if old else (secret_encryption.SECRETS,)
        data = shared_certs.new_encryption_config(f"key-{secrets.token_hex(4)}", resources)
        return build.KeyPair(b"", data)
    key = build.new_key(spec.certificates.algorithm)
    if subject == SA:
        return build.KeyPair(pem.encode_public_key(key.public_key()), pem.encode_key(key))
    row = authority_row(subject)
    days = spec.certificates.ca_validity_days
    return build.KeyPair(build.authority(row.common_name, key, days=days, at=clock()), pem.encode_key(key))


def require_bridge(pairs: Pairs) -> None:
    """Refuse Kubernetes' authority if clients that know it alone could not verify API servers by the new one.

    openssl does not count an authority that is signed by another one against a path length, but Go does.
    """
    try:
        build.cross_signed(pairs.new.certificate, pairs.old, at=build.utc_now())
        build.cross_signed(pairs.old.certificate, pairs.new, at=build.utc_now())
        problem = (
            ""
            if inspect.allows_authorities(pem.certificates(pairs.old.certificate)[0])
            else "it allows no other authority below it (pathlen:0)"
        )
    except ValueError as error:
        problem = f"it cannot be signed by another one: {error}"
    if problem:
        raise errors.ConfigInvalid(
            f"pods that know {_PKI}/ca.crt alone could not verify API servers during its change: {problem}",
            hint="follow https://kubernetes.io/docs/tasks/tls/manual-rotation-of-ca-certificates/, which "
            "restarts all pods in between",
            reason="KB_ROTATION",
        )


def authority_row(subject: str) -> profiles.Authority:
    """The authority of this name."""
    return next(row for row in profiles.AUTHORITIES if row.name == subject)


def key_id(public: bytes) -> str:
    """The id by which API servers and tokens name a ServiceAccount key (PEM)."""
    return tokens.encode(hashlib.sha256(pem.spki(pem.public_keys(public)[0])).digest())


def encryption_key_name(pair: build.KeyPair) -> str:
    """The name of the key that encrypts; it stands before each value in etcd."""
    return str(_keys(pair.key)[0]["name"])


def encrypted_resources(pair: build.KeyPair) -> tuple[str, ...]:
    """The names of the resources that are encrypted, such as `secrets`."""
    (section,) = render.load(pair.key)["resources"]
    return tuple(section["resources"])


def _keys(data: bytes) -> list[dict[str, Any]]:
    """The keys of an EncryptionConfiguration; ConfigInvalid if it is not of the kind that kubeboot writes.

    Others may have added resources to it.
    """
    try:
        (section,) = render.load(data)["resources"]
        first, *others = section["providers"]
        if "*" not in "".join(section["resources"]) and others == [{"identity": {}}]:
            return list(first["secretbox"]["keys"])
    except (KeyError, TypeError, ValueError):
        pass
    raise errors.ConfigInvalid(
        f"{shared_certs.ENCRYPTION_CONFIG} was changed by hand: it has more than one key for named resources",
        hint="change its key by hand too, as Kubernetes' documentation says",
        reason="KB_ROTATION",
    )


def _merge_encryption(use: Use) -> bytes:
    keys = [key for pair in (use.signer, *use.accepted) for key in _keys(pair.key)]
    document = render.load(use.signer.key)
    document["resources"][0]["providers"][0]["secretbox"]["keys"] = keys
    return render.dump(document).encode()


def shared_content(subject: str, use: Use) -> dict[str, bytes]:
    """The files that every control plane has, by path, in the order in which they are written."""
    if subject == ENCRYPTION:
        return {shared_certs.ENCRYPTION_CONFIG: _merge_encryption(use) if use.accepted else use.signer.key}
    stem = f"{_PKI}/{SA if subject == SA else authority_row(subject).file}"
    public = f"{stem}.pub" if subject == SA else f"{stem}.crt"
    bundle = b"".join(pair.certificate.rstrip() + b"\n" for pair in (use.signer, *use.accepted))
    alone = {SIGNING_CERTIFICATE: use.signer.certificate} if subject == CA and use.accepted else {}
    public_data = bundle if use.accepted else use.signer.certificate
    return {**alone, public: public_data, f"{stem}.key": use.signer.key}


# The steps on a control plane.


@dataclasses.dataclass(frozen=True, kw_only=True)
class InstallShared(Step):
    """The files of an authority or key are those of this stage. Nothing of them is copied to the journal.

    `reader`: a pod that reads the authorities only when it starts. Which one of them signs is nothing to it.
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
        """Whether other authorities are accepted than before."""
        path = f"{_PKI}/{authority_row(self.subject).file}.crt"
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
        """The signer alone: what another one has signed is replaced."""
        return Secret(self.use.reveal().signer) if self.check(view, Values()) == Ok() else None


@dataclasses.dataclass(frozen=True, kw_only=True)
class Reissue(certificates.EnsureCertificate):
    """A certificate by the authority that signs in this stage. One by another gets a new key too."""

    def apply(self, target: Target, values: Values) -> None:
        signer = values.need(certificates.AUTHORITIES[self.row.signer]).reveal()
        if not inspect.is_issued_by(target.host.read(self.files.certificate) or b"", signer.certificate):
            key = pem.encode_key(build.new_key(self.algorithm))
            target.host.write(self.files.key, key, certificates.KEY_MODE)
        super().apply(target, values)


@dataclasses.dataclass(frozen=True, kw_only=True)
class ReissueWithChain(Reissue):
    """The API server's certificate, followed by the signer's own, signed by the authority from before.

    Without `other` it stands alone again.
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


@dataclasses.dataclass(frozen=True, kw_only=True)
class KnownAuthority(Step):
    """The authority that signs, for the steps after this one. Nothing of it is on the machine."""

    signer: Secret[build.KeyPair]

    def check(self, view: View, values: Values) -> Check:
        return Ok()

    def read(self, view: View, key: Key[Secret[build.KeyPair]]) -> Secret[build.KeyPair]:
        return self.signer


# Both pairs, kept until the end.


def pair_files(pairs: Pairs) -> dict[str, bytes]:
    """Both pairs as files."""
    halves = {
        "old.crt": pairs.old.certificate,
        "old.key": pairs.old.key,
        "new.crt": pairs.new.certificate,
        "new.key": pairs.new.key,
    }
    return {f"{DIRECTORY}/{name}": data for name, data in halves.items() if data}


def read_pairs(host: HostView, record: Rotation) -> Pairs | None:
    """The pairs of this change on a control plane; None if it has others, or none."""
    old, new = (
        build.KeyPair(*(host.read(f"{DIRECTORY}/{which}.{half}") or b"" for half in ("crt", "key")))
        for which in ("old", "new")
    )
    pairs = Pairs(old, new)
    known = (fingerprint(pairs.old), fingerprint(pairs.new)) == (record.old, record.new)
    return pairs if known and pairs.old.key and pairs.new.key else None


@dataclasses.dataclass(frozen=True, kw_only=True)
class KeepPairs(Step):
    """The machine has both pairs, so that the change can go on, or back, from any workstation."""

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


@dataclasses.dataclass(frozen=True, kw_only=True)
class ForgetPairs(Step):
    """Both pairs are gone. `kept_key`: where the old encryption key stays, for snapshots from before."""

    kept_key: str = ""

    def check(self, view: View, values: Values) -> Check:
        return Drift(f"remove {DIRECTORY}/", "remove") if view.host.listdir(DIRECTORY) else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_path(view, self.kept_key) if self.kept_key else ()

    def apply(self, target: Target, values: Values) -> None:
        old = target.host.read(f"{DIRECTORY}/old.key")
        if self.kept_key and old:
            target.host.write(self.kept_key, old, certificates.KEY_MODE)
        target.host.remove(SIGNING_CERTIFICATE)
        for name in sorted(target.host.listdir(DIRECTORY), key=lambda name: name == "old.key"):
            target.host.remove(f"{DIRECTORY}/{name}")


@dataclasses.dataclass(frozen=True, kw_only=True)
class ForgetUploads(Step):
    """No uploaded certificates wait for a control plane that joins: it would get old ones."""

    def check(self, view: View, values: Values) -> Check:
        found = view.api.get("v1", "Secret", uploaded_certs.NAME, KUBE_SYSTEM)
        return Drift("delete the uploaded certificates", "remove") if found else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.api.delete("v1", "Secret", uploaded_certs.NAME, KUBE_SYSTEM)
