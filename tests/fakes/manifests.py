"""The objects of a site's directory of manifests."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

PASSWORD = "correct-horse-battery"


def _object(version: str, kind: str, name: str, **fields: Any) -> dict[str, Any]:
    namespace, _, name = name.rpartition("/")
    meta = {"name": name, **({"namespace": namespace} if namespace else {})}
    return {"apiVersion": version, "kind": kind, "metadata": meta, **fields}


_SCHEMA = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
OBJECTS = {
    "ledger": _object("example.org/v1", "Ledger", "team/shop", spec={"size": 1}),
    "secret": _object("v1", "Secret", "team/login", stringData={"password": PASSWORD}),
    "map": _object("v1", "ConfigMap", "team/alerts", data={"text": "{{ $labels.job }} {% x"}),
    "volume": _object(
        "v1",
        "PersistentVolume",
        "disk",
        spec={"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/d"}},
    ),
    "kind": _object(
        "apiextensions.k8s.io/v1",
        "CustomResourceDefinition",
        "ledgers.example.org",
        spec={
            "group": "example.org",
            "scope": "Namespaced",
            "names": {"kind": "Ledger", "plural": "ledgers"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": _SCHEMA}],
        },
    ),
    "namespace": _object("v1", "Namespace", "team"),
}
"""Each object comes before those that it needs."""


def write(directory: Path, *, without: str = "") -> None:
    """Replace the directory with one that lacks the objects with these keys."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    documents = (json.dumps(obj) for key, obj in OBJECTS.items() if key not in without.split())
    (directory / "all.yaml").write_text("\n---\n".join(documents))
