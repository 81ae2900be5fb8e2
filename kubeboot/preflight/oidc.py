"""Checks OIDC on a control plane. An API server is ready even if it cannot use its issuer."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from urllib.parse import urlsplit

from kubeboot.base import errors
from kubeboot.components.node.machine_paths import CA_STORES
from kubeboot.config import oidc, security
from kubeboot.config.problems import quote_value
from kubeboot.config.spec import ClusterSpec, OidcIssuer
from kubeboot.kube.clients import http
from kubeboot.pki import pem
from kubeboot.preflight.model import CONNECT_TIMEOUT, Check, Finding, PreflightContext, on_member

_CHECK_ROUTE = "check that the issuer is running, and that this machine can reach it"
_TLS_HINTS = {
    http.UNTRUSTED_CERTIFICATE: "the certificate must be for this name, from a CA in `certificateAuthority`",
    http.CERTIFICATE_DATES: "check this machine's clock, or renew the issuer's certificate",
}


@on_member("same")
def oidc_flags(context: PreflightContext) -> Iterable[Finding]:
    """Recommend the field to clusters that use the API server's flags."""
    has_flags = any(each.name.startswith(oidc.FLAG_PREFIX) for each in context.spec.api_server.extra_args)
    if has_flags and context.node.role == "control_plane":
        limit = "disable the limit on anonymous requests, and " if security.is_on(context.spec) else ""
        yield Finding(
            "OIDCFlags",
            f"the API server's oidc-* flags {limit}do not reject users or groups that begin with `system:`",
            "replace them with the field `oidc` of the Cluster file; set its usernamePrefix and groupsPrefix "
            "to the prefixes in your role bindings",
            "warning",
        )


@on_member("same")
def oidc_issuers(context: PreflightContext) -> Iterable[Finding]:
    """Only warn about an unusable issuer, because it may run in the cluster that is being set up."""
    if not context.spec.oidc or context.node.role != "control_plane" or _has_own_route(context.spec):
        return
    system = "\n".join(context.texts(CA_STORES).values())
    for issuer in context.spec.oidc:
        authorities = pem.blocks((issuer.certificate_authority or system).encode(), "CERTIFICATE")
        if problem := _find_problem(issuer, b"\n".join(authorities), context.host.dial):
            why, hint = problem
            message = f"logins through the OIDC issuer {issuer.issuer_url} may fail: {why}"
            yield Finding("OIDCIssuer", message, hint, "warning")


def _has_own_route(spec: ClusterSpec) -> bool:
    """Return whether the API server may reach an issuer that its machine cannot reach."""
    has_proxy = any(each.name.lower() == "https_proxy" for each in spec.api_server.extra_envs)
    patches = "".join(each.patch for each in spec.patches.inline if each.target == "kube-apiserver")
    return has_proxy or any(field in patches for field in ("hostAliases", "dnsPolicy"))


def _find_problem(issuer: OidcIssuer, authority: bytes, dialler: http.Dialler) -> tuple[str, str] | None:
    """Return what is wrong with the discovery document, and the fix. Redirects are not examined."""
    url = urlsplit(oidc.discovery_url(issuer))
    endpoint = http.Endpoint(f"https://{url.netloc}", authority)
    session = http.Session(endpoint, dialler, connect_timeout=CONNECT_TIMEOUT)
    try:
        with contextlib.closing(session):
            answer = session.request("GET", url.path or "/", timeout=CONNECT_TIMEOUT)
    except errors.KubebootError as error:
        return error.message, _TLS_HINTS.get(error.reason, _CHECK_ROUTE)
    name = (http.json_object(answer.body) or {}).get("issuer")
    if name == issuer.issuer_url or 300 <= answer.status < 400:
        return None
    if name:
        return f"it calls itself {quote_value(name)}", "set `issuerURL` to exactly that URL"
    hint = _CHECK_ROUTE if answer.status >= 500 else "correct `issuerURL` or `discoveryURL`"
    return f"{url.geturl()} returns no discovery document (HTTP {answer.status})", hint


CHECKS: tuple[Check, ...] = (oidc_flags, oidc_issuers)
