"""Token-based cluster discovery by a joining machine, as in kubeadm, but always with a pinned CA.

1. Read cluster-info without verification. 2. Its CA must match a pinned hash. 3. It must be signed with the
token. 4. Read it again over TLS verified by the pinned CA: the content must be the same.
The token itself is only sent over verified TLS.
"""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import re
from collections.abc import Callable, Collection, Iterable, Sequence

from kubeboot.base import errors, retries, timeouts, waiting
from kubeboot.base.quoting import arg
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients import client, http
from kubeboot.kube.clients.api import (
    AnswerTooLarge,
    ApiAccessDenied,
    ApiUnavailable,
    CertificateRequired,
    Object,
)
from kubeboot.kube.clients.http import (
    CERTIFICATE_DATES,
    TLS_FAILED,
    UNTRUSTED_CERTIFICATE,
    Endpoint,
    Response,
    Session,
)
from kubeboot.kube.objects import configmaps
from kubeboot.pki import kubeconfig, profiles, tokens
from kubeboot.pki.tokens import BootstrapToken

CLUSTER_INFO_PATH = f"/api/v1/namespaces/{rbac.KUBE_PUBLIC}/configmaps/{configmaps.CLUSTER_INFO}"
ANSWER_TIMEOUT = 2.0
"""Seconds to wait for an answer."""
MAX_CLUSTER_INFO = 4 << 20
"""Bytes; a ConfigMap has 1 MB at most."""
SIGNED_WITHIN = 60.0
"""Seconds to wait for the signature of a token that the cluster accepts."""
STALE_SIGNATURE_SECONDS = 2.0
"""Seconds for which a signature may be outdated after a change of cluster-info."""

_LONGEST_INIT = datetime.timedelta(hours=1)
_SERVER_ERRORS = range(500, 600)
_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----\s*", re.DOTALL)


@dataclasses.dataclass(frozen=True)
class Discovery:
    """The parameters of a discovery. `tell` receives the cause of each retry."""

    address: str
    token: BootstrapToken
    pins: Sequence[str]
    dialler: http.Dialler = dataclasses.field(default=http.dial_directly, repr=False)
    tell: Callable[[str], None] = dataclasses.field(default=lambda cause: None, repr=False)

    def session(self, authority: bytes = b"", token: str = "") -> Session:
        """Return a session for the address. Without a CA, the server's certificate is not verified."""
        endpoint = Endpoint(
            f"https://{self.address}",
            authority,
            token=token,
            tls_server_name=profiles.SERVER_NAME,
            insecure=not authority,
        )
        return Session(endpoint, self.dialler)


def discover(search: Discovery) -> tuple[client.Client, bytes]:
    """Return a client that authenticates with the token, and the cluster's CA certificates (PEM)."""
    cluster_info = _read_signed(search)
    verified = _data(_read_config_map(search, cluster_info.pinned))
    if verified.get(configmaps.CLUSTER_INFO_KEY) != cluster_info.text:
        raise cluster_info_changed(search.address)
    _authenticate(search, cluster_info.pinned)
    return client.Client(
        search.session(cluster_info.authorities, search.token.text)
    ), cluster_info.authorities


def is_signed_with_any(address: str, authority: bytes, candidates: Collection[BootstrapToken]) -> bool:
    """Return whether the cluster publishes a signature of one of these tokens. None of them is sent."""
    data = _data(_read_config_map(Discovery(address, next(iter(candidates)), ()), authority))
    text = data.get(configmaps.CLUSTER_INFO_KEY, "")
    signed = ((data.get(tokens.SIGNATURE_PREFIX + each.id, ""), each) for each in candidates)
    return any(tokens.verify_cluster_info(signature, text, token) for signature, token in signed)


@dataclasses.dataclass(frozen=True)
class _ClusterInfo:
    """The content of cluster-info: its kubeconfig, all its CA certificates (PEM), and the pinned ones."""

    text: str
    authorities: bytes
    pinned: bytes


def _read_signed(search: Discovery) -> _ClusterInfo:
    """Read cluster-info until it is signed with the token; fail at once when the token is rejected."""
    deadline, token_accepted = waiting.Deadline(SIGNED_WITHIN), False
    signature: str | None = None

    def probe() -> _ClusterInfo | waiting.NotYet:
        nonlocal signature, token_accepted
        config_map = _read_config_map(search)
        data = _data(config_map)
        cluster_info = _parse_cluster_info(search, data)
        signature = data.get(tokens.SIGNATURE_PREFIX + search.token.id)
        if signature is not None:
            if tokens.verify_cluster_info(signature, cluster_info.text, search.token):
                return cluster_info
            deadline.shorten(STALE_SIGNATURE_SECONDS)
        elif not token_accepted:
            _authenticate(search, cluster_info.pinned, is_established=_is_established(config_map))
            token_accepted = True
            search.tell(f"cluster-info at {search.address} is not signed with the token yet")
        return waiting.NotYet("it is not signed with the token")

    result = waiting.poll(probe, "cluster-info", deadline, interval=0.5, report=waiting.silently)
    if not isinstance(result, waiting.Expired):
        return result
    if signature is not None:
        raise result.error or wrong_token_secret(search.address, search.token)
    raise result.error or unsigned_token(search.address, deadline.seconds)


def _is_established(config_map: Object) -> bool:
    """Return whether `init` is past creating its token: cluster-info has a signature, or is old."""
    if any(key.startswith(tokens.SIGNATURE_PREFIX) for key in _data(config_map)):
        return True
    try:
        created = datetime.datetime.fromisoformat(config_map["metadata"]["creationTimestamp"])
        return datetime.datetime.now(datetime.UTC) - created > _LONGEST_INIT
    except (KeyError, TypeError, ValueError):
        return False


def _parse_cluster_info(search: Discovery, data: dict[str, str]) -> _ClusterInfo:
    text = data.get(configmaps.CLUSTER_INFO_KEY, "")
    authorities = _authorities(search, text)
    return _ClusterInfo(text, authorities, _pinned_authorities(search, authorities))


def _read_config_map(search: Discovery, authority: bytes = b"") -> Object:
    """Return ConfigMap cluster-info."""
    with contextlib.closing(search.session(authority)) as session:
        answer = _request(search, session)
    body = http.json_object(answer.body) or {}
    if answer.status == 200 and body.get("kind") == "ConfigMap":
        return body
    if body.get("kind") != "Status":
        why = f"it responds with status {answer.status} to a request for cluster-info"
        raise not_kubernetes(search.address, why)
    if answer.status == 404:
        raise no_cluster_info(search.address)
    raise cluster_info_forbidden(search.address, str(body.get("message")))


def _data(config_map: Object) -> dict[str, str]:
    """Return a ConfigMap's string values. The server is not verified yet, so the data may be anything."""
    data = config_map.get("data")
    items = data.items() if isinstance(data, dict) else ()
    return {str(key): value for key, value in items if isinstance(value, str)}


def _request(search: Discovery, session: Session) -> Response:
    """Repeat the request even within `join`'s own wait, which may be over after one attempt."""

    def attempt() -> Response | waiting.NotYet:
        try:
            answer = session.request(
                "GET", CLUSTER_INFO_PATH, timeout=ANSWER_TIMEOUT, max_size=MAX_CLUSTER_INFO
            )
        except AnswerTooLarge:
            raise not_kubernetes(search.address, "its response is too large for a ConfigMap") from None
        except ApiUnavailable as error:
            if error.reason == CERTIFICATE_DATES:
                raise
            if error.reason in (TLS_FAILED, UNTRUSTED_CERTIFICATE):
                raise unverified_server(search.address, error) from None
            return waiting.NotYet(error.detail or error.message)
        retries.record_response(session.route)
        is_ready = answer.status not in _SERVER_ERRORS
        return answer if is_ready else waiting.NotYet(f"it is not ready ({answer.status})")

    def report(why: str) -> None:
        search.tell(unreachable(search.address, why).message)

    period = waiting.Deadline(timeouts.extended(retries.SHORT), is_exact=True, clock=retries.CLOCK)
    result = waiting.poll(attempt, "cluster-info", period, interval=1.0, report=report)
    if isinstance(result, waiting.Expired):
        raise unreachable(search.address, result.state)
    return result


def _authorities(search: Discovery, text: str) -> bytes:
    config = kubeconfig.decode_or_none(text)
    if config is None or not _PEM.search(config.authority):
        raise no_authority(search.address)
    return config.authority


def _pinned_authorities(search: Discovery, authorities: bytes) -> bytes:
    """Return the CA certificates that match a pinned hash."""
    certificates = _PEM.findall(authorities)
    pinned = b"".join(
        certificate for certificate in certificates if tokens.is_pinned(certificate, search.pins)
    )
    if pinned:
        return pinned
    raise not_pinned(search.address, search.pins, map(_pin_or_unreadable, certificates))


def _pin_or_unreadable(certificate: bytes) -> str:
    try:
        return tokens.pin(certificate)
    except ValueError:
        return "an unreadable certificate"


def _authenticate(search: Discovery, pinned: bytes, *, is_established: bool = False) -> None:
    """Check over verified TLS that the cluster accepts the token."""
    try:
        with contextlib.closing(client.Client(search.session(pinned, search.token.text))) as api:
            api.version()
    except ApiAccessDenied as error:
        if error.status == 401:
            raise unknown_token(search.address, search.token, is_established=is_established) from None
    except ApiUnavailable as error:
        raise (
            unverified_server(search.address, error) if error.reason == UNTRUSTED_CERTIFICATE else error
        ) from None


# The errors of discovery.

NEW_TOKEN = "run `kubeboot token create --print-join-command` on a control plane to get a new token"  # noqa: S105


def unreachable(address: str, why: str) -> errors.Unreachable:
    """Nothing answers at the address."""
    return errors.Unreachable(
        f"cannot reach a cluster at {address}: {why}",
        hint="check the address and the port (8443 for haproxy, 6443 for an API server), that a control "
        f"plane runs there and that no firewall blocks it: `curl -k https://{arg(address)}/readyz`",
        reason="KB_DISCOVERY_UNREACHABLE",
    )


def unverified_server(address: str, error: ApiUnavailable) -> errors.Unreachable:
    """The server's certificate is not issued by the pinned CA, or the server does not use TLS."""
    if error.reason == TLS_FAILED:
        known = isinstance(error, CertificateRequired)
        return not_kubernetes(address, error.detail if known else "it does not use TLS")
    return errors.Unreachable(
        f"{address} has a certificate that was not issued by the pinned CA: {error.message}",
        hint="someone may be intercepting the connection; investigate before you try again",
        reason="KB_DISCOVERY_UNTRUSTED",
    )


def not_kubernetes(address: str, why: str) -> errors.Unreachable:
    """The server is not a Kubernetes API server."""
    return errors.Unreachable(
        f"the server at {address} is not a Kubernetes API server: {why}",
        hint="specify the address and port of a control plane's haproxy (8443) or API server (6443)",
        reason="KB_DISCOVERY_NOT_KUBERNETES",
    )


class TokenRejected(errors.Unreachable):
    """The token is unknown to an established cluster, so no running `init` is about to create it."""


def unknown_token(address: str, token: BootstrapToken, *, is_established: bool = False) -> errors.Unreachable:
    """The cluster rejects the token."""
    kind = TokenRejected if is_established else errors.Unreachable
    return kind(
        f"the cluster at {address} does not accept the token {token.id}: it has expired, or never existed",
        hint=NEW_TOKEN,
        reason="KB_TOKEN_UNKNOWN",
    )


def wrong_token_secret(address: str, token: BootstrapToken) -> errors.Unreachable:
    """The cluster has a token with this id and another secret."""
    return errors.Unreachable(
        f"the token's secret is wrong: the cluster at {address} has a different secret for {token.id}",
        hint=f"check the part of the token after the dot, or {NEW_TOKEN}",
        reason="KB_TOKEN_INVALID",
    )


def unsigned_token(address: str, waited: float) -> errors.TimedOut:
    """cluster-info was not signed with the token within `waited` seconds."""
    return errors.TimedOut(
        f"waited {waited:.0f}s for cluster-info at {address} to be signed with the token",
        hint="kube-controller-manager signs cluster-info: check that it is running on a control plane",
        reason="KB_TOKEN_UNSIGNED",
    )


def no_cluster_info(address: str) -> errors.Unreachable:
    """The cluster has no ConfigMap cluster-info."""
    return errors.Unreachable(
        f"the cluster at {address} has no ConfigMap kube-public/cluster-info, which joining needs",
        hint="check that this cluster was created by kubeboot or kubeadm",
        reason="KB_NO_CLUSTER_INFO",
    )


def cluster_info_forbidden(address: str, why: str) -> errors.Unreachable:
    """Anonymous clients may not read cluster-info; `why` is the server's message."""
    return errors.Unreachable(
        f"the API server at {address} does not allow reading cluster-info: {why}",
        hint="let anonymous clients read ConfigMap kube-public/cluster-info while machines join",
        reason="KB_DISCOVERY_FORBIDDEN",
    )


def no_authority(address: str) -> errors.Unreachable:
    """cluster-info has no certificate authority."""
    return errors.Unreachable(
        f"cluster-info at {address} has no certificate authority",
        hint="run `kubeboot init` on a control plane: it repairs ConfigMap kube-public/cluster-info",
        reason="KB_NO_CLUSTER_INFO",
    )


def not_pinned(address: str, pins: Iterable[str], found: Iterable[str]) -> errors.Unreachable:
    """None of the cluster's CA certificates matches a pinned hash."""
    return errors.Unreachable(
        f"the CA certificate of the cluster at {address} does not match the pinned hash: "
        f"expected {', '.join(pins)}, found {', '.join(found)}",
        hint="use the --discovery-token-ca-cert-hash of that cluster: "
        "`kubeboot token create --print-join-command` on a control plane prints it",
        reason="KB_CA_PIN_MISMATCH",
    )


def cluster_info_changed(address: str) -> errors.Unreachable:
    """cluster-info was different over verified TLS."""
    return errors.Unreachable(
        f"{address} returned a different cluster-info over verified TLS than on the first request",
        hint="someone may be intercepting the connection; investigate before you try again",
        reason="KB_DISCOVERY_CHANGED",
    )
