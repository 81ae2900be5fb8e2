"""Writes all Secrets again, so that etcd has none by an old encryption key.

The old key may go only after etcd has shown every object that the API has, each by the new key. One that etcd
does not show, because it is elsewhere or below another prefix, may still need it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

from kubeboot.engine.step import Blocked, Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiError, ApiView
from kubeboot.kube.etcd.etcd_api import EtcdView

SECRETS = "secrets"


@dataclasses.dataclass(frozen=True)
class StoredKind:
    """A kind of objects. `directory`: how their keys in etcd begin."""

    api_version: str
    kind: str
    directory: str


def stored_kinds(api: ApiView, prefix: str, resources: tuple[str, ...]) -> Iterator[StoredKind]:
    """The kinds of resources with the names of an EncryptionConfiguration: `secrets`, `widgets.example.org`.

    `prefix`: how all of the API servers' keys in etcd begin.
    """
    for resource in resources:
        plural, _, group = resource.partition(".")
        if not group:
            yield StoredKind("v1", "Secret" if plural == SECRETS else plural, f"{prefix}{plural}/")
            continue
        version = api.ask(f"/apis/{group}")["preferredVersion"]["groupVersion"]
        is_custom = api.get("apiextensions.k8s.io/v1", "CustomResourceDefinition", resource) is not None
        yield StoredKind(version, plural, f"{prefix}{f'{group}/' if is_custom else ''}{plural}/")


def find_hidden_object(api: ApiView, etcd: EtcdView, prefix: str, resources: tuple[str, ...]) -> str | None:
    """Where etcd should have an object that the API has, and shows none; None if it shows all."""
    for stored in stored_kinds(api, prefix, resources):
        listed = [obj["metadata"] for obj in api.list(stored.api_version, stored.kind)]
        keys = etcd.value_heads(stored.directory).keys()
        for meta in listed:
            name, namespace = meta["name"], meta.get("namespace")
            key = f"{stored.directory}{f'{namespace}/' if namespace else ''}{name}"
            is_missing = key not in keys and api.get(stored.api_version, stored.kind, name, namespace)
            if is_missing:  # and was not deleted meanwhile
                return key
    return None


@dataclasses.dataclass(frozen=True, kw_only=True)
class EncryptAgain(Step):
    """Every object of these resources in etcd is encrypted with this key: etcd itself is asked."""

    key_name: str
    prefix: str = "/registry/"
    resources: tuple[str, ...] = (SECRETS,)

    def check(self, view: View, values: Values) -> Check:
        hidden = find_hidden_object(view.api, view.etcd, self.prefix, self.resources)
        if hidden is not None:
            return Blocked(
                f"etcd does not show {hidden}, which the API has: it may need the old key, so that stays",
                hint=HIDDEN_HINT,
                reason="KB_ROTATION",
            )
        count = sum(1 for _ in self._others(view))
        return Drift(f"encrypt {count} Secrets again", "change") if count else Ok()

    def apply(self, target: Target, values: Values) -> None:
        """A change without content makes the API server write what another key has encrypted."""
        for stored, name, namespace in self._others(target.view):
            try:
                target.api.patch_merge(stored.api_version, stored.kind, name, {}, namespace)
            except ApiError as error:
                if error.status != 404:
                    raise

    def _others(self, view: View) -> Iterator[tuple[StoredKind, str, str | None]]:
        """The kind, name and namespace of each object by another key, or by none."""
        mark = f"k8s:enc:secretbox:v1:{self.key_name}:".encode()
        for stored in stored_kinds(view.api, self.prefix, self.resources):
            for key, head in view.etcd.value_heads(stored.directory).items():
                if not head.startswith(mark):
                    namespace, _, name = key.removeprefix(stored.directory).rpartition("/")
                    yield stored, name, namespace or None


HIDDEN_HINT = (
    "compare --etcd-prefix, --etcd-servers and --etcd-servers-overrides of kube-apiserver with "
    "apiServer.extraArgs; for objects in another etcd, change the key by hand"
)
