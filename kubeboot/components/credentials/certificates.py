"""The PKI of a control plane (CAs, certificates and keys), and the CA certificate of a worker.

A key is written before its certificate, and a usable key is always kept. After an interrupted run, the next
run issues the certificate for the existing key, so no process reads a mismatched pair. CAs are never
replaced.
"""

from __future__ import annotations

import dataclasses
import posixpath
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import MappingProxyType

from kubeboot.base import clocks
from kubeboot.base.paths import KUBERNETES_DIR, PKI_DIR
from kubeboot.config import endpoint
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Blocked, Check, Drift, Later, Ok, Step, Target, View
from kubeboot.engine.undo import RestoreMode, Undo
from kubeboot.engine.values import Key, Secret, Values
from kubeboot.pki import authority_chain, build, inspect, kubeconfig, pem, profiles
from kubeboot.steps import files

RENEW_DAYS = 30


def renew_days(validity_days: int) -> int:
    """Return how many days before expiry a certificate is renewed: 30, or a third of a shorter lifetime."""
    return min(RENEW_DAYS, validity_days // 3)


class EnsureCertificate(Step):
    """A certificate and its key, signed by a CA on this machine."""

    row: profiles.Certificate
    profile: profiles.Profile
    days: int
    algorithm: str = "ECDSA-P256"
    clock: clocks.Clock = dataclasses.field(default=clocks.utc_now, repr=False)

    @property
    def files(self) -> PairFiles:
        """The paths of the certificate and its key."""
        return pair_files(self.row.file)

    def check(self, view: View, values: Values) -> Check:
        certificate = view.host.read(self.files.certificate)
        if certificate is None:
            return Drift(f"create {self.files.certificate} and its key")
        signer = values.get(AUTHORITIES[self.row.signer])
        if signer is None:
            return Later(f"the CA certificate {self.row.signer}")
        problems = self._problems(certificate, view.host.read(self.files.key), signer.reveal())
        if problems:
            return Drift(f"{self.files.name} {' and '.join(problems)}", "change")
        return self.files.check_modes(view)

    def undo(self, view: View) -> Sequence[Undo]:
        return (*self.files.undo_key(view), *files.undo_path(view, self.files.certificate))

    def apply(self, target: Target, values: Values) -> None:
        signer = values.need(AUTHORITIES[self.row.signer]).reveal()
        key = ensure_key(target, self.files.key, self.algorithm)
        certificate = target.host.read(self.files.certificate)
        if certificate is None or self._problems(certificate, pem.encode_key(key), signer):
            signed = build.certificate(
                self.profile, key.public_key(), signer, days=self.days, at=self.clock()
            )
            target.host.write(self.files.certificate, signed, CERTIFICATE_MODE)
        self.files.fix_permissions(target)

    def _problems(self, certificate: bytes, key: bytes | None, signer: build.KeyPair) -> tuple[str, ...]:
        renew = renew_days(self.days)
        return inspect.problems(
            certificate, key, self.profile, signer.certificate, at=self.clock(), renew_days=renew
        )


class EnsureKeyPair(Step):
    """The ServiceAccount signing key and its public key; never replaced, because tokens depend on it."""

    algorithm: str = "ECDSA-P256"

    @property
    def files(self) -> PairFiles:
        """The paths of the key pair. The public key takes the place of the certificate."""
        return PairFiles(f"{PKI_DIR}/sa.pub", f"{PKI_DIR}/sa.key")

    def check(self, view: View, values: Values) -> Check:
        private, public = view.host.read(self.files.key), view.host.read(self.files.certificate)
        key = load_key(private)
        if key is None:
            return self._no_key(private, public)
        if public is None or not can_read(pem.public_keys, public):
            return Drift(f"create {self.files.certificate}")
        if not pem.has_public_key(public, key):
            return blocked_until_restored(f"{self.files.certificate} is not the public key of sa.key")
        return self.files.check_modes(view)

    def _no_key(self, data: bytes | None, public: bytes | None) -> Check:
        if data is not None:
            return blocked_until_restored(f"{self.files.key} is not a private key")
        if public is not None:
            return blocked_until_restored(f"{self.files.certificate} exists without sa.key")
        return Drift(f"create {self.files.key} and {self.files.certificate}")

    def undo(self, view: View) -> Sequence[Undo]:
        if can_read(pem.public_keys, view.host.read(self.files.certificate)):
            return self.files.undo_modes(view)
        return (*self.files.undo_key(view), *files.undo_path(view, self.files.certificate))

    def apply(self, target: Target, values: Values) -> None:
        key = ensure_key(target, self.files.key, self.algorithm)
        if not can_read(pem.public_keys, target.host.read(self.files.certificate)):
            target.host.write(self.files.certificate, pem.encode_public_key(key.public_key()), KEY_MODE)
        self.files.fix_permissions(target)


def site(spec: ClusterSpec, node: NodeSettings) -> profiles.CertificateSettings:
    """Return the settings that determine the names in this machine's certificates."""
    return profiles.CertificateSettings(
        node=node.name,
        address=node.address,
        service_subnet=spec.networking.service_subnet,
        dns_domain=spec.networking.dns_domain,
        control_plane_endpoint=spec.control_plane_endpoint,
        cert_sans=(
            *filter(None, (endpoint.virtual_ip(spec),)),
            *node.other_addresses,
            *spec.api_server.cert_sans,
        ),
        etcd_server_sans=(*node.other_addresses, *spec.etcd.server_cert_sans),
        etcd_peer_sans=(*node.other_addresses, *spec.etcd.peer_cert_sans),
        kubelet_sans=node.other_addresses,
        former_sans=node.former_sans,
    )


def init_steps(
    spec: ClusterSpec, node: NodeSettings, clock: clocks.Clock = clocks.utc_now
) -> tuple[Step, ...]:
    """Return the steps for the complete PKI of the first control plane."""
    pair = EnsureKeyPair(
        id="pki/sa",
        title="Create the ServiceAccount signing key",
        on=node.name,
        algorithm=spec.certificates.signing_algorithm,
    )
    roots = tuple(authority_step(row, spec, node, clock) for row in control_plane_authorities(spec))
    return (*roots, pair, *control_plane_steps(spec, node, clock))


def control_plane_steps(
    spec: ClusterSpec, node: NodeSettings, clock: clocks.Clock = clocks.utc_now
) -> tuple[Step, ...]:
    """Return the steps for the certificates that each control plane signs for itself."""
    signers = {row.name for row in control_plane_authorities(spec)}
    return certificate_steps(
        spec, node, (row for row in profiles.CERTIFICATES if row.signer in signers), clock
    )


def certificate_steps(
    spec: ClusterSpec,
    node: NodeSettings,
    rows: Iterable[profiles.Certificate],
    clock: clocks.Clock = clocks.utc_now,
    kind: Callable[..., Step] | None = None,
) -> tuple[Step, ...]:
    """Return one step for each certificate. `kind` is the step class, by default EnsureCertificate."""
    site_values, step = site(spec, node), kind or EnsureCertificate
    return tuple(_certificate(row, site_values, spec, node, clock, step) for row in rows)


def worker_steps(node: NodeSettings, authority: bytes) -> tuple[Step, ...]:
    """Return the step that installs the cluster's CA certificate (PEM), which discovery has verified."""
    title = "Install the cluster's CA certificate"
    step = EnsureCaCertificate(id="pki/ca-certificate", title=title, on=node.name, data=authority)
    return (step,)


def authority_step(
    row: profiles.Authority, spec: ClusterSpec, node: NodeSettings, clock: clocks.Clock
) -> Step:
    """Return the step that creates a CA."""
    signed = (leaf for leaf in profiles.CERTIFICATES if leaf.signer == row.name)
    return EnsureAuthority(
        id=f"pki/{row.name}",
        title=f"Create the certificate authority {row.common_name}",
        on=node.name,
        produces=frozenset({AUTHORITIES[row.name]}),
        row=row,
        leaves=tuple(pair_files(leaf.file) for leaf in signed),
        days=spec.certificates.ca_validity_days,
        algorithm=spec.certificates.algorithm,
        clock=clock,
    )


def _certificate(
    row: profiles.Certificate,
    site_values: profiles.CertificateSettings,
    spec: ClusterSpec,
    node: NodeSettings,
    clock: clocks.Clock,
    kind: Callable[..., Step],
) -> Step:
    return kind(
        id=f"pki/{row.name}",
        title=f"Issue the certificate {row.name}",
        on=node.name,
        consumes=frozenset({AUTHORITIES[row.signer]}),
        row=row,
        profile=row.profile(site_values),
        days=spec.certificates.validity_days,
        algorithm=spec.certificates.algorithm,
        clock=clock,
    )


# Shared by the steps for certificates, keys and kubeconfigs: paths, permissions and undo.

ROTATION_DIRECTORY = f"{KUBERNETES_DIR}/rotation"
KEY_MODE = 0o600
CERTIFICATE_MODE = 0o644


@dataclasses.dataclass(frozen=True)
class PairFiles:
    """The paths of a certificate (or public key) and its private key."""

    certificate: str
    key: str

    @property
    def name(self) -> str:
        """The certificate's name in the plan, such as "etcd/ca.crt"."""
        return self.certificate.removeprefix(f"{PKI_DIR}/")

    def check_modes(self, view: View) -> Check:
        """Report drift if users other than root can write the certificate or read the key."""
        problem = permission_problem(view, self.certificate, CERTIFICATE_MODE) or permission_problem(
            view, self.key, KEY_MODE
        )
        return Drift(problem, "change", no_impact=True) if problem else Ok()

    def fix_permissions(self, target: Target) -> None:
        """Correct the mode and owner. Stricter permissions are kept."""
        for path, mode in ((self.certificate, CERTIFICATE_MODE), (self.key, KEY_MODE)):
            if permission_problem(target.view, path, mode):
                target.host.chmod(path, mode)

    def undo_modes(self, view: View) -> tuple[Undo, ...]:
        """Return the undo records for corrected permissions."""
        modes = ((self.certificate, CERTIFICATE_MODE), (self.key, KEY_MODE))
        return tuple(undo for path, mode in modes for undo in undo_mode(view, path, mode))

    def undo_key(self, view: View) -> tuple[Undo, ...]:
        """Return the undo records for a new key or corrected permissions. A usable key is never copied."""
        if load_key(view.host.read(self.key)) is None:
            return files.undo_path(view, self.key)
        return undo_mode(view, self.key, KEY_MODE)


def pair_files(file: str) -> PairFiles:
    """Return the paths for a row of pki.profiles."""
    return PairFiles(f"{PKI_DIR}/{file}.crt", f"{PKI_DIR}/{file}.key")


def can_read(parse: Callable[[bytes], object], data: bytes | None) -> bool:
    """Return whether a file has valid content. A power loss can leave it empty."""
    try:
        return bool(parse(data or b""))
    except ValueError:
        return False


def load_key(data: bytes | None) -> pem.PrivateKey | None:
    """Return the private key in `data`, or None if it does not contain one."""
    try:
        return pem.private_key(data) if data else None
    except ValueError:
        return None


def ensure_key(target: Target, path: str, algorithm: str) -> pem.PrivateKey:
    """Return the key at `path`. A new key is written before any certificate is issued for it."""
    key = load_key(target.host.read(path))
    if key is not None:
        return key
    new = build.new_key(algorithm)
    target.host.write(path, pem.encode_key(new), KEY_MODE)
    return new


def permission_problem(view: View, path: str, mode: int) -> str | None:
    """Describe a wrong mode or owner. Return None if the file's mode is `mode` or stricter."""
    stat = view.host.stat(path)
    if stat is None or stat.kind != "file":
        return None
    name = posixpath.basename(path)
    if stat.mode & ~mode:
        return f"{name} has mode {stat.mode:04o} instead of {mode:04o}"
    return f"{name} belongs to user {stat.uid} instead of root" if stat.uid else None


def check_permissions(view: View, path: str) -> Check:
    """Report drift if users other than root can read the file."""
    problem = permission_problem(view, path, KEY_MODE)
    return Drift(problem, "change", no_impact=True) if problem else Ok()


def blocked_until_restored(message: str) -> Blocked:
    """Return the result for a file that the cluster depends on and that this machine cannot restore."""
    hint = "`kubeboot up` installs another machine's valid copy; without one, restore the file from a backup"
    return Blocked(message, hint=hint, reason="KB_PKI")


def undo_mode(view: View, path: str, mode: int) -> tuple[Undo, ...]:
    """Return the undo records for a corrected mode and owner, or none if both are already correct."""
    stat = view.host.stat(path)
    if stat is None or not permission_problem(view, path, mode):
        return ()
    return (RestoreMode(path, stat.mode, f"{stat.uid}:{stat.gid}"),)


AUTHORITIES: Mapping[str, Key[Secret[build.KeyPair]]] = MappingProxyType(
    {row.name: Key(f"authority/{row.name}") for row in profiles.AUTHORITIES}
)
"""Each CA's certificate and key, by its name in pki.profiles. The step `pki/<name>` produces them."""

CA = AUTHORITIES["ca"]
ETCD_AUTHORITY = next(row for row in profiles.AUTHORITIES if row.name == "etcd-ca")


def control_plane_authorities(spec: ClusterSpec) -> tuple[profiles.Authority, ...]:
    """Return the CAs on a control plane. The etcd CA is omitted if etcd runs on other machines."""
    external = spec.etcd.external is not None
    return tuple(row for row in profiles.AUTHORITIES if not (external and row == ETCD_AUTHORITY))


class EnsureAuthority(Step):
    """A certificate authority, self-signed unless an administrator has provided one.

    `leaves` are the certificates that it signs.
    """

    row: profiles.Authority
    leaves: tuple[PairFiles, ...]
    days: int
    algorithm: str = "ECDSA-P256"
    clock: clocks.Clock = dataclasses.field(default=clocks.utc_now, repr=False)

    @property
    def files(self) -> PairFiles:
        """The paths of the CA certificate and key."""
        return pair_files(self.row.file)

    def check(self, view: View, values: Values) -> Check:
        certificate, key = self._certificate(view), view.host.read(self.files.key)
        if certificate is None:
            return self._orphans(view, key) or Drift(f"create {self.files.certificate} and its key")
        if key is None:
            return Blocked(
                f"{self.files.certificate} exists without its key, so no certificates can be signed",
                hint=f"put its key at {self.files.key}; external certificate authorities are not supported",
                reason="KB_CA_KEY_MISSING",
            )
        problems = inspect.authority_problems(certificate, key, at=self.clock())
        if problems:
            blocked = blocked_until_restored(f"{self.files.certificate} {' and '.join(problems)}")
            hint = (
                "a rotation is unfinished: run `kubeboot up`; if that fails, restore the file from a backup"
            )
            is_rotating = view.host.listdir(ROTATION_DIRECTORY)
            return dataclasses.replace(blocked, hint=hint) if is_rotating else blocked
        if authority_chain.label_issuers(certificate) != certificate:
            return Drift(f"{self.files.name}: label the issuer certificates in the CA chain", "change")
        return self.files.check_modes(view)

    def _orphans(self, view: View, key: bytes | None) -> Blocked | None:
        """Return Blocked if existing certificates would not be signed by the new CA."""
        usable_private_key = load_key(key)
        if key is not None and usable_private_key is None:
            return blocked_until_restored(f"{self.files.key} is not a private key")
        renewed = self._sign(usable_private_key) if usable_private_key else b""
        for leaf in self.leaves:
            signed = view.host.read(leaf.certificate)
            if can_read(pem.certificates, signed) and not inspect.is_issued_by(signed or b"", renewed):
                return blocked_until_restored(
                    f"{self.files.certificate}, which signed {leaf.name}, is missing or damaged"
                )
        return None

    def _certificate(self, view: View) -> bytes | None:
        """Return the CA certificate, or None if the file is missing or damaged."""
        data = view.host.read(self.files.certificate)
        return data if can_read(pem.certificates, data) else None

    def undo(self, view: View) -> Sequence[Undo]:
        certificate = self._certificate(view)
        if certificate is None:
            return (*self.files.undo_key(view), *files.undo_path(view, self.files.certificate))
        if authority_chain.label_issuers(certificate) != certificate:
            return (*files.undo_path(view, self.files.certificate), *self.files.undo_modes(view))
        return self.files.undo_modes(view)

    def apply(self, target: Target, values: Values) -> None:
        key = ensure_key(target, self.files.key, self.algorithm)
        certificate = self._certificate(target.view)
        wanted = authority_chain.label_issuers(certificate or self._make(target.view, key))
        if wanted != certificate:
            target.host.write(self.files.certificate, wanted, CERTIFICATE_MODE)
        self.files.fix_permissions(target)

    def read(self, view: View, key: Key[Secret[build.KeyPair]]) -> Secret[build.KeyPair] | None:
        certificate, private = self._certificate(view), view.host.read(self.files.key)
        return Secret(build.KeyPair(certificate, private)) if certificate and private else None

    def _make(self, view: View, key: pem.PrivateKey) -> bytes:
        """Return a CA certificate for the key. Prefer a kubeconfig's copy, which other machines also have."""
        for name in ("admin", "super-admin", "kubelet") if self.row.name == "ca" else ():
            data = view.host.read(f"{KUBERNETES_DIR}/{name}.conf")
            copy = config.authority if (config := kubeconfig.decode_or_none(data)) else b""
            if not inspect.authority_problems(copy, pem.encode_key(key), at=self.clock()):
                return copy
        return self._sign(key)

    def _sign(self, key: pem.PrivateKey) -> bytes:
        return build.authority(self.row.common_name, key, days=self.days, at=self.clock())


class EnsureCaCertificate(files.FileStep):
    """The cluster's CA certificate on a worker, for its kubelet and its haproxy."""

    data: bytes = dataclasses.field(repr=False)
    path: str = f"{PKI_DIR}/ca.crt"

    def check(self, view: View, values: Values) -> Check:
        data = view.host.read(self.path)
        name = posixpath.basename(self.path)
        if data is None or not can_read(pem.certificates, data):
            return Drift(f"create {self.path}")
        present, expected = set(pem.certificates(data)), set(pem.certificates(self.data))
        if present.isdisjoint(expected):
            return _other_cluster(self.path)
        problem = permission_problem(view, self.path, CERTIFICATE_MODE)
        if problem or not expected <= present:
            return Drift(problem or f"{name} is missing one of the cluster's CA certificates", "change")
        return Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.host.write(self.path, self.data, CERTIFICATE_MODE)


def _other_cluster(path: str) -> Blocked:
    return Blocked(
        f"{path} is another cluster's CA certificate",
        hint="to move this machine to this cluster, run `kubeboot reset` on it first",
        reason="KB_OTHER_CLUSTER",
    )
