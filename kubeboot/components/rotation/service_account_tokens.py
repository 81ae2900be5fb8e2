"""Renews the ServiceAccount tokens in pods, in Secrets and on load balancer machines with another key."""

from __future__ import annotations

import base64
import dataclasses
from collections.abc import Iterator

from kubeboot.base.paths import KUBELET_PODS_DIR
from kubeboot.components.load_balancer import haproxy_machine
from kubeboot.components.node import drain
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.names import full_name
from kubeboot.pki import tokens
from kubeboot.steps import restarts

SECRET_TYPE = "kubernetes.io/service-account-token"  # noqa: S105 - no password
_VOLUMES = f"{KUBELET_PODS_DIR}/{{uid}}/volumes/kubernetes.io~projected/{{volume}}/{{path}}"
DEFAULT_SECONDS = 3607
"""The lifetime of a pod's default token. The kubelet renews the token after 80 % of it."""


def key_of(token: bytes) -> str:
    """Return the id of the key that signed a token, or "" if it is invalid. The signature is not verified."""
    try:
        return str(tokens.read_jwt_part(token, 0)["kid"])
    except (ValueError, KeyError, TypeError):
        return ""


def _token_sources(pod: Object) -> Iterator[tuple[str, Object]]:
    """Yield the projected tokens of a pod, each with the name of its volume."""
    for volume in pod["spec"].get("volumes") or ():
        for source in (volume.get("projected") or {}).get("sources") or ():
            if "serviceAccountToken" in source:
                yield volume["name"], source["serviceAccountToken"]


def _running_pods(api: ApiView, node: str) -> Iterator[Object]:
    for pod in drain.pods_on_node(api, node):
        ended = object_status.has_ended(pod)
        if not ended and "deletionTimestamp" not in pod["metadata"]:
            yield pod


def longest_seconds(api: ApiView, node: str) -> int:
    """Return the number of seconds after which every pod on a Node has a renewed token."""
    asked = (
        int(source.get("expirationSeconds") or DEFAULT_SECONDS)
        for pod in _running_pods(api, node)
        for _, source in _token_sources(pod)
    )
    return min(max(asked, default=0), 86400)


def old_tokens(view: View, node: str, key_id: str) -> tuple[str, ...]:
    """Return the pods on this machine that have a token signed with another key."""
    found = {}
    for pod in _running_pods(view.api, node):
        for volume, source in _token_sources(pod):
            place = _VOLUMES.format(uid=pod["metadata"]["uid"], volume=volume, path=source["path"])
            token = view.host.read(place)
            if token is not None and key_of(token) != key_id:
                found[full_name(pod)] = True
    return tuple(found)


@dataclasses.dataclass(frozen=True)
class PodTokensSigned:
    """Waits until all pods on the machine have tokens signed with this key."""

    node: str
    key_id: str
    deadline: float = 300.0

    @property
    def sentence(self) -> str:
        return f"the pods on {self.node} to get new tokens"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        old = old_tokens(view, self.node, self.key_id)
        return f"{len(old)} pods still have old tokens, such as {old[0]}" if old else None

    def explain(self, view: View) -> str:
        return view.host.journal_tail(restarts.KUBELET_UNIT)


class RenewPodTokens(Step):
    """Restarts the kubelet, which then requests new tokens for all pods. The pods keep running."""

    node: str
    key_id: str

    def check(self, view: View, values: Values) -> Check:
        old = old_tokens(view, self.node, self.key_id)
        return Drift(f"restart the kubelet to renew the tokens of {len(old)} pods", "change") if old else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.host.restart(restarts.KUBELET_UNIT)


class RenewBalancerToken(haproxy_machine.EnsureBalancerToken):
    """Ensures that the token of a load balancer machine is signed with this key."""

    key_id: str

    def check(self, view: View, values: Values) -> Check:
        is_old = key_of(view.host.read(haproxy_machine.TOKEN) or b"") != self.key_id
        return Drift(f"renew {haproxy_machine.TOKEN}", "change") if is_old else super().check(view, values)


# Tokens in Secrets never expire, and the controller manager replaces only those that are missing.


def old_secrets(api: ApiView, key_id: str) -> tuple[Object, ...]:
    """Return the Secrets that have no token, or a token signed with another key."""
    secrets = api.list("v1", "Secret", fields=f"type={SECRET_TYPE}")
    return tuple(secret for secret in secrets if key_of(_token(secret)) != key_id)


def _token(secret: Object) -> bytes:
    return base64.b64decode((secret.get("data") or {}).get("token") or "")


@dataclasses.dataclass(frozen=True)
class SecretTokensSigned:
    """Waits until all tokens in Secrets are signed with this key."""

    key_id: str
    deadline: float = 120.0
    sentence: str = "the controller manager to sign the tokens in Secrets"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        old = old_secrets(view.api, self.key_id)
        return f"{full_name(old[0])} has no new token yet" if old else None

    def explain(self, view: View) -> str:
        return "kube-controller-manager signs these tokens; check its log"


class RenewSecretTokens(Step):
    """Ensures that the tokens in Secrets are signed with this key."""

    key_id: str

    def check(self, view: View, values: Values) -> Check:
        names = [full_name(secret) for secret in old_secrets(view.api, self.key_id)]
        return Drift(f"reissue the tokens in {', '.join(names)}", "change") if names else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for secret in old_secrets(target.api, self.key_id):
            if _token(secret):
                meta = secret["metadata"]
                patch = {"data": {"token": None}}
                target.api.patch_merge("v1", "Secret", meta["name"], patch, meta["namespace"])
