"""Runs the credential plugin in a kubeconfig's `exec`, with client-go's ExecCredential protocol."""

from __future__ import annotations

import base64
import contextlib
import datetime
import json
import os
import pwd
import stat
import subprocess
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kubeboot.base import errors, yaml_text
from kubeboot.base.paths import KUBERNETES_DIR
from kubeboot.kube.clients import http, plugin_policy
from kubeboot.kube.clients.http import Credentials, Endpoint
from kubeboot.pki.kubeconfig import ExecConfig

_KIND = "ExecCredential"
_TRY_KUBECTL = "log in again, and test the plugin with `kubectl auth whoami`"


class Plugin:
    """Caches a plugin's credentials until they expire or are refused. Thread-safe.

    `path` is the kubeconfig on this computer that contains `config`.
    """

    def __init__(self, config: ExecConfig, path: str, endpoint: Endpoint) -> None:
        self._config, self._path, self._endpoint = config, Path(path).absolute(), endpoint
        self._lock = threading.Lock()
        self._cached: Credentials | None = None
        self._expires: datetime.datetime | None = None

    def current(self) -> Credentials:
        """Return credentials. Only one thread runs the plugin, because it may ask the user to log in."""
        with self._lock:
            if self._cached is None or (
                self._expires and self._expires < datetime.datetime.now(datetime.UTC)
            ):
                output = self._run()
                try:
                    self._cached, self._expires = _parse(output, self._config.api_version)
                except ValueError as problem:
                    raise self._error(f"returned {problem}", _TRY_KUBECTL) from None
            return self._cached

    def discard(self, refused: Credentials) -> None:
        """Forget these credentials, unless another thread has replaced them already."""
        with self._lock:
            if self._cached is refused:
                self._cached = None

    def _run(self) -> bytes:
        """Return the plugin's output. It has no timeout, because it may wait for a login in a browser."""
        config, user = self._config, self._user()
        is_interactive = config.interactive_mode != "Never" and os.isatty(0)
        if config.interactive_mode == "Always" and not is_interactive:
            raise self._error("needs a terminal as its standard input", "run this command in a terminal")
        command = str(self._path.parent / config.command) if "/" in config.command else config.command
        if why := plugin_policy.find_objection(command, user.pw_dir if user else os.environ.get("HOME", "")):
            hint = "if you trust the plugin, allow it in that file; otherwise use another kubeconfig"
            raise self._error(f"was not run, because {why}", hint)
        home = {"HOME": user.pw_dir, "USER": user.pw_name, "LOGNAME": user.pw_name} if user else {}
        request = {"KUBERNETES_EXEC_INFO": self._request(is_interactive=is_interactive)}
        try:
            done = subprocess.run(
                (command, *config.args),
                env={**os.environ, **home, **dict(config.env), **request},
                stdin=None if is_interactive else subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                user=user.pw_uid if user else None,
                group=user.pw_gid if user else None,
                extra_groups=os.getgrouplist(user.pw_name, user.pw_gid) if user else None,
                check=False,
            )
        except (OSError, ValueError) as error:
            why = str(getattr(error, "strerror", None) or error).lower()
            hint = " ".join(config.install_hint.split()) or "install it, or correct `exec` in the kubeconfig"
            sudo = "run this command without sudo, which changes the PATH; otherwise: " if user else ""
            raise self._error(f"cannot be started: {why}", sudo + hint) from None
        if done.returncode:
            raise self._error(f"failed with exit code {done.returncode}", _TRY_KUBECTL)
        return done.stdout

    def _user(self) -> pwd.struct_passwd | None:
        """Return the user who ran sudo if the kubeconfig is theirs, or None to run as the current user.

        Raise ConfigInvalid if anyone else except root controls the file, and thereby the command.
        """
        path = self._path
        if path.resolve().is_relative_to(Path(KUBERNETES_DIR).resolve()):
            raise self._refusal(f"the files in {KUBERNETES_DIR} belong to the cluster")
        try:
            file = path.stat()
            others = {file.st_uid, path.lstat().st_uid, path.parent.stat().st_uid} - {0, os.geteuid()}
        except OSError:
            raise self._refusal(f"the owner of {path} cannot be read") from None
        if file.st_mode & stat.S_IWOTH:
            raise self._refusal(f"every user can change {path}")
        if not others:
            return None
        if os.geteuid() == 0 and set(map(str, others)) == {os.environ.get("SUDO_UID")}:
            with contextlib.suppress(KeyError):
                return pwd.getpwuid(others.pop())
        raise self._refusal(f"{path} or its directory belongs to another user")

    def _request(self, *, is_interactive: bool) -> str:
        config, endpoint = self._config, self._endpoint
        cluster = {
            "server": endpoint.server,
            "tls-server-name": endpoint.tls_server_name,
            "insecure-skip-tls-verify": endpoint.insecure,
            "certificate-authority-data": base64.b64encode(endpoint.authority).decode(),
            "proxy-url": endpoint.proxy,
            "config": config.cluster_config,
        }
        spec: dict[str, Any] = {"interactive": is_interactive}
        if config.provides_cluster_info:
            spec["cluster"] = {name: value for name, value in cluster.items() if value}
        return json.dumps({"apiVersion": config.api_version, "kind": _KIND, "spec": spec}, default=str)

    def _refusal(self, why: str) -> errors.ConfigInvalid:
        hint = "if you trust its `exec`, copy the kubeconfig to your ~/.kube with mode 600, and use the copy"
        return self._error(f"was not run, because {why}", hint)

    def _error(self, predicate: str, hint: str) -> errors.ConfigInvalid:
        """The plugin's arguments are not shown, because they may contain a client secret."""
        return errors.ConfigInvalid(
            f"the credential plugin `{self._config.command}` {predicate}",
            hint=hint,
            reason="KB_CREDENTIAL_PLUGIN",
        )


def _parse(output: bytes, api_version: str) -> tuple[Credentials, datetime.datetime | None]:
    """Return credentials and their expiry. A ValueError describes the output, which it must not quote."""
    status = _read_status(output, api_version)
    token, certificate, key, expires = (
        str(status.get(name) or "")
        for name in ("token", "clientCertificateData", "clientKeyData", "expirationTimestamp")
    )
    if not (token or certificate or key):
        raise ValueError("neither a token nor a client certificate")
    if not (token.isascii() and token.isprintable()):
        raise ValueError("a token with invalid characters")
    credentials = Credentials(token.strip(), certificate.encode(), key.encode())
    if (certificate or key) and not _is_pair(credentials):
        raise ValueError("no matching client certificate and key")
    try:
        return credentials, datetime.datetime.fromisoformat(expires).astimezone(
            datetime.UTC
        ) if expires else None
    except (ValueError, OverflowError):
        raise ValueError("an invalid expirationTimestamp") from None


def _read_status(output: bytes, api_version: str) -> Mapping[str, Any]:
    try:
        document = http.json_object(output) or yaml_text.load_untrusted(output)
    except ValueError:
        document = None
    if not isinstance(document, Mapping) or document.get("kind", _KIND) != _KIND:
        raise ValueError(f"no {_KIND}")
    if document.get("apiVersion") != api_version:
        raise ValueError(f"another apiVersion than the kubeconfig's {api_version}")
    status = document.get("status")
    return status if isinstance(status, Mapping) else {}


def _is_pair(credentials: Credentials) -> bool:
    try:
        http.tls_context(
            Endpoint("", certificate=credentials.certificate, key=credentials.key, insecure=True)
        )
    except errors.ConfigInvalid:
        return False
    return bool(credentials.certificate and credentials.key)
