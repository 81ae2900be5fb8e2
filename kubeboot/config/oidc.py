"""Converts the field `oidc` to the JWT authenticators of an AuthenticationConfiguration.

The field has no CEL expressions: only an API server can check one, and it exits if the expression is wrong.
"""

from __future__ import annotations

from typing import Any

from kubeboot.config.spec import OidcIssuer

FLAG_PREFIX = "oidc-"
"""The API server refuses these flags together with an AuthenticationConfiguration."""
RESERVED_PREFIXES = ("system:", "kubeadm:", "kubeboot:")
"""Users and groups with these prefixes have permissions that nobody granted to an issuer."""

_RESERVED = f"'^({'|'.join(RESERVED_PREFIXES)})'"
_USER_RULES = (
    (f"!user.username.matches({_RESERVED})", "the user name has a reserved prefix"),
    (f"user.groups.all(group, !group.matches({_RESERVED}))", "a group has a reserved prefix"),
)


def authenticator(issuer: OidcIssuer) -> dict[str, Any]:
    """Return an entry of the list `jwt`, which is the same in v1beta1 and v1."""
    optional = {"discoveryURL": issuer.discovery_url, "certificateAuthority": issuer.certificate_authority}
    groups = {"claim": issuer.groups_claim, "prefix": issuer.groups_prefix}
    return {
        "issuer": {
            "url": issuer.issuer_url,
            "audiences": list(issuer.audiences),
            "audienceMatchPolicy": "MatchAny",
            **{name: value for name, value in optional.items() if value},
        },
        "claimMappings": {
            "username": {"claim": issuer.username_claim, "prefix": issuer.username_prefix},
            **({"groups": groups} if issuer.groups_claim else {}),
        },
        "claimValidationRules": [
            {"claim": claim, "requiredValue": value}
            for claim, value in sorted(issuer.required_claims.items())
        ],
        "userValidationRules": [{"expression": rule, "message": message} for rule, message in _USER_RULES],
    }


def discovery_url(issuer: OidcIssuer) -> str:
    """Return the URL from which an API server reads the issuer's metadata."""
    return issuer.discovery_url or f"{issuer.issuer_url.removesuffix('/')}/.well-known/openid-configuration"
