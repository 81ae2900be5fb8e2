"""An in-memory API that tracks field ownership, so that a server-side apply can remove fields.

Lists are atomic, and selectors and role references are immutable.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from kubeboot.config.derived import value_at
from kubeboot.kube.clients.api import FIELD_MANAGER, ApiError, Object
from kubeboot.steps.objects import comparable, object_key
from tests.fakes.api import copied, merge
from tests.fakes.world import LivingApi

Path = tuple[str, ...]
_IMMUTABLE = ("spec.selector.matchLabels", "roleRef")


class ManagedApi(LivingApi):
    """`denied` has the names of objects that an admission rule protects."""

    denied: frozenset[str] = frozenset()

    def put_as(self, manager: str, obj: Object) -> None:
        """Store an object with this manager as the owner of all its fields."""
        entry = _entry(manager, "Update", _paths(comparable(obj, {})))
        self.put(merge(obj, {"metadata": {"managedFields": [entry]}}))

    def dry_run_replace(self, obj: Object) -> Object:
        return self._admit(copied(dict(obj)))

    def _merged(self, obj: Object) -> dict[str, Any]:
        live: Any = self.get(*object_key(obj)) or {"metadata": {}}
        entries = live["metadata"].get("managedFields", ())
        others = [entry for entry in entries if entry["manager"] != FIELD_MANAGER]
        for path in _owned(entries) - _owned(others) - set(_paths(obj)):
            _remove(live, path)
        managed = [*others, _entry(FIELD_MANAGER, "Apply", _paths(obj))]
        return self._admit(merge(merge(live, obj), {"metadata": {"managedFields": managed}}))

    def _admit(self, obj: dict[str, Any]) -> dict[str, Any]:
        live, name = self.get(*object_key(obj)), obj["metadata"]["name"]
        for field in _IMMUTABLE:
            if live and value_at(live, field) != value_at(obj, field):
                raise ApiError(f"{name}: {field}: field is immutable", status=422)
        selector, labels = (
            value_at(obj, f"spec.{at}") or {} for at in ("selector.matchLabels", "template.metadata.labels")
        )
        if not selector.items() <= labels.items():  # type: ignore[attr-defined]
            raise ApiError(f"{name}: `selector` does not match template `labels`", status=422)
        if name in self.denied:
            raise ApiError(f"{name}: the admission webhook denied the request", status=400)
        return obj


def _paths(document: Mapping[str, Any], above: Path = ()) -> Iterator[Path]:
    for name, value in document.items():
        path = (*above, name.removeprefix("f:"))
        yield from _paths(value, path) if isinstance(value, dict) and value else (path,)


def _owned(entries: Iterable[Mapping[str, Any]]) -> set[Path]:
    return {path for entry in entries for path in _paths(entry["fieldsV1"])}


def _entry(manager: str, operation: str, paths: Iterable[Path]) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for path in paths:
        below = fields
        for name in path:
            below = below.setdefault(f"f:{name}", {})
    return {"manager": manager, "operation": operation, "fieldsV1": fields}


def _remove(document: dict[str, Any], path: Path) -> None:
    if path[1:]:
        _remove(document.get(path[0], {}), path[1:])
    if not path[1:] or not document.get(path[0]):
        document.pop(path[0], None)
