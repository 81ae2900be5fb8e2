"""Bootstrap tokens in the cluster: Secrets in kube-system, and signatures in ConfigMap cluster-info."""

from __future__ import annotations

import base64
import binascii
import dataclasses
import datetime
from collections.abc import Mapping
from typing import Any

from kubeboot.base import errors, waiting
from kubeboot.base.quoting import arg
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients.api import Api, ApiError, ApiView, Object
from kubeboot.kube.objects import configmaps
from kubeboot.pki import kubeconfig, tokens
from kubeboot.pki.tokens import BootstrapToken

USAGES = ("authentication", "signing")
SIGNATURE_TIMEOUT = 30.0
_USAGE_PREFIX = "usage-bootstrap-"


@dataclasses.dataclass(frozen=True)
class StoredToken:
    """A bootstrap token with the fields of its Secret. Without `expires` it never expires."""

    token: BootstrapToken
    expires: datetime.datetime | None = None
    description: str = ""
    usages: tuple[str, ...] = USAGES
    groups: tuple[str, ...] = (tokens.BOOTSTRAP_GROUP,)

    def is_valid(self, at: datetime.datetime) -> bool:
        """Return whether a machine can join with it at this time."""
        usable = set(USAGES) <= set(self.usages) and tokens.BOOTSTRAP_GROUP in self.groups
        return usable and (self.expires is None or self.expires > at)


def to_secret(token: StoredToken) -> Object:
    """Return the Secret of a token, as kubeadm writes it."""
    fields = {
        "token-id": token.token.id,
        "token-secret": token.token.secret,
        "description": token.description,
        "expiration": f"{token.expires:%Y-%m-%dT%H:%M:%SZ}" if token.expires else "",
        "auth-extra-groups": ",".join(token.groups),
        **{_USAGE_PREFIX + usage: "true" for usage in token.usages},
    }
    data = {name: base64.b64encode(text.encode()).decode() for name, text in fields.items() if text}
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": token.token.object_name, "namespace": rbac.KUBE_SYSTEM},
        "type": tokens.SECRET_TYPE,
        "data": data,
    }


def from_secret(secret: Object) -> StoredToken | None:
    """Return the token in a Secret; None when it has no valid one."""
    if secret.get("type") != tokens.SECRET_TYPE:
        return None
    try:
        fields = {name: base64.b64decode(text).decode() for name, text in (secret.get("data") or {}).items()}
        return _from_fields(fields)
    except (ValueError, KeyError, binascii.Error, errors.UsageProblem):
        return None


def _from_fields(fields: Mapping[str, str]) -> StoredToken:
    flags = (name for name, value in fields.items() if name.startswith(_USAGE_PREFIX) and value == "true")
    return StoredToken(
        token=tokens.parse(f"{fields['token-id']}.{fields['token-secret']}"),
        expires=_parse_time(fields.get("expiration")),
        description=fields.get("description", ""),
        usages=tuple(sorted(flag.removeprefix(_USAGE_PREFIX) for flag in flags)),
        groups=tuple(group for group in fields.get("auth-extra-groups", "").split(",") if group),
    )


def _parse_time(text: str | None) -> datetime.datetime | None:
    if not text:
        return None
    moment = datetime.datetime.fromisoformat(text)
    if moment.tzinfo is None:
        raise ValueError(f"{text} has no time zone")
    return moment


def find(api: ApiView, token_id: str) -> StoredToken | None:
    """Return the token with this id."""
    secret = api.get("v1", "Secret", tokens.SECRET_PREFIX + token_id, rbac.KUBE_SYSTEM)
    return from_secret(secret) if secret else None


def list_all(api: ApiView) -> tuple[StoredToken, ...]:
    """Return all tokens, ordered by expiry."""
    is_token = f"type={tokens.SECRET_TYPE}"
    stored = api.list("v1", "Secret", rbac.KUBE_SYSTEM, fields=is_token, keep=from_secret)
    return tuple(sorted((token for token in stored if token), key=_by_expiry))


def _by_expiry(token: StoredToken) -> tuple[bool, Any, str]:
    return token.expires is None, token.expires, token.token.id


def create(api: Api, token: StoredToken) -> None:
    """Create a token in the cluster; KB_TOKEN_EXISTS when its id is taken."""
    try:
        api.create(to_secret(token))
    except ApiError as error:
        if error.status != 409:
            raise
        raise taken_error(token.token.id) from None


def taken_error(token_id: str) -> errors.KubebootError:
    """Return the error for a new token whose id is taken."""
    return errors.KubebootError(
        f"a token with the ID {token_id} already exists",
        hint=f"delete it with `kubeboot token delete {arg(token_id)}`, or choose a different ID",
        reason="KB_TOKEN_EXISTS",
    )


def exists(api: ApiView, token_id: str) -> bool:
    """Return whether a Secret has this token's name, even if its content is invalid."""
    return api.get("v1", "Secret", tokens.SECRET_PREFIX + token_id, rbac.KUBE_SYSTEM) is not None


def delete(api: Api, token_id: str) -> bool:
    """Delete a token; False when there was none."""
    return api.delete("v1", "Secret", tokens.SECRET_PREFIX + token_id, rbac.KUBE_SYSTEM)


def signature_problem(api: ApiView, token: BootstrapToken) -> str | None:
    """Return why joining machines cannot verify cluster-info with this token, or None if they can."""
    config_map = api.get("v1", "ConfigMap", configmaps.CLUSTER_INFO, rbac.KUBE_PUBLIC)
    if config_map is None:
        return "ConfigMap cluster-info does not exist yet"
    signature = config_map["data"].get(tokens.SIGNATURE_PREFIX + token.id)
    if signature is None:
        return f"cluster-info has no signature for token {token.id} yet"
    is_valid = tokens.verify_cluster_info(
        signature, config_map["data"].get(configmaps.CLUSTER_INFO_KEY, ""), token
    )
    return None if is_valid else f"cluster-info's signature for token {token.id} is outdated"


def _require_cluster_info(api: ApiView) -> Object:
    info = api.get("v1", "ConfigMap", configmaps.CLUSTER_INFO, rbac.KUBE_PUBLIC)
    if info is None:
        raise _no_cluster_info("does not exist")
    return info


def _no_cluster_info(problem: str) -> errors.KubebootError:
    return errors.KubebootError(
        f"ConfigMap kube-public/cluster-info {problem}",
        hint="run `sudo kubeboot init` on a control plane to recreate the ConfigMap",
        reason="KB_NO_CLUSTER_INFO",
    )


def wait_until_signed(api: ApiView, token: BootstrapToken, within: float = SIGNATURE_TIMEOUT) -> None:
    """Wait until machines can join with the token; kube-controller-manager signs within about a second."""
    _require_cluster_info(api)
    what = "the token to become usable"
    expired = waiting.poll(lambda: waiting.unless(signature_problem(api, token)), what, within)
    if expired is not None:
        raise expired.error or errors.TimedOut(
            expired.message,
            hint="kube-controller-manager signs cluster-info for each token: check that it is running",
            symptoms=(errors.Symptom("controllers"),),
            reason="KB_TOKEN_UNSIGNED",
        )


def read_published(api: ApiView) -> kubeconfig.Kubeconfig:
    """Return the endpoint and the CA that the cluster publishes for joining machines."""
    data = _require_cluster_info(api).get("data") or {}
    try:
        return kubeconfig.decode(data.get(configmaps.CLUSTER_INFO_KEY, ""))
    except ValueError as error:
        raise _no_cluster_info(f"is damaged: {error}") from None


def join_command(
    api: ApiView, token: BootstrapToken, certificate_key: str = "", control_plane_address: str = ""
) -> tuple[str, ...]:
    """The quoted words of `kubeboot join …` for this cluster; with a certificate key, for a control plane.

    `control_plane_address`: for a load balancer, which joins through this control plane.
    """
    config = read_published(api)
    address = control_plane_address or config.server.removeprefix("https://")
    pin = tokens.pin(config.authority)
    control_plane_options = (
        ("--control-plane", "--certificate-key", certificate_key) if certificate_key else ()
    )
    role_options = ("--role", "lb") if control_plane_address else control_plane_options
    return (
        "kubeboot",
        "join",
        arg(address),
        "--token",
        token.text,
        "--discovery-token-ca-cert-hash",
        pin,
        *role_options,
    )
