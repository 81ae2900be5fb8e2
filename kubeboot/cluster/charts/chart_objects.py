"""Converts the manifest that Helm renders to the objects that `helm install` would create."""

from __future__ import annotations

import hashlib
import itertools
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from kubeboot.cluster.charts import helm
from kubeboot.cluster.charts.other_addons import OtherAddons
from kubeboot.components.optional_addons.dependencies import CRD, Kind, defined_kinds
from kubeboot.config import built_in_kinds, kubernetes_yaml, manifests
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.pod_security import ENFORCE, needs_machine
from kubeboot.kube.records.addon_records import ObjectKey

_HOOK = "helm.sh/hook"
_INSTALL_HOOKS = frozenset(("crd-install", "pre-install", "post-install"))
_TEST_HOOKS = frozenset(("test", "test-success", "test-failure"))
_PRIVILEGED = {ENFORCE: "privileged"}
_CLUSTER_SCOPED = frozenset(
    ("ClusterIssuer", "ClusterPolicy", "ClusterSecretStore", "GatewayClass", "VolumeSnapshotClass")
)
"""Well-known cluster-scoped custom kinds. Unknown kinds get a namespace, which is ignored if not needed."""
_SEPARATOR = re.compile(rb"\n(?=---\s)")
_SOURCE = re.compile(rb"---\n# Source: (.+)")
_REGISTRY_MESSAGES = re.compile(rb"\A(?:(?:Pulled|Digest): .*\n)+")


class Release:
    """Reads the manifests of one release. A document that is the same in several of them is read once."""

    def __init__(self, name: str, namespace: str, others: OtherAddons) -> None:
        self.name, self.namespace, self.others = name, namespace, others
        self._documents: dict[bytes, list[Object]] = {}

    def read(self, manifest: bytes) -> tuple[list[Object], tuple[str, ...]]:
        """Return the addon's objects, and the hooks that are left out, except for tests."""
        found = list(_with_names(list(self._parse(manifest))))
        hooks = tuple(
            f"{ObjectKey.of(obj)} ({_annotations(obj)[_HOOK]})"
            for obj in found
            if _is_left_out(obj) and not _hook_events(obj) <= _TEST_HOOKS
        )
        kept = [_as_ordinary(obj) for obj in found if not _is_left_out(obj)]
        scopes = defined_kinds(kept)
        placed = (self._with_namespace(obj, scopes) for obj in kept)
        unique = {ObjectKey.of(obj): obj for obj in placed}  # some charts have an object as a hook too
        return self._with_namespace_objects(unique), hooks

    def _parse(self, manifest: bytes) -> Iterator[Object]:
        source = "the manifest"
        for text in _documents(_REGISTRY_MESSAGES.sub(b"", manifest)):
            if comment := _SOURCE.match(text):
                source = comment[1].decode(errors="replace")
            digest = hashlib.sha256(text).digest()
            if digest not in self._documents:
                try:
                    found = manifests.without_lists(kubernetes_yaml.load_all(text))
                    self._documents[digest] = list(map(_prepared, found))
                except ValueError as error:
                    hint = "`helm template CHART` prints what the chart renders; --values may change it"
                    raise helm.unusable(self.name, f"{source}: {error}", hint) from None
            yield from self._documents[digest]

    def _with_namespace(self, obj: Object, scopes: Mapping[Kind, str]) -> Object:
        meta = obj["metadata"]
        if meta.get("namespace") and obj["kind"] != "Namespace":
            return obj
        rest = {name: value for name, value in meta.items() if name != "namespace"}
        namespace = {} if self._is_cluster_scoped(Kind.of(obj), scopes) else {"namespace": self.namespace}
        return {**obj, "metadata": {"name": meta["name"], **namespace, **rest}}

    def _is_cluster_scoped(self, kind: Kind, scopes: Mapping[Kind, str]) -> bool:
        if not built_in_kinds.is_custom(kind.api_version):
            return kind.name in built_in_kinds.CLUSTER_SCOPED
        scope = scopes.get(kind) or self.others.definition(kind).scope
        return scope == "Cluster" if scope else kind.name in _CLUSTER_SCOPED

    def _with_namespace_objects(self, found: Mapping[ObjectKey, Object]) -> list[Object]:
        """Add the release's namespace, and label each namespace whose pods need privileges."""
        privileged = {key.namespace for key, obj in found.items() if key.namespace and needs_machine(obj)}
        privileged.discard(KUBE_SYSTEM)
        namespaces = {}
        for name in (self.namespace, *sorted(privileged)):
            key = ObjectKey("v1", "Namespace", name)
            obj = found.get(key) or {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}
            if name in privileged:
                labels = {**_PRIVILEGED, **(obj["metadata"].get("labels") or {})}
                obj = {**obj, "metadata": {**obj["metadata"], "labels": labels}}
            namespaces[key] = obj
        return [*namespaces.values(), *(obj for key, obj in found.items() if key not in namespaces)]


def _documents(manifest: bytes) -> Iterator[bytes]:
    starts = (0, *(separator.end() for separator in _SEPARATOR.finditer(manifest)), len(manifest))
    return (manifest[start:end] for start, end in itertools.pairwise(starts))


def _prepared(obj: Any) -> Object:  # noqa: ANN401 - not validated yet
    """Validate an object. CRDs lose their field descriptions, which would make the record too large."""
    manifests.require_object(obj, names=("name", "generateName"))
    if obj["kind"] == CRD:
        for version in obj["spec"].get("versions") or ():
            if "schema" in version:
                version["schema"] = _without_descriptions(version["schema"])
    manifests.require_storable(obj)
    prepared: Object = obj
    return prepared


def _with_names(found: Sequence[Object]) -> Iterable[Object]:
    """Replace `generateName` by a name that is the same in each import: only named objects can be applied."""
    taken = {(obj["kind"], obj["metadata"].get("name")) for obj in found}
    for obj in found:
        if not obj["metadata"].get("name"):
            meta = dict(obj["metadata"])
            prefix = meta.pop("generateName")[:58]
            names = (f"{prefix}{number}" for number in itertools.count(1))
            meta["name"] = next(name for name in names if (obj["kind"], name) not in taken)
            taken.add((obj["kind"], meta["name"]))
            obj = {**obj, "metadata": meta}
        yield obj


def _annotations(obj: Object) -> Mapping[str, str]:
    return obj["metadata"].get("annotations") or {}


def _hook_events(obj: Object) -> set[str]:
    return {event.strip().lower() for event in str(_annotations(obj)[_HOOK]).split(",")}


def _is_left_out(obj: Object) -> bool:
    """Return whether only Helm runs the object: tests, and hooks for upgrades and removals."""
    return _HOOK in _annotations(obj) and (obj["kind"] == "Pod" or not _hook_events(obj) & _INSTALL_HOOKS)


def _as_ordinary(obj: Object) -> Object:
    """Turn a hook into an ordinary object."""
    if _HOOK in _annotations(obj):
        others = {name: text for name, text in _annotations(obj).items() if not name.startswith(_HOOK)}
        obj = {**obj, "metadata": {**obj["metadata"], "annotations": others}}
    if obj["kind"] == "Job" and isinstance(obj.get("spec"), dict):
        # A Job that is deleted after it has finished would run again.
        spec = {name: value for name, value in obj["spec"].items() if name != "ttlSecondsAfterFinished"}
        obj = {**obj, "spec": spec}
    return obj


def _without_descriptions(schema: Any, *, is_schema: bool = True) -> Any:  # noqa: ANN401 - YAML's
    """Remove descriptions. `is_schema` is false for a mapping of fields, where one may be `description`."""
    if isinstance(schema, list):
        return [_without_descriptions(each) for each in schema]
    if not isinstance(schema, dict):
        return schema
    return {
        key: value
        if is_schema and key in ("default", "enum")
        else _without_descriptions(value, is_schema=not is_schema or key != "properties")
        for key, value in schema.items()
        if not (is_schema and key == "description")
    }
