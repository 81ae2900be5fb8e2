"""Writes and reads kubeconfigs: the cluster and user of the current context."""

from __future__ import annotations

import base64
import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any

from kubeboot.base import yaml_text
from kubeboot.base.yaml_text import to_base64
from kubeboot.pki import pem

_NOTHING = "nothing"
_UNSUPPORTED = ("auth-provider", "username")
"""Credentials that `exec` has replaced, or that API servers no longer accept."""
_STATIC_CREDENTIALS = ("token", "tokenFile", "client-certificate", "client-certificate-data")
"""As in client-go, these take precedence over `exec`."""
_EXEC_GROUP = "client.authentication.k8s.io"
_EXEC_VERSIONS = {f"{_EXEC_GROUP}/v1": None, f"{_EXEC_GROUP}/v1beta1": "IfAvailable"}
"""The versions of the plugin protocol, with their default interactiveMode."""
_INTERACTIVE_MODES = ("Never", "IfAvailable", "Always")
_PRINT_KUBECONFIG = (
    "print a kubeconfig with a client certificate by running `sudo kubeboot kubeconfig` on a control plane,"
    " and pass it with --kubeconfig"
)
_USE_CONTEXT = "select a context with `kubectl config use-context NAME --kubeconfig FILE`"
_VIEW_KUBECONFIG = "inspect the file with `kubectl config view --kubeconfig FILE`"


class UnusableKubeconfig(ValueError):
    """A kubeconfig that cannot be used, with the reason and a hint."""

    def __init__(self, message: str, hint: str = _VIEW_KUBECONFIG) -> None:
        super().__init__(message)
        self.hint = hint


@dataclasses.dataclass(frozen=True)
class Impersonation:
    """The user that requests impersonate."""

    user: str
    uid: str = ""
    groups: tuple[str, ...] = ()
    extra: tuple[tuple[str, tuple[str, ...]], ...] = ()


@dataclasses.dataclass(frozen=True)
class ExecConfig:
    """A credential plugin. `cluster_config` is the cluster's extension for plugins."""

    api_version: str
    command: str
    args: tuple[str, ...] = dataclasses.field(repr=False)
    env: tuple[tuple[str, str], ...] = dataclasses.field(repr=False)
    interactive_mode: str
    install_hint: str
    provides_cluster_info: bool
    cluster_config: object = dataclasses.field(repr=False)


@dataclasses.dataclass(frozen=True)
class Kubeconfig:
    """The current context of a kubeconfig; certificates and keys in PEM.

    The credentials are a certificate and key, as data or files, or a token or its file, or nothing. Paths may
    be relative to the kubeconfig's directory.
    """

    cluster: str
    server: str
    authority: bytes
    user: str = ""
    certificate: bytes = b""
    key: bytes = dataclasses.field(default=b"", repr=False)
    certificate_file: str = ""
    key_file: str = ""
    token: str = dataclasses.field(default="", repr=False)
    token_file: str = ""
    tls_server_name: str = ""
    authority_file: str = ""
    insecure: bool = False
    proxy: str = dataclasses.field(default="", repr=False)
    impersonation: Impersonation | None = None
    plugin: ExecConfig | None = None
    """`encode` never writes it."""

    @property
    def context(self) -> str:
        """Return the name of the context, as kubeadm forms it."""
        return f"{self.user}@{self.cluster}" if self.user else ""


def encode(config: Kubeconfig) -> bytes:
    """Return the content of a kubeconfig file. Without a user it has only a cluster, as in cluster-info."""
    user = _user(config)
    context = {"cluster": config.cluster, "user": config.user}
    data: dict[str, Any] = {
        "apiVersion": "v1",
        "clusters": [{"cluster": _cluster(config), "name": config.cluster if config.user else ""}],
        "contexts": [{"context": context, "name": config.context}] if config.user else [],
        "current-context": config.context,
        "kind": "Config",
        "users": [{"name": config.user, "user": user}] if config.user else [],
    }
    return yaml_text.dump(data).encode()


def decode(data: bytes | str | Mapping[str, Any], *, is_users_own: bool = False) -> Kubeconfig:
    """Parse the current context, or the only cluster if there are no contexts. Raise ValueError otherwise.

    Only the user's own file may have `exec`. Otherwise a machine or a backup could run commands here.
    """
    try:
        document = data if isinstance(data, Mapping) else yaml_text.load_untrusted(data)
        context = _current_context(document)
        cluster = _find_entry(document, "cluster", context.get("cluster"))
        user = _find_entry(document, "user", context["user"]) if context.get("user") else {}
        if user.get("exec") and not is_users_own:
            text = "a kubeconfig with `exec`, which kubeboot runs only from your own kubeconfig"
            raise UnusableKubeconfig(text, _PRINT_KUBECONFIG)
        _require_supported(cluster, user)
        return _kubeconfig(context, cluster, user)
    except UnusableKubeconfig:
        raise
    except (ValueError, KeyError, TypeError, AttributeError, StopIteration):
        raise ValueError("not a kubeconfig with a current context") from None


def decode_or_none(data: bytes | str | None) -> Kubeconfig | None:
    """Like `decode`, but return None for a file that is missing or damaged."""
    try:
        return decode(data or b"")
    except ValueError:
        return None


def file_differences(data: bytes, expected: Kubeconfig) -> tuple[str, ...]:
    """Like `differences`, but for the content of a file, which may be damaged."""
    try:
        return differences(decode(data), expected)
    except ValueError as problem:
        return (f"is {problem}",)


def differences(actual: Kubeconfig, expected: Kubeconfig) -> tuple[str, ...]:
    """Describe the differences in server, CA and credential files. Client certificates are not examined."""
    fields = (
        ("points at {} instead of {}", actual.server, expected.server),
        ("verifies its server as {} instead of {}", actual.tls_server_name, expected.tls_server_name),
        ("reads its certificate from {} instead of {}", actual.certificate_file, expected.certificate_file),
        ("reads its key from {} instead of {}", actual.key_file, expected.key_file),
    )
    trust = () if _contains_authorities(actual.authority, expected.authority) else ("trusts a different CA",)
    return (
        *(text.format(has or _NOTHING, wants or _NOTHING) for text, has, wants in fields if has != wants),
        *trust,
    )


def _contains_authorities(actual: bytes, expected: bytes) -> bool:
    try:
        return set(pem.certificates(expected)) <= set(pem.certificates(actual))
    except ValueError:
        return False


def _cluster(config: Kubeconfig) -> dict[str, Any]:
    authority = {"certificate-authority-data": to_base64(config.authority)}
    by_file = {"certificate-authority": config.authority_file}
    optional = {
        "tls-server-name": config.tls_server_name,
        "proxy-url": config.proxy,
        "insecure-skip-tls-verify": config.insecure,
    }
    return {
        **(by_file if config.authority_file else authority),
        "server": config.server,
        **{name: value for name, value in optional.items() if value},
    }


def _user(config: Kubeconfig) -> dict[str, Any]:
    impersonation = config.impersonation or Impersonation("")
    fields = {
        "client-certificate": config.certificate_file,
        "client-certificate-data": to_base64(config.certificate),
        "client-key": config.key_file,
        "client-key-data": to_base64(config.key),
        "token": config.token,
        "tokenFile": config.token_file,
        "as": impersonation.user,
        "as-uid": impersonation.uid,
        "as-groups": list(impersonation.groups),
        "as-user-extra": {name: list(values) for name, values in impersonation.extra},
    }
    return {name: value for name, value in fields.items() if value}


def _kubeconfig(
    context: Mapping[str, Any], cluster: Mapping[str, Any], user: Mapping[str, Any]
) -> Kubeconfig:
    return Kubeconfig(
        cluster=str(context.get("cluster") or ""),
        server=str(cluster["server"]),
        authority=_decode_base64(cluster, "certificate-authority-data"),
        user=str(context.get("user") or ""),
        certificate=_decode_base64(user, "client-certificate-data"),
        key=_decode_base64(user, "client-key-data"),
        certificate_file=str(user.get("client-certificate") or ""),
        key_file=str(user.get("client-key") or ""),
        token=str(user.get("token") or ""),
        token_file=str(user.get("tokenFile") or ""),
        tls_server_name=str(cluster.get("tls-server-name") or ""),
        authority_file=str(cluster.get("certificate-authority") or ""),
        insecure=cluster.get("insecure-skip-tls-verify") is True,
        proxy=str(cluster.get("proxy-url") or ""),
        impersonation=_impersonation(user),
        plugin=_plugin(cluster, user),
    )


def _plugin(cluster: Mapping[str, Any], user: Mapping[str, Any]) -> ExecConfig | None:
    fields = user.get("exec")
    if not fields or any(map(user.get, _STATIC_CREDENTIALS)):
        return None
    try:
        return _exec_config(fields, cluster.get("extensions") or ())
    except (KeyError, TypeError, AttributeError):
        raise UnusableKubeconfig("a kubeconfig whose `exec` is malformed") from None


def _exec_config(fields: Mapping[str, Any], extensions: Sequence[Mapping[str, Any]]) -> ExecConfig:
    version, args = fields.get("apiVersion", ""), fields.get("args") or []
    mode = fields.get("interactiveMode") or _EXEC_VERSIONS.get(version)
    for is_valid, needed in (
        (fields.get("command"), "a command"),
        (version in _EXEC_VERSIONS, f"the apiVersion {' or '.join(_EXEC_VERSIONS)}"),
        (mode in _INTERACTIVE_MODES, f"an interactiveMode, one of {', '.join(_INTERACTIVE_MODES)}"),
        (isinstance(args, list), "a list as its args"),
    ):
        if not is_valid:
            raise UnusableKubeconfig(f"a kubeconfig whose `exec` needs {needed}")
    return ExecConfig(
        api_version=version,
        command=str(fields["command"]),
        args=tuple(map(str, args)),
        env=tuple((str(each["name"]), str(each.get("value") or "")) for each in fields.get("env") or ()),
        interactive_mode=str(mode),
        install_hint=str(fields.get("installHint") or ""),
        provides_cluster_info=fields.get("provideClusterInfo") is True,
        cluster_config={row["name"]: row.get("extension") for row in extensions}.get(f"{_EXEC_GROUP}/exec"),
    )


def _impersonation(user: Mapping[str, Any]) -> Impersonation | None:
    if not user.get("as"):
        return None
    extra = (user.get("as-user-extra") or {}).items()
    return Impersonation(
        str(user["as"]),
        str(user.get("as-uid") or ""),
        tuple(map(str, user.get("as-groups") or ())),
        tuple((str(name), tuple(map(str, values))) for name, values in extra),
    )


def _require_supported(cluster: Mapping[str, Any], user: Mapping[str, Any]) -> None:
    """Raise UnusableKubeconfig for unsupported or contradictory fields."""
    unsupported = next((name for name in _UNSUPPORTED if user.get(name)), "")
    if unsupported:
        raise UnusableKubeconfig(
            f"a kubeconfig with `{unsupported}`, which kubeboot does not support", _PRINT_KUBECONFIG
        )
    dependent = next((name for name in ("as-uid", "as-groups", "as-user-extra") if user.get(name)), "")
    if dependent and not user.get("as"):
        raise UnusableKubeconfig(
            f"a kubeconfig with `{dependent}`, but without `as`, the user to impersonate"
        )
    authorities = cluster.get("certificate-authority-data") or cluster.get("certificate-authority")
    if authorities and cluster.get("insecure-skip-tls-verify"):
        raise UnusableKubeconfig(
            "a kubeconfig with both a CA and `insecure-skip-tls-verify`: remove one of them"
        )


def _current_context(document: Mapping[str, Any]) -> Mapping[str, Any]:
    name, contexts = document.get("current-context"), document.get("contexts") or ()
    if not name and not contexts:
        return {}
    names = [str(row["name"]) for row in contexts]
    if not name:
        raise UnusableKubeconfig(
            f"a kubeconfig without a current context; its contexts are {', '.join(names)}", _USE_CONTEXT
        )
    if names and name not in names:
        text = (
            f"a kubeconfig whose current context `{name}` does not exist; its contexts are {', '.join(names)}"
        )
        raise UnusableKubeconfig(text, _USE_CONTEXT)
    return _find_entry(document, "context", name)


def _find_entry(document: Mapping[str, Any], field: str, name: str | None) -> Mapping[str, Any]:
    """Return the entry with this name, or the first entry if there are no contexts."""
    rows: Sequence[Mapping[str, Any]] = document.get(f"{field}s") or ()
    row = next((row for row in rows if name is None or row["name"] == name), None)
    if row is None and name and document.get("contexts"):
        raise UnusableKubeconfig(f"a kubeconfig whose current context refers to the missing {field} `{name}`")
    entry: Mapping[str, Any] | None = (row or {})[field]
    if entry is None:
        raise UnusableKubeconfig(f"a kubeconfig whose {field} `{name}` is empty")
    return entry


def _decode_base64(fields: Mapping[str, Any], name: str) -> bytes:
    try:
        return base64.b64decode(fields.get(name) or "", validate=True)
    except ValueError:
        raise UnusableKubeconfig(f"an invalid kubeconfig: its {name} is not base64") from None
