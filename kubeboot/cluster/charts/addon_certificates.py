"""Finds the certificates in the Secrets of user-defined addons. Nothing in the cluster renews a chart's."""

from __future__ import annotations

import base64
import dataclasses
import functools
from collections.abc import Iterator, Mapping

from kubeboot.base import read_only
from kubeboot.components.credentials.renewal import MachineCertificate
from kubeboot.kube.clients.api import ApiView, get_if_allowed
from kubeboot.kube.records import addon_records
from kubeboot.pki import pem

WARNING_DAYS = 30.0
"""`up` renews the pod network's certificates no earlier than this."""


@dataclasses.dataclass(frozen=True)
class AddonCertificate:
    """The certificate of a Secret that expires first."""

    addon: str
    certificate: MachineCertificate


def read(api: ApiView) -> Iterator[AddonCertificate]:
    """Yield one for each Secret that these credentials may read, also after an addon's hand-over."""
    records = (each for each in addon_records.read_all(api) if each.enabled and each.own)
    keys = [(each.name, key) for each in records for key in each.objects if key.kind == "Secret"]
    read_only.ahead(*(functools.partial(get_if_allowed, api, *key) for _, key in keys))
    for addon, key in keys:
        found = _certificates((get_if_allowed(api, *key) or {}).get("data") or {})
        if data := min(found, key=lambda each: pem.certificates(each)[0].not_valid_after_utc, default=None):
            yield AddonCertificate(addon, MachineCertificate(f"{key.namespace}/{key.name}", str(key), data))


def _certificates(entries: Mapping[str, str]) -> Iterator[bytes]:
    """A bundle of trusted CAs may contain expired ones without harm."""
    for name, text in entries.items():
        data = base64.b64decode(text)
        count = len(pem.readable_certificates(data))
        if count == 1 or (count and name == "tls.crt"):
            yield data
