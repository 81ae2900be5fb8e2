"""The credentials of a cluster that does not exist yet."""

from __future__ import annotations

import dataclasses

from kubeboot.base import clocks
from kubeboot.config.spec import ClusterSpec
from kubeboot.pki import build, kubeconfig, pem, profiles, sealed, tokens

_CA = next(row for row in profiles.AUTHORITIES if row.name == "ca")
_ADMIN = next(identity for identity in profiles.IDENTITIES if identity.name == "admin")


@dataclasses.dataclass(frozen=True, repr=False)
class Credentials:
    """What the machines must agree on before any of them boots."""

    authority: build.KeyPair
    token: str
    certificate_key: str

    @property
    def ca_hash(self) -> str:
        """The value of --discovery-token-ca-cert-hash."""
        return tokens.pin(self.authority.certificate)


def generate(spec: ClusterSpec) -> Credentials:
    """Create a CA, a bootstrap token and a certificate key."""
    key, days = build.new_key(spec.certificates.algorithm), spec.certificates.ca_validity_days
    certificate = build.authority(_CA.common_name, key, days=days, at=clocks.utc_now())
    authority = build.KeyPair(certificate, pem.encode_key(key))
    return Credentials(authority, tokens.generate().text, sealed.new_key())


def admin_kubeconfig(spec: ClusterSpec, authority: build.KeyPair, endpoint: str) -> bytes:
    """Return an administrator's kubeconfig, which works as soon as the cluster runs at `endpoint`."""
    key, days = build.new_key(spec.certificates.algorithm), spec.certificates.validity_days
    certificate = build.certificate(
        _ADMIN.profile, key.public_key(), authority, days=days, at=clocks.utc_now()
    )
    return kubeconfig.encode(
        kubeconfig.Kubeconfig(
            cluster=spec.cluster_name,
            server=f"https://{endpoint}",
            authority=authority.certificate,
            user=_ADMIN.profile.common_name,
            certificate=certificate,
            key=pem.encode_key(key),
        )
    )
