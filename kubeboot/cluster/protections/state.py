"""What etcd's data says about a cluster's protections, and what a restore can compare that with."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Iterable, Mapping, Set
from typing import Any, TypeVar

from kubeboot.base import clocks, unknown
from kubeboot.config import existing_cluster
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.bootstrap import bootstrap_tokens
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.etcd import stored_objects
from kubeboot.kube.etcd.stored_api import StoredApi
from kubeboot.kube.etcd.stored_objects import StoredCluster
from kubeboot.kube.objects import cluster
from kubeboot.kube.records.network_switch_record import NetworkSwitch
from kubeboot.pki import stored_secret, tokens

T = TypeVar("T")


class State:
    """A cluster's data. Of an object that none of the `encryption` files decrypts, only the name is known.

    `spec` replaces the stored settings.
    """

    def __init__(
        self, stored: StoredCluster, encryption: Iterable[bytes] = (), spec: ClusterSpec | None = None
    ) -> None:
        self.stored, self._values = stored, dict(stored.protections)
        for file in encryption:
            for key, value in self._values.items():
                self._values[key] = stored_secret.decrypt(file, value, key) or value
        self.api = StoredApi(self._values, stored.prefix)
        found = spec or unknown.attempt(lambda: cluster.cluster_spec(self.api))
        spec = found if isinstance(found, ClusterSpec) else None  # kubeadm's data, or encrypted ConfigMaps
        switch = NetworkSwitch.read(self.api)
        self.is_switching = switch is not None and not switch.finished
        if spec and switch and self.is_switching:
            spec = existing_cluster.with_networking(spec, encryption=switch.encryption)
        self.spec = spec

    def objects(self, start: str) -> dict[str, bytes]:
        """Return the protobuf messages whose keys have this start, by the rest of the key."""
        start = self.stored.prefix + start
        return {
            key.removeprefix(start): stored_objects.unwrap(value)
            for key, value in self._values.items()
            if key.startswith(start)
        }

    def value(self, key: str) -> bytes | None:
        """Return the value as it is stored. The key lacks the prefix."""
        return self.stored.protections.get(self.stored.prefix + key)

    def message(self, key: str) -> bytes:
        """Return the protobuf message under this key; empty if there is none, or it cannot be decrypted."""
        return stored_objects.unwrap(self._values.get(self.stored.prefix + key, b""))

    @functools.cached_property
    def tokens(self) -> Mapping[str, bootstrap_tokens.StoredToken | None]:
        """The bootstrap tokens by ID, without those that have expired. An undecryptable one is None."""
        secrets, now = self.api.list("v1", "Secret", KUBE_SYSTEM), clocks.utc_now()
        readable = (bootstrap_tokens.from_secret({**each, "type": tokens.SECRET_TYPE}) for each in secrets)
        return {
            **{name: None for name, message in self.objects(stored_objects.TOKENS).items() if not message},
            **{each.token.id: each for each in readable if each and (each.expires or now) >= now},
        }

    @functools.cached_property
    def settings(self) -> Mapping[str, Any]:
        """The settings, as in a Cluster file."""
        return self.spec.model_dump(mode="json", by_alias=True, exclude_none=True) if self.spec else {}


@dataclasses.dataclass(frozen=True)
class Comparison:
    """The data that a restore brings back, and what is known about the cluster before the restore."""

    restored: State
    current: State | None = None
    is_complete: bool = False
    """Whether `current` has all changes. The data of an etcd member without a leader may not."""
    seen_settings: Mapping[str, object] = dataclasses.field(default_factory=dict)
    """The settings that surviving machines reveal, by their paths."""
    kept_nodes: Set[str] = frozenset()
    """The Nodes whose machines take part in the restore."""
    keys: Mapping[str, bool] = dataclasses.field(default_factory=dict)
    """The CAs and keys that return, and whether each is known to have been retired."""
    authorities: bytes = b""
    """The cluster CA and the front-proxy CA, if the restore leaves them as they are."""
    reaches_workers: bool = False
    administrators: str = ""
    """The newest group in a surviving admin.conf or saved kubeconfig."""

    def returning(self, grants: Callable[[State], Iterable[T]]) -> Iterable[tuple[set[T], bool]]:
        """Yield the restored grants that were withdrawn (True), and those that may have been (False)."""
        restored = set(grants(self.restored))
        withdrawn = restored - set(grants(self.current)) if self.current else set()
        if withdrawn:
            yield withdrawn, True
        if restored - withdrawn and not self.is_complete:
            yield restored - withdrawn, False

    def doubtful(self, grants: Callable[[State], Iterable[T]]) -> set[T]:
        """Return the restored grants that may have been withdrawn, although no data shows it."""
        return next((found for found, is_certain in self.returning(grants) if not is_certain), set())


@dataclasses.dataclass(frozen=True)
class Update:
    """A run of `kubeboot up` with these flags, and with these settings in the Cluster file."""

    flags: tuple[str, ...] = ()
    settings: Mapping[str, Any] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass(frozen=True)
class Loss:
    """What a restore undoes, and the commands or the update that reinstate it.

    `condition` is empty if the loss is certain. Otherwise it says when the user has to act.
    """

    text: str
    commands: tuple[str, ...] = ()
    condition: str = ""
    update: Update | None = None
