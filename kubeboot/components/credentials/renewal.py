"""The certificates on a machine, the component that renews each one, and their renewal by kubeboot."""

from __future__ import annotations

import base64
import dataclasses
import datetime
import posixpath
from collections.abc import Iterator, Sequence
from typing import Literal

from kubeboot.base import clocks
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.credentials import certificate_timer, certificates
from kubeboot.components.kubelet import certificate as kubelet_certificate
from kubeboot.engine.step import Blocked, Check, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Secret, Values
from kubeboot.host.api import HostView
from kubeboot.pki import build, inspect, kubeconfig, pem, profiles
from kubeboot.steps import files

Renewer = Literal["timer", "kubelet", "nobody"]

_NAMES = {f"{PKI_DIR}/{row.file}.crt": row.name for row in (*profiles.AUTHORITIES, *profiles.CERTIFICATES)}
_DIRECTORIES = (PKI_DIR, *sorted({posixpath.dirname(path) for path in _NAMES} - {PKI_DIR}))
_KUBELETS = {
    "kubelet": kubelet_certificate.CURRENT_LINK,
    "kubelet-server": kubelet_certificate.SERVER_LINK,
}
"""The certificates that the kubelet renews itself."""


@dataclasses.dataclass(frozen=True)
class MachineCertificate:
    """A certificate on this machine, in a separate file or embedded in a kubeconfig.

    `data` is empty if the file is damaged. `signer` is the name of the issuing CA, if that CA is on this
    machine. `has_signer_key` is true if the CA's key is also on this machine.
    """

    name: str
    path: str
    data: bytes = dataclasses.field(repr=False)
    signer: str = ""
    has_signer_key: bool = False

    @property
    def is_authority(self) -> bool:
        """Whether this is a CA certificate. A damaged one is recognized by its file name."""
        return (
            inspect.is_authority(pem.certificates(self.data)[0])
            if self.data
            else self.path.endswith("ca.crt")
        )

    @property
    def key_path(self) -> str:
        """The path of the private key. For a kubeconfig, this is the kubeconfig itself."""
        return f"{self.path.removesuffix('.crt')}.key" if self.path.endswith(".crt") else self.path

    @property
    def renewer(self) -> Renewer:
        """The component that renews the certificate before it expires."""
        if self.path in _KUBELETS.values():
            return "kubelet"
        return "timer" if self.has_signer_key and not self.is_authority else "nobody"


def read_certificates(host: HostView) -> tuple[MachineCertificate, ...]:
    """Return the cluster's certificates on this machine: in the PKI, in kubeconfigs, and the kubelet's."""
    found = tuple(_read_all(host))
    authorities = {row.name: host.read(f"{PKI_DIR}/{row.file}.crt") or b"" for row in profiles.AUTHORITIES}
    keys = {row.name for row in profiles.AUTHORITIES if host.stat(f"{PKI_DIR}/{row.file}.key")}

    def with_signer(certificate: MachineCertificate) -> MachineCertificate:
        signers = (name for name, data in authorities.items() if inspect.is_issued_by(certificate.data, data))
        signer = next(signers, "")
        return dataclasses.replace(certificate, signer=signer, has_signer_key=signer in keys)

    return tuple(map(with_signer, found))


def _read_all(host: HostView) -> Iterator[MachineCertificate]:
    paths = (f"{directory}/{name}" for directory in _DIRECTORIES for name in host.listdir(directory))
    for path in sorted(path for path in paths if path.endswith(".crt")):
        name = _NAMES.get(path, path.removeprefix(f"{PKI_DIR}/").removesuffix(".crt"))
        yield from _read(name, path, host.read(path))
    for identity in profiles.IDENTITIES:
        yield from _read_kubeconfig(identity, host.read(identity.path))
    for name, path in _KUBELETS.items():
        yield from _read(name, path, host.read(path))


def _read_kubeconfig(identity: profiles.Identity, data: bytes | None) -> Iterator[MachineCertificate]:
    """Yield the embedded certificate, or nothing if the kubeconfig refers to a certificate file."""
    try:
        config = kubeconfig.decode(data) if data is not None else None
    except ValueError:
        config = kubeconfig.Kubeconfig("", "", b"", certificate=b"damaged")
    if config is not None and config.certificate:
        yield from _read(f"{identity.name}.conf", identity.path, config.certificate)


def _read(name: str, path: str, data: bytes | None) -> Iterator[MachineCertificate]:
    if data is not None:
        yield MachineCertificate(name, path, b"" if isinstance(inspect.read(data), str) else data)


# Remaining validity, and the thresholds for warnings and errors.


@dataclasses.dataclass(frozen=True)
class Remaining:
    """Remaining validity. Action is needed when `days` falls below `warning` or `error`.

    `starts` may be in the future, if a clock was ahead when it was signed.
    """

    starts: datetime.datetime
    expires: datetime.datetime
    days: float
    warning: float
    error: float


def remaining(certificate: MachineCertificate, at: datetime.datetime) -> Remaining | None:
    """Return the remaining validity, or None for a damaged certificate."""
    if not certificate.data:
        return None
    parsed = pem.certificates(certificate.data)[0]
    life = _days(parsed.not_valid_after_utc - parsed.not_valid_before_utc)
    warning = {
        "timer": life * certificate_timer.OVERDUE,
        "kubelet": min(30.0, life * 0.08),
        "nobody": min(60.0, life / 3),
    }[certificate.renewer]
    expires = parsed.not_valid_after_utc
    starts = parsed.not_valid_before_utc
    return Remaining(starts, expires, _days(expires - at), warning, min(7.0, life / 20))


def _days(time: datetime.timedelta) -> float:
    return time / datetime.timedelta(days=1)


# `kubeboot certs renew`


class RenewCertificate(Step):
    """A successor of `certificate`, with the same key, subject and names."""

    certificate: MachineCertificate
    signer: Secret[build.KeyPair]
    days: int
    clock: clocks.Clock = dataclasses.field(default=clocks.utc_now, repr=False)

    def check(self, view: View, values: Values) -> Check:
        pair, path = self._pair(view.host), self.certificate.path
        try:
            leaf = pem.certificates(pair.certificate)[0]
        except ValueError:
            return certificates.blocked_until_restored(f"{path} is not a readable certificate")
        if not inspect.matches_key(leaf, pair.key):
            return Blocked(
                f"{path} does not match its private key",
                hint="repeat the command that set up this machine to issue a new certificate",
                reason="KB_PKI",
            )
        return Drift(f"renew {path}", "change") if pair.certificate == self.certificate.data else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_path(view, self.certificate.path)

    def apply(self, target: Target, values: Values) -> None:
        path, old = self.certificate.path, self._pair(target.host).certificate
        new = build.renewed(old, self.signer.reveal(), days=self.days, at=self.clock())
        data, stat = target.host.read(path) or b"", target.host.stat(path)
        if self.certificate.key_path == path:
            new = data.replace(base64.b64encode(old), base64.b64encode(new))
        if stat is not None:
            target.host.write(path, new, stat.mode, f"{stat.uid}:{stat.gid}")

    def _pair(self, host: HostView) -> build.KeyPair:
        """Return the current certificate and its key."""
        data = host.read(self.certificate.path) or b""
        if self.certificate.key_path != self.certificate.path:
            return build.KeyPair(data, host.read(self.certificate.key_path) or b"")
        config = kubeconfig.decode_or_none(data)
        return build.KeyPair(config.certificate, config.key) if config else build.KeyPair(b"", b"")
