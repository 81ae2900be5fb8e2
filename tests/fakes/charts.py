"""Charts as Python functions, in place of `helm`."""

from __future__ import annotations

import random
import string
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import pytest

from kubeboot.cluster.charts.helm import Chart
from kubeboot.cluster.charts.import_chart import Imported, ImportOptions, import_chart
from kubeboot.components.optional_addons import objects
from kubeboot.config import addons, included_files, kubernetes_yaml
from kubeboot.config.spec import AddonTemplates, ClusterSpec
from kubeboot.kube.clients.api import Object

Values = Mapping[str, Any]


def use_chart(
    monkeypatch: pytest.MonkeyPatch,
    chart: Callable[[Values], Sequence[Object] | str],
    values: Values | None = None,
) -> None:
    """Make the chart `shop` render the objects or the text that `chart` returns."""

    def render(_: Chart, name: str, namespace: str, overlay: Values, paths: object) -> bytes:
        found = chart(_merge(values or {}, overlay))
        return (found if isinstance(found, str) else "---\n".join(map(kubernetes_yaml.dump, found))).encode()

    monkeypatch.setattr(Chart, "about", lambda _: {"name": "shop"})
    monkeypatch.setattr(Chart, "values", lambda _: values)
    monkeypatch.setattr(Chart, "render", render)


def _merge(values: Values, over: Values) -> Values:
    merged = dict(values)
    for name, value in over.items():
        below = merged.get(name)
        merged[name] = _merge(below, value) if isinstance(below, dict) and isinstance(value, dict) else value
    return {name: value for name, value in merged.items() if value is not None}


def import_shop(*options: str, **more: Any) -> Imported:
    return import_chart(ImportOptions("shop.tgz", options=options, replace=True, **more))


def objects_of(done: Imported, **options: Any) -> dict[str, Any]:
    """Return the objects in the addon's files, by KIND/NAME."""
    templates = AddonTemplates(directory=str(done.directory.parent))
    spec, problems, _ = included_files.read(
        ClusterSpec(addons={done.addon.name: options}, addon_templates=templates)
    )
    assert problems == []
    found = objects.load(addons.find(spec, done.addon.name), spec, {})
    return {f"{obj['kind']}/{obj['metadata']['name']}": obj for obj in found}


def an_object(version: str, kind: str, name: str, meta: Values | None = None, **fields: Any) -> Object:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, **(meta or {})}, **fields}


def a_deployment(annotations: Values | None = None, meta: Values | None = None, **container: Any) -> Object:
    containers = [{"name": "web", "image": "example.org/web:1", **container}]
    pod = {"metadata": {"annotations": annotations or {}}, "spec": {"containers": containers}}
    return an_object(
        "apps/v1",
        "Deployment",
        "web",
        meta,
        spec={"selector": {"matchLabels": {"app": "web"}}, "template": pod},
    )


def a_definition(kind: str, group: str = "example.org") -> Object:
    """Return a CustomResourceDefinition of a cluster-scoped kind that accepts any fields."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    plural = kind.lower() + ("es" if kind.endswith("s") else "s")
    spec = {
        "group": group,
        "names": {"kind": kind, "plural": plural},
        "scope": "Cluster",
        "versions": versions,
    }
    return an_object("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.{group}", spec=spec)


def option_values(seed: int, count: int) -> list[str]:
    """Return strings that template functions or YAML may change."""
    draw = random.Random(seed)  # noqa: S311
    words = (
        "true",
        "1",
        "0x1f",
        "1e3",
        "null",
        "2024-01-31",
        "https://",
        ".git",
        "special",
        "x" * 29,
        "a b " * 12,
    )
    pieces = (*string.punctuation, *"   \t\n\n\réßΣ😀", ": ", " #", "{{", "---", *words, *("a", "Bc") * 12)
    return ["", "a/b#c", *words, *("".join(draw.choices(pieces, k=draw.randint(1, 5))) for _ in range(count))]
