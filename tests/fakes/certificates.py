"""Certificates for cert-manager, and which of them the issuer `cluster` may sign with the names `LISTED`."""

from __future__ import annotations

from typing import Any

ISSUER = {"kind": "ClusterIssuer", "name": "cluster"}
LISTED = ("Shop.example.org", "*.apps.example.org", "192.0.2.7", "spiffe://example.org/a", 'it\'s "ü" \\')
ADMITTED: tuple[dict[str, Any], ...] = (
    {"dnsNames": ["shop.example.org"]},
    {"dnsNames": ["SHOP.example.org", "a.apps.example.org", "*.apps.example.org"]},
    {"commonName": LISTED[-1], "ipAddresses": ["192.0.2.7"], "uris": ["spiffe://example.org/a"]},
    {"commonName": "bank.example", "isCA": True, "issuerRef": {**ISSUER, "name": "self-signed"}},
    {"dnsNames": ["bank.example"], "issuerRef": {"name": "cluster"}},
    {"dnsNames": ["bank.example"], "issuerRef": {**ISSUER, "group": "other.example"}},
)
REFUSED: tuple[dict[str, Any], ...] = (
    {"commonName": "shop.example.org", "isCA": True},
    {"dnsNames": ["shop.example.org", "bank.example"]},
    {"dnsNames": ["bank.example"], "issuerRef": {**ISSUER, "group": "cert-manager.io"}},
    *({"dnsNames": [f"{start}example.org"]} for start in ("*.", "a.shop.", "apps.", "a.b.apps.", "myapps.")),
    {"dnsNames": ["shop.example.org"], "commonName": "bank.example"},
    {"dnsNames": ["shop.example.org"], "literalSubject": "CN=bank,O=a.apps.example.org"},
    {"ipAddresses": ["192.0.2.8"]},
    {"emailAddresses": ["me@a.apps.example.org"]},
    {"uris": ["spiffe://a.apps.example.org"]},
    {"otherNames": [{"oid": "1.3.6.1.4.1.311.20.2.3", "utf8Value": "me@example.org"}]},
)


def certificate(name: str = "trial", **spec: Any) -> dict[str, Any]:
    return {
        "apiVersion": "cert-manager.io/v1",
        "kind": "Certificate",
        "metadata": {"name": name, "namespace": "default"},
        "spec": {"issuerRef": ISSUER, "secretName": name, **spec},
    }
