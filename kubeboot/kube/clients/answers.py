"""Conversion of an API server's error responses to errors that explain the problem and the fix."""

from __future__ import annotations

import json
import re

from kubeboot.base import errors
from kubeboot.kube.bootstrap.rbac import ADMINISTRATORS
from kubeboot.kube.clients.api import (
    API_FAILS,
    REFUSED_PERSON,
    AnswerTooLarge,
    ApiAccessDenied,
    ApiBusy,
    ApiError,
    ApiUnavailable,
)
from kubeboot.kube.clients.http import Response
from kubeboot.kube.objects.names import shortened

BUSY_STATUSES = frozenset({429, 503, 504})


def is_temporary(answer: Response) -> bool:
    """Return whether a retry may succeed soon."""
    asked = answer.status >= 500 and answer.retry_after is not None
    electing = answer.status == 500 and is_election_error(status_message(answer.body))
    return asked or electing or answer.status in BUSY_STATUSES


_RENEW_CREDENTIALS = (
    "the credentials have expired or belong to another cluster; `sudo kubeboot init` on a control plane "
    "renews that machine's /etc/kubernetes/admin.conf, and an administrator replaces a personal kubeconfig "
    "with `kubeboot access issue NAME --role ROLE`"
)
_USE_ADMINISTRATOR = (
    "run this command with sudo on a control plane, or pass an administrator's kubeconfig with --kubeconfig"
)
_ASK_ADMINISTRATOR = (
    "your roles lack this permission, or your access was revoked; `kubectl auth can-i --list` shows what you "
    "may do; ask for another role, or pass an administrator's kubeconfig with --kubeconfig"
)
_ADMINISTRATOR_REFUSED = 'User "kubernetes-admin" cannot '
_RESTORE_BINDING = (
    f"this admin.conf has no permissions, because ClusterRoleBinding {ADMINISTRATORS} or ClusterRole "
    "cluster-admin was deleted or changed; `sudo kubeboot init` on a control plane, or `kubeboot up`, "
    "repairs the control plane's file, and `kubeboot kubeconfig` prints it; revoked copies stay invalid"
)
_CHANGE_ADMISSION = (
    "an admission rule of the cluster denies this to every user: change the rule or the object"
)
_TRY_LATER = "run the same command again in {}; `sudo kubeboot doctor` on a control plane finds the cause"
_MINUTE = 60.0
_CHECK_ADDRESS = "check the address in the kubeconfig, and that no proxy responds in place of the server"


def response_error(server: str, answer: Response) -> errors.KubebootError:
    """Return the error for an answer with a status of 400 or above."""
    reason = status_message(answer.body)
    if answer.status == 401:
        text = f"{server} does not accept these credentials (401)"
        return ApiAccessDenied(text, status=401, hint=_RENEW_CREDENTIALS)
    if answer.status == 403:
        hint = _forbidden_hint(reason)
        return ApiAccessDenied(f"{server} does not allow this request (403): {reason}", status=403, hint=hint)
    if is_temporary(answer):
        wait = f"{answer.retry_after:.0f} s" if (answer.retry_after or 0) > _MINUTE else "a minute"
        text = f"{server} is too busy to handle the request ({answer.status}): {reason}"
        busy = ApiBusy(text, hint=_TRY_LATER.format(wait))
        busy.retry_after = answer.retry_after or 0.0
        busy.may_last = answer.status != 503 or bool(busy.retry_after)  # an aggregated API may be gone
        return busy
    error = ApiError(f"the API server returned an error: {reason} ({answer.status})", status=answer.status)
    error.symptoms = API_FAILS if "etcdserver: " in reason else ()
    return error


def refused_login(server: str) -> ApiAccessDenied:
    """Return the error for a 401 that answers the credentials of a plugin."""
    return ApiAccessDenied(
        f"{server} does not accept the credentials from your kubeconfig's plugin (401)",
        status=401,
        hint="log in again; if that fails, an administrator finds the reason in kube-apiserver's log, "
        'after "Unable to authenticate the request"',
    )


def _forbidden_hint(reason: str) -> str:
    if is_denied_by_admission(reason):
        return _CHANGE_ADMISSION
    if REFUSED_PERSON.search(reason):
        return _ASK_ADMINISTRATOR
    return _RESTORE_BINDING if _ADMINISTRATOR_REFUSED in reason else _USE_ADMINISTRATOR


def is_denied_by_admission(reason: str) -> bool:
    """Return whether admission denied the request. An authorizer reports `User "x" cannot get …`."""
    is_by_policy = "denied the request" in reason or " denied request" in reason
    return is_by_policy or (" is forbidden: " in reason and " cannot " not in reason)


def refuses_administrator(answer: Response) -> bool:
    """Return whether RBAC has refused admin.conf, as it also does until a starting server has loaded it."""
    return answer.status == 403 and _ADMINISTRATOR_REFUSED in status_message(answer.body)


def is_denied_by_webhook(answer: Response) -> bool:
    """Return whether a webhook has denied the request. It chooses the status itself."""
    return re.match(r'admission webhook "[^"]+" denied the request', status_message(answer.body)) is not None


def not_kubernetes(server: str) -> ApiUnavailable:
    """Return the error for an answer that is not an API object."""
    return ApiUnavailable(f"{server} responds, but is not a Kubernetes API server", hint=_CHECK_ADDRESS)


def malformed(server: str, what: str) -> ApiUnavailable:
    """Return the error for an answer that no API server sends."""
    return ApiUnavailable(f"{server} has sent {what}", hint=_CHECK_ADDRESS)


def endless(server: str, when: str) -> AnswerTooLarge:
    """Return the error for a watch or a list that goes on."""
    return AnswerTooLarge(f"the response of {server} has not ended {when}", hint=_CHECK_ADDRESS)


# Text from Status objects and from /readyz.

NAMESPACE_TERMINATING = "NamespaceTerminating"
"""A cause type in a Status (k8s.io/api, core/v1)."""
_LEADER_ERRORS = (
    "etcdserver: no leader",
    "etcdserver: leader changed",
    "etcdserver: server stopped",
    "etcdserver: request timed out",
    "etcdserver: too many requests",
    "raft proposal dropped",
    "raft: stopped",
)
"""The errors of an election or a restart (etcd's rpctypes, and raft); API servers return them with 500."""
_MEMBER_LOST = "rpc error: code = Unavailable"
"""etcd's client repeats no write whose connection broke. Within a longer message, this is about another
service, such as a KMS plugin."""


def status_message(body: bytes) -> str:
    """Return the message of a Status object, or the beginning of any other body."""
    try:
        return str(json.loads(body)["message"])
    except (ValueError, KeyError, TypeError):
        return " ".join(body.decode(errors="replace").split())[:200] or "nothing"


def message_with_causes(body: bytes) -> str:
    """Return the message of a Status with its causes: which PodDisruptionBudget, and what it needs."""
    try:
        causes = json.loads(body)["details"]["causes"]
        return " ".join((status_message(body), *(str(cause["message"]) for cause in causes)))
    except (ValueError, KeyError, TypeError):
        return status_message(body)


def cause_reasons(body: bytes) -> frozenset[str]:
    """Return the types of a Status's causes."""
    try:
        return frozenset(str(cause.get("reason")) for cause in json.loads(body)["details"]["causes"])
    except (ValueError, KeyError, TypeError, AttributeError):
        return frozenset()


def is_election_error(text: str) -> bool:
    """Return whether an error comes from an election or a restart of etcd, and so is temporary."""
    return text.startswith(_MEMBER_LOST) or any(words in text for words in _LEADER_ERRORS)


def readyz_failure(url: str, status: int, body: bytes) -> str:
    """Return why a server is not ready: the failed checks that /readyz lists, else the status.

    A ClusterRole lets everybody read /readyz; a starting API server answers 403 until it has loaded it.
    """
    lines = body.decode(errors="replace").splitlines()
    failed = [line[3:].split()[0] for line in lines if line.startswith("[-]")]
    meanings = {401: "it does not accept these credentials", 403: "it is starting: RBAC is not loaded yet"}
    why = shortened(failed, 3) or meanings.get(status, "")
    return f"{url} responds with status {status}{f': {why}' if why else ''}"
