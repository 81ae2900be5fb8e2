"""The checksum annotations that charts use to restart pods when their configuration changes."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence

from kubeboot.cluster.charts.chart_secrets import Place, with_values
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.addon_records import ObjectKey

_ANNOTATIONS = (
    ("metadata", "annotations"),
    ("spec", "template", "metadata", "annotations"),
    ("spec", "jobTemplate", "spec", "template", "metadata", "annotations"),
)
_NAME = re.compile("checksum|hash", re.IGNORECASE)
_DIGEST = re.compile("[0-9a-f]{32,}")
_SHORT_DIGEST = re.compile("[0-9a-f]{6,}")


def find(obj: Object) -> Iterator[tuple[Place, str]]:
    """Yield the checksums of an object and of its pods."""
    for path in _ANNOTATIONS:
        found: object = obj
        for name in path:
            found = found.get(name) if isinstance(found, dict) else None
        for name, value in found.items() if isinstance(found, dict) else ():
            form = _SHORT_DIGEST if _NAME.search(name) else _DIGEST
            if isinstance(value, str) and form.fullmatch(value):
                yield (ObjectKey.of(obj), *path, name), value


def replace(obj: Object, checksums: Mapping[Place, str]) -> Object:
    """Return the object with some of its checksums replaced."""
    changed: Object = with_values(obj, {at[1:]: checksums[at] for at, _ in find(obj) if at in checksums})
    return changed


def recompute(objects: Sequence[Object], generated: Collection[Place]) -> Sequence[Object]:
    """Recompute the checksums that Helm computed from generated values before those were replaced.

    A new checksum covers the ConfigMaps and Secrets that the object refers to, or else all of them.
    """
    settings = [obj for obj in objects if obj["kind"] in ("ConfigMap", "Secret")]
    checksums = {}
    for obj in objects if generated else ():
        for place in (place for place, _ in find(obj) if place in generated):
            words = set(json.dumps(obj).split('"'))
            used = [each for each in settings if each["metadata"]["name"] in words]
            if not any(each["kind"] == "Secret" for each in used):
                used = settings
            content = [[each.get(name) for name in ("data", "stringData", "binaryData")] for each in used]
            checksums[place] = hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()
    return [replace(obj, checksums) for obj in objects] if checksums else objects
