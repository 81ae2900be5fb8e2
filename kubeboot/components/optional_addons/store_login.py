"""The password that closes a log or metrics store where no policy is known to be enforced.

Each allowed namespace gets a copy of its Secret. The programs read it from a file, so they need no restart.
"""

from __future__ import annotations

import base64
import secrets
from collections.abc import Iterable, Mapping
from typing import Any

from kubeboot.base import errors, yaml_text
from kubeboot.config import addons
from kubeboot.config.addon_stores import STORES
from kubeboot.engine.step import Check, Drift, Ok, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients import port_forward
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records.addon_records import ObjectKey
from kubeboot.steps.objects import ApiStep, EnsureObject

_USER = "kubeboot"
_HOLDERS = "namespaces"
"""The entry of the store's own Secret that lists the other namespaces that may know its password."""


def own_secret(store: str) -> ObjectKey:
    """Return the Secret in the store's own namespace."""
    namespace, _, _ = port_forward.service_of(addons.shipped()[store].description.page)
    return ObjectKey("v1", "Secret", f"{store}-login", namespace)


def secrets_of(addon: str, keys: Iterable[ObjectKey]) -> tuple[ObjectKey, ...]:
    """Return those of an addon's objects that hold a store's password."""
    return tuple(key for key in keys if addon in STORES and key[:3] == own_secret(addon)[:3])


def find(addon: str, keys: Iterable[ObjectKey]) -> ObjectKey | None:
    """Return the store's own Secret, if an addon with these objects requires a password."""
    return next((key for key in secrets_of(addon, keys) if key == own_secret(addon)), None)


def authorization(api: ApiView, secret: ObjectKey) -> str:
    """Return the Authorization header with the password in this Secret."""
    password = _content(api.get(*secret)).get("password")
    if not password:
        raise errors.Unreachable(f"{secret} has no password", hint="`kubeboot up` generates one")
    return f"Basic {yaml_text.to_base64(f'{_USER}:{password}'.encode())}"


def ask(api: ApiView, path: str, secret: ObjectKey | None) -> Mapping[str, Any]:
    """Return the response to GET `path`, with the password in this Secret if there is one."""
    return api.ask_service(path, authorization(api, secret)) if secret else api.ask(path)


def _content(secret: Object | None) -> dict[str, str]:
    data = (secret or {}).get("data") or {}
    return {name: base64.b64decode(text or "").decode(errors="replace") for name, text in data.items()}


class EnsureCopy(EnsureObject):
    """The Secret in an allowed namespace, which need not exist yet."""

    def _compare(self, view: View, obj: Object) -> Check:
        key = ObjectKey.of(obj)
        if view.api.get("v1", "Namespace", key.namespace or "") is None:
            return Ok(warning=f"{key} needs its namespace; create that, and run `kubeboot up`")
        return super()._compare(view, obj)


class EnsurePassword(ApiStep):
    """The Secrets have the same password, which no namespace knows that is no longer allowed."""

    own: ObjectKey
    copies: tuple[ObjectKey, ...]

    def _check(self, view: View) -> Check:
        own = _content(view.api.get(*self.own))
        if not self._is_usable(own):
            return Drift(f"generate a password in {self.own}", "change" if own.get("password") else "create")
        if outdated := self._changes(view.api, own["password"]):
            return Drift(f"write the login to {shortened(map(str, outdated))}", "change")
        return Ok()

    @property
    def _allowed(self) -> list[str]:
        return sorted(key.namespace or "" for key in self.copies)

    def _is_usable(self, own: Mapping[str, str]) -> bool:
        return bool(own.get("password")) and {*own.get(_HOLDERS, "").split()} <= {*self._allowed}

    def _changes(self, api: ApiView, password: str) -> dict[ObjectKey, dict[str, str]]:
        """Return the content of each Secret that differs. The list of holders precedes their copies."""
        login = {"username": _USER, "password": password}
        wanted = {self.own: {**login, _HOLDERS: " ".join(self._allowed)}, **dict.fromkeys(self.copies, login)}
        existing = {key: _content(live) for key in wanted if (live := api.get(*key)) is not None}
        return {
            key: wanted[key]
            for key, found in existing.items()
            if any(found.get(name, "") != text for name, text in wanted[key].items())
        }

    def apply(self, target: Target, values: Values) -> None:
        own = _content(target.api.get(*self.own))
        password = own["password"] if self._is_usable(own) else secrets.token_hex(24)
        for key, content in self._changes(target.api, password).items():
            data = {name: yaml_text.to_base64(text.encode()) for name, text in content.items()}
            target.api.patch_merge("v1", "Secret", key.name, {"data": data}, key.namespace)
