"""Keeps Cilium's CA and certificates, which the chart generates anew whenever it cannot look them up.

The CA is not passed to Helm as a value, so its key stays in Secrets. Instead, the chart's new certificates
are replaced by the earlier ones, or signed again by the earlier CA.
"""

from __future__ import annotations

import base64
import dataclasses
import datetime
import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ed25519

from kubeboot.base.yaml_text import to_base64
from kubeboot.cluster.charts import addon_certificates, chart_certificates
from kubeboot.components.optional_addons.ownership import has_label
from kubeboot.config import cilium
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.addon_records import ObjectKey
from kubeboot.pki import pem

RENEWAL = datetime.timedelta(days=addon_certificates.WARNING_DAYS)
AUTHORITY = ObjectKey("v1", "Secret", "cilium-ca", cilium.NAMESPACE)
_SAME_LIFETIME = datetime.timedelta(hours=2)
"""Helm counts days, which may include a change of the clocks."""

Earlier = Callable[[ObjectKey], Iterable[Object]]
"""Yields the earlier versions of a Secret, the most trusted first."""


def _load_key(text: str) -> Any:  # noqa: ANN401 - a user's CA may have any kind of key
    return serialization.load_pem_private_key(
        base64.b64decode(text), None, unsafe_skip_rsa_key_validation=True
    )


@dataclasses.dataclass(frozen=True)
class _Pair:
    """A certificate, and the base64 texts of it and of its key."""

    certificate: x509.Certificate
    text: str
    key: str = dataclasses.field(repr=False)

    @classmethod
    def of(cls, secret: Object, prefix: str) -> _Pair | None:
        """Return None unless the Secret has a certificate with its key."""
        text, key = (str((secret.get("data") or {}).get(f"{prefix}.{end}")) for end in ("crt", "key"))
        try:
            certificate = pem.certificates(base64.b64decode(text))[0]
            public = _load_key(key).public_key()
        except (TypeError, ValueError, UnsupportedAlgorithm):
            return None
        return cls(certificate, text, key) if public == certificate.public_key() else None

    @property
    def lifetime(self) -> datetime.timedelta:
        return self.certificate.not_valid_after_utc - self.certificate.not_valid_before_utc

    @property
    def renewal(self) -> datetime.datetime:
        """When it is due for renewal, which is before `doctor` warns of it."""
        return self.certificate.not_valid_after_utc - min(RENEWAL, self.lifetime / 2)

    def is_signed_by(self, authority: _Pair) -> bool:
        try:
            self.certificate.verify_directly_issued_by(authority.certificate)
        except (ValueError, TypeError, InvalidSignature):
            return False
        return True

    def can_replace(self, new: _Pair) -> bool:
        has_same_names = chart_certificates.names(self.text) == chart_certificates.names(new.text)
        return has_same_names and abs(self.lifetime - new.lifetime) < _SAME_LIFETIME

    def signed_by(self, authority: _Pair, lifetime: datetime.timedelta) -> _Pair:
        """Return the same key and names in a new certificate."""
        own, key = self.certificate, _load_key(authority.key)
        start = datetime.datetime.now(datetime.UTC)
        dates = start, start + lifetime
        builder = x509.CertificateBuilder(
            authority.certificate.subject, own.subject, own.public_key(), x509.random_serial_number(), *dates
        )
        for each in pem.extensions(own):
            if not isinstance(each.value, x509.AuthorityKeyIdentifier):
                builder = builder.add_extension(each.value, each.critical)
        if identifier := pem.extension(authority.certificate, x509.SubjectKeyIdentifier):
            issuer = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier)
            builder = builder.add_extension(issuer, critical=False)
        signed = builder.sign(key, None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256())
        return _Pair(signed, to_base64(pem.encode_certificate(signed)), self.key)


@dataclasses.dataclass
class Keeper:
    """Restores the certificates of one rendering. `given`: the strings in the values, which stay."""

    earlier: Earlier
    given: Collection[str] = dataclasses.field(repr=False)
    is_authority_given: bool
    now: datetime.datetime
    renewal: datetime.datetime | None = None
    """When the first generated certificate is due."""
    extends_authority: bool = False
    _authority: _Pair | None = None

    def keep(self, found: Sequence[Object]) -> list[Object]:
        """Return the objects with the earlier CA, and with every earlier certificate that is still right."""
        secret = next((obj for obj in found if ObjectKey.of(obj) == AUTHORITY), None)
        if secret is None:
            return [*found, *self._still_used(found)]
        if (new := _Pair.of(secret, "ca")) is None:
            return list(found)
        authority = self._authority = self._authority or self._choose_authority(new)
        texts = {new.text: authority.text, new.key: authority.key}
        for obj in (each for each in found if each["kind"] == "Secret"):
            leaf = _Pair.of(obj, "tls")
            if leaf and leaf.text not in self.given and leaf.is_signed_by(new):
                kept = self._noted(self._choose_leaf(ObjectKey.of(obj), leaf, authority))
                texts |= {leaf.text: kept.text, leaf.key: kept.key}
        return [_with_texts(obj, texts) if obj["kind"] == "Secret" else obj for obj in found]

    def _still_used(self, found: Sequence[Object]) -> Iterator[Object]:
        """With `method: cronJob`, the chart has no CA, but its Job uses the one that exists."""
        if f'={AUTHORITY.name}"' in json.dumps(found):
            secret = next(iter(self.earlier(AUTHORITY)), None)
            if secret and has_label(secret) and (old := _Pair.of(secret, "ca")):
                kept = self._authority = self._authority or self._noted(self._unexpired(old, old))
                meta = {"name": AUTHORITY.name, "namespace": AUTHORITY.namespace}
                data = {"ca.crt": kept.text, "ca.key": kept.key}
                yield {"apiVersion": "v1", "kind": "Secret", "metadata": meta, "data": data}

    def _choose_authority(self, new: _Pair) -> _Pair:
        if self.is_authority_given:
            return new
        old = next(self._pairs(AUTHORITY, "ca"), None)
        return self._noted(self._unexpired(old, new) if old else new)

    def _unexpired(self, old: _Pair, new: _Pair) -> _Pair:
        """A CA gets new dates for its key, so that the old and the new certificates work with both."""
        if self.now < old.renewal:
            return old
        self.extends_authority = True
        return old.signed_by(old, new.lifetime)

    def _choose_leaf(self, key: ObjectKey, new: _Pair, authority: _Pair) -> _Pair:
        for old in self._pairs(key, "tls"):
            if old.is_signed_by(authority) and old.can_replace(new) and self.now < old.renewal:
                return old
        return new if new.is_signed_by(authority) else new.signed_by(authority, new.lifetime)

    def _pairs(self, key: ObjectKey, prefix: str) -> Iterator[_Pair]:
        return filter(None, (_Pair.of(secret, prefix) for secret in self.earlier(key)))

    def _noted(self, pair: _Pair) -> _Pair:
        self.renewal = min(pair.renewal, self.renewal or pair.renewal)
        return pair


def _with_texts(secret: Object, texts: Mapping[str, str]) -> Object:
    if not isinstance(data := secret.get("data"), dict):
        return secret
    return {**secret, "data": {name: texts.get(text, text) for name, text in data.items()}}
