"""Converts a kubeconfig to an Endpoint: server and credentials. ConfigInvalid says what is wrong with it."""

from __future__ import annotations

import contextlib
import dataclasses
import posixpath
from collections.abc import Callable, Iterator, Mapping
from urllib.parse import quote

from kubeboot.base import errors
from kubeboot.config import syntax
from kubeboot.kube.clients.exec_plugin import Plugin
from kubeboot.kube.clients.http import Endpoint
from kubeboot.pki import kubeconfig

ReadFile = Callable[[str], bytes | None]

_HEADER_CHARACTERS = "!#$&'*+-.^_`|~"
"""Characters of header names besides letters and digits (RFC 9110, 5.6.2)."""
_CHECK_KUBECONFIG = "inspect the kubeconfig with `kubectl config view`, or select another with --kubeconfig"
_RECREATE = "`sudo kubeboot init` or `join` creates kubeboot's own kubeconfigs in /etc/kubernetes again"


def relative_to(path: str, read: ReadFile) -> ReadFile:
    """Return a reader for the files that a kubeconfig refers to, relative to its directory."""
    return lambda name: read(posixpath.join(posixpath.dirname(path), name))


@contextlib.contextmanager
def errors_with_path(path: str) -> Iterator[None]:
    """Put the kubeconfig's path before the message of a ConfigInvalid."""
    try:
        yield
    except errors.ConfigInvalid as error:
        raise errors.ConfigInvalid(f"{path}: {error.message}", hint=error.hint, reason=error.reason) from None


def to_endpoint(
    data: bytes | str | Mapping[str, object], read: ReadFile, server: str | None = None
) -> Endpoint:
    """Return the current context's server and credentials, or another `server` with the same credentials.

    `read` reads certificates and keys that the kubeconfig names as files, as a kubelet's does.
    """
    return _endpoint(_decode(data), read, server)


def to_own_endpoint(
    data: bytes | str | Mapping[str, object],
    read: ReadFile,
    path_of: Callable[[str], str],
    server: str | None = None,
) -> Endpoint:
    """Like `to_endpoint`, for a kubeconfig that the user has selected on this computer. It may have `exec`.

    `path_of` returns the file that defines an entry of `users`.
    """
    config = _decode(data, is_users_own=True)
    endpoint = _endpoint(config, read, server)
    if config.plugin is None:
        return endpoint
    return dataclasses.replace(endpoint, plugin=Plugin(config.plugin, path_of(config.user), endpoint))


def _endpoint(config: kubeconfig.Kubeconfig, read: ReadFile, server: str | None) -> Endpoint:
    if server is None:
        _require_url(config.server)
    if config.tls_server_name and (problem := syntax.check_host(config.tls_server_name)):
        text = f"the kubeconfig's tls-server-name {problem}"
        raise errors.ConfigInvalid(text, hint=_CHECK_KUBECONFIG, reason="KB_KUBECONFIG")

    def read_file(path: str) -> bytes:
        return (read(path) if path else None) or b""

    return Endpoint(
        server=(server or config.server).rstrip("/"),
        authority=config.authority or _read_authority(config.authority_file, read_file),
        certificate=config.certificate or read_file(config.certificate_file),
        key=config.key or read_file(config.key_file),
        token=_header_value(_read_token(config, read_file)),
        tls_server_name=config.tls_server_name,
        insecure=config.insecure,
        proxy=_http_proxy(config.proxy),
        headers=tuple(_impersonation_headers(config.impersonation)) if config.impersonation else (),
    )


def _read_authority(path: str, read_file: Callable[[str], bytes]) -> bytes:
    """Raise ConfigInvalid for an empty file, because the system's CAs would otherwise be trusted."""
    try:
        authorities, cause = read_file(path), None
    except errors.ConfigInvalid as error:
        authorities, cause = b"", error.message
    if path and not authorities:
        text = f"the kubeconfig's certificate-authority {path} cannot be read, or is empty"
        raise errors.ConfigInvalid(text, hint=_CHECK_KUBECONFIG, reason="KB_KUBECONFIG", output=cause)
    return authorities


def _read_token(config: kubeconfig.Kubeconfig, read_file: Callable[[str], bytes]) -> str:
    """Return the token from the file, which is renewed, else the one in the kubeconfig."""
    try:
        token = read_file(config.token_file).decode(errors="replace").strip()
    except errors.ConfigInvalid:
        if not config.token:
            raise
        token = ""
    return token or config.token


def _http_proxy(url: str) -> str:
    """ConfigInvalid for a proxy that is not supported; its URL may have a password and is not shown."""
    if url and not url.startswith("http://"):
        raise errors.ConfigInvalid(
            "the kubeconfig's proxy-url does not begin with http://, and kubeboot supports no other proxies",
            hint="run this command where the API server can be reached directly, such as on a control plane",
            reason="KB_KUBECONFIG",
        )
    return url


def _impersonation_headers(identity: kubeconfig.Impersonation) -> Iterator[tuple[str, str]]:
    """Impersonation headers, as client-go writes them."""
    yield "Impersonate-User", _header_value(identity.user)
    if identity.uid:
        yield "Impersonate-Uid", _header_value(identity.uid)
    for group in identity.groups:
        yield "Impersonate-Group", _header_value(group)
    for name, values in identity.extra:
        for value in values:
            yield f"Impersonate-Extra-{quote(name, safe=_HEADER_CHARACTERS)}", _header_value(value)


def _decode(data: bytes | str | Mapping[str, object], *, is_users_own: bool = False) -> kubeconfig.Kubeconfig:
    try:
        return kubeconfig.decode(data, is_users_own=is_users_own)
    except kubeconfig.UnusableKubeconfig as error:
        raise errors.ConfigInvalid(str(error), hint=error.hint, reason="KB_KUBECONFIG") from None
    except ValueError as error:
        raise errors.ConfigInvalid(str(error), hint=_RECREATE, reason="KB_KUBECONFIG") from None


def _require_url(server: str) -> None:
    """ConfigInvalid for an invalid URL of an API server."""
    try:
        scheme, _, rest = server.partition("://")
        if scheme != "https":
            raise ValueError("does not begin with https://")
        if "@" in rest:
            server = "https://…"
            raise ValueError("contains a user name, which belongs under `users`")
        syntax.split_endpoint(rest.split("/")[0])
    except ValueError as problem:
        raise errors.ConfigInvalid(
            f"the kubeconfig's server `{server}` {problem}", hint=_CHECK_KUBECONFIG, reason="KB_KUBECONFIG"
        ) from None


def _header_value(text: str) -> str:
    """ConfigInvalid for text that is not valid in a header; it may be secret and is not shown."""
    if not (text.isascii() and (text.isprintable() or not text)):
        text = "the kubeconfig's token, or the user that it impersonates, has invalid characters"
        raise errors.ConfigInvalid(text, hint=_CHECK_KUBECONFIG, reason="KB_CREDENTIALS")
    return text
