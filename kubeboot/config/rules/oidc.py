"""Rules for OIDC issuers. They include those of the API server's pkg/apis/apiserver/validation."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator

from kubeboot.config import component_schema, derived, oidc, syntax
from kubeboot.config.problems import FieldPath, Problem, quote_value
from kubeboot.config.spec import ClusterSpec, OidcIssuer

_MAX_ISSUERS = 64
_GATE = "StructuredAuthenticationConfiguration"
_EXCLUDED_FLAG = re.compile(rf"--({oidc.FLAG_PREFIX}[a-z-]+|authentication-config)")
_URL_PATH = re.compile(r"(?:[\w.~!$&'()*+,;=:@/-]|%[0-9A-Fa-f]{2})*", re.ASCII)


def _issuers(spec: ClusterSpec) -> Iterator[Problem]:
    if len(spec.oidc) > _MAX_ISSUERS:
        yield Problem(("oidc",), f"has {len(spec.oidc)} issuers, but the API server accepts {_MAX_ISSUERS}")
        return
    for n, issuer in enumerate(spec.oidc):
        for check in (_urls, _claims, _authority):
            yield from check(("oidc", n), issuer)
        yield from _differs(("oidc", n), issuer, spec.oidc[:n])
        if issuer.issuer_url in _service_account_issuers(spec):
            yield Problem(("oidc", n, "issuerURL"), "is the issuer of this cluster's ServiceAccount tokens")


def _service_account_issuers(spec: ClusterSpec) -> list[str]:
    given = [each.value for each in spec.api_server.extra_args if each.name == "service-account-issuer"]
    return given or [f"https://kubernetes.default.svc.{spec.networking.dns_domain}"]


def _urls(at: FieldPath, issuer: OidcIssuer) -> Iterator[Problem]:
    if wrong := _check_url(issuer.issuer_url):
        yield Problem(
            (*at, "issuerURL"), wrong, "use the tokens' claim `iss`, like https://login.example.org"
        )
    if not issuer.discovery_url:
        return
    fix = "write it like https://login.internal/.well-known/openid-configuration, or remove it"
    if wrong := _check_url(issuer.discovery_url):
        yield Problem((*at, "discoveryURL"), wrong, fix)
    elif issuer.discovery_url.rstrip("/") == issuer.issuer_url.rstrip("/"):
        yield Problem((*at, "discoveryURL"), "must differ from issuerURL", fix)


def _check_url(url: str) -> str | None:
    """The result does not quote the URL, which may contain a password."""
    if not url.startswith("https://"):
        return "must begin with https://"
    server, _, path = url.removeprefix("https://").partition("/")
    if "@" in server:
        return "must not contain a user name or password"
    if "?" in url or "#" in url:
        return "must not contain a query or fragment"
    try:
        syntax.split_endpoint(server.lower())
    except ValueError:
        return "has an invalid host or port"
    return None if _URL_PATH.fullmatch(path) else "has invalid characters in its path"


def _claims(at: FieldPath, issuer: OidcIssuer) -> Iterator[Problem]:
    if not issuer.audiences or not all(issuer.audiences):
        yield Problem((*at, "audiences"), "must not be empty", "list the client ID that users log in with")
    elif len(set(issuer.audiences)) < len(issuer.audiences):
        yield Problem((*at, "audiences"), "lists an audience twice")
    if not issuer.username_claim:
        yield Problem((*at, "usernameClaim"), "must not be empty", "use a claim such as `sub` or `email`")
    if "" in issuer.required_claims:
        yield Problem((*at, "requiredClaims"), "has a claim without a name")
    for field, prefix in (("usernamePrefix", issuer.username_prefix), ("groupsPrefix", issuer.groups_prefix)):
        if prefix.startswith(oidc.RESERVED_PREFIXES):
            message = f"{quote_value(prefix)} is reserved for the cluster's own users and groups"
            yield Problem((*at, field), message, "use a prefix such as `oidc:`")
    if issuer.username_prefix == "-":
        yield Problem((*at, "usernamePrefix"), "`-` disables the prefix only as a flag", 'write "" instead')


def _authority(at: FieldPath, issuer: OidcIssuer) -> Iterator[Problem]:
    path, text = (*at, "certificateAuthority"), issuer.certificate_authority
    if "PRIVATE KEY" in text:
        yield Problem(path, "contains a private key, which every Node could read", "remove the key")
    elif text and not _has_certificates(text):
        fix = "paste the content of the CA's file below `certificateAuthority: |`"
        yield Problem(path, "must contain certificates in PEM format", fix)


def _has_certificates(text: str) -> bool:
    """Go, unlike Python, ignores a block whose first and last lines are indented or were folded by YAML."""
    from kubeboot.pki import pem

    boundaries = re.findall(r"(?m)^-----(?:BEGIN|END) CERTIFICATE-----\s*?$", text)
    try:
        return len(boundaries) == 2 * len(pem.certificates(text.encode()))
    except ValueError:
        return False


def _differs(at: FieldPath, issuer: OidcIssuer, earlier: tuple[OidcIssuer, ...]) -> Iterator[Problem]:
    if any(issuer.issuer_url == other.issuer_url for other in earlier):
        yield Problem((*at, "issuerURL"), "is listed twice", "put all its client IDs into `audiences`")
        return
    if issuer.discovery_url and any(issuer.discovery_url == other.discovery_url for other in earlier):
        yield Problem((*at, "discoveryURL"), "is listed twice")
    if earlier and not {"username_prefix", "groups_prefix"} <= issuer.model_fields_set:
        message = "needs usernamePrefix and groupsPrefix, because it is not the only issuer"
        yield Problem(at, message, "issuers with the same prefixes share their users and groups")


def _api_server(spec: ClusterSpec) -> Iterator[Problem]:
    """Yield the API server's settings that exclude kubeboot's AuthenticationConfiguration."""
    if not spec.oidc:
        return
    for n, argument in enumerate(spec.api_server.extra_args):
        if _EXCLUDED_FLAG.fullmatch(f"--{argument.name}"):
            yield Problem(
                ("apiServer", "extraArgs", n, "name"),
                f"`{argument.name}` cannot be used together with `oidc`",
                "set apiServer.extraArgs to a list without this flag, which may be [], or set `oidc: null`",
            )
    for n, volume in enumerate(spec.api_server.extra_volumes):
        if volume.name == "authentication-config" or volume.mount_path == derived.AUTHENTICATION_CONFIG:
            message = "replaces the volume `authentication-config`, which `oidc` needs"
            yield Problem(("apiServer", "extraVolumes", n), message, "set apiServer.extraVolumes without it")
    for n, patch in enumerate(spec.patches.inline):
        if patch.target == "kube-apiserver" and (flag := _EXCLUDED_FLAG.search(patch.patch)):
            message = f"`{flag[1]}` cannot be used together with `oidc`"
            yield Problem(("patches", "inline", n, "patch"), message, "remove the flag from the patch")
    gates = {**spec.feature_gates, **spec.api_server.feature_gates}
    gates |= derived.kubelet_gates({}, ((each.name, each.value) for each in spec.api_server.extra_args))
    if not component_schema.for_version(spec.kubernetes_version).is_on(_GATE, gates):
        yield Problem(("oidc",), f"needs the feature gate {_GATE}", "enable it in apiServer.featureGates")


OIDC_RULES: tuple[Callable[[ClusterSpec], Iterable[Problem]], ...] = (_issuers, _api_server)
