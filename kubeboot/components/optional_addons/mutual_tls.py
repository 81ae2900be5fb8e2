"""Certificates with which two programs of a built-in addon authenticate each other.

They need no renewal. Their CA's key is not stored, so nobody can issue a third certificate.
"""

from __future__ import annotations

import base64
import datetime
from collections.abc import Iterable, Iterator

from kubeboot.base import clocks, yaml_text
from kubeboot.engine.step import Check, Drift, Ok, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.addon_records import ObjectKey
from kubeboot.pki import build, inspect, pem, profiles
from kubeboot.pki.profiles import Profile
from kubeboot.steps.objects import ApiStep

_USAGES = {"kubeboot.io/tls-server": profiles.SERVER, "kubeboot.io/tls-client": profiles.CLIENT}
"""The annotations of a Secret that ask for a certificate. Their value is its name."""
_FILES = ("ca.crt", "tls.crt", "tls.key")
_DAYS = 36500
_BACKDATED = datetime.timedelta(days=1)
"""The workstation's clock may be ahead of the machines'."""


def requests(objects: Iterable[Object]) -> Iterator[tuple[ObjectKey, Profile]]:
    """Yield the Secrets that ask for a certificate."""
    for secret in (obj for obj in objects if obj["kind"] == "Secret"):
        for annotation, name in (secret["metadata"].get("annotations") or {}).items():
            if annotation in _USAGES:
                yield ObjectKey.of(secret), Profile(name, usages=_USAGES[annotation], names=(name,))


class EnsureCertificates(ApiStep):
    """The Secrets have valid certificates of one CA. If one does not, all get new ones."""

    secrets: tuple[tuple[ObjectKey, Profile], ...]

    def _check(self, view: View) -> Check:
        found = [(_read_files(view.api.get(*key)), profile) for key, profile in self.secrets]
        authorities = {authority for (authority, _, _), _ in found}
        if len(authorities) == 1 and not any(
            inspect.problems(certificate, key, profile, authority, at=clocks.utc_now())
            for (authority, certificate, key), profile in found
        ):
            return Ok()
        names = " and ".join(str(key) for key, _ in self.secrets)
        return Drift(f"issue the certificates in {names}", "change" if any(authorities) else "create")

    def apply(self, target: Target, values: Values) -> None:
        at, signing_key = clocks.utc_now() - _BACKDATED, build.new_key()
        authority = build.authority("kubeboot-addon-ca", signing_key, days=_DAYS, at=at)
        signer = build.KeyPair(authority, pem.encode_key(signing_key))
        for secret, profile in self.secrets:
            key = build.new_key()
            certificate = build.certificate(profile, key.public_key(), signer, days=_DAYS, at=at)
            files = map(yaml_text.to_base64, (authority, certificate, pem.encode_key(key)))
            patch = {"data": dict(zip(_FILES, files, strict=True))}
            target.api.patch_merge("v1", "Secret", secret.name, patch, secret.namespace)


def _read_files(secret: Object | None) -> tuple[bytes, ...]:
    data = (secret or {}).get("data") or {}
    return tuple(base64.b64decode(data.get(name) or "") for name in _FILES)
