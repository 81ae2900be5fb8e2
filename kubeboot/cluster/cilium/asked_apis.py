"""Finds the APIs on which the result of Cilium's chart depends with the given values, by trying each."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from kubeboot.cluster.charts import chart_sources, helm
from kubeboot.cluster.charts.chart_objects import Release
from kubeboot.cluster.charts.generated_text import PEM
from kubeboot.cluster.cilium.served_apis import version_of
from kubeboot.kube.clients.api import Object


class Answers(NamedTuple):
    """Whether each API that matters is served, and the APIs that Helm is told."""

    served: Mapping[str, bool]
    for_helm: tuple[str, ...]


def api_of(obj: Object) -> str:
    """Return GROUP/VERSION/KIND."""
    return f"{obj['apiVersion']}/{obj['kind']}"


def answer(
    chart: helm.Chart, release: Release, ask: Callable[[Iterable[str]], Mapping[str, bool]]
) -> Answers:
    """Ask the cluster about the APIs that change the manifest, and about the kinds that it uses of them.

    If the chart refuses to render without an API, as for a ServiceMonitor, Helm is told that it is served.
    The caller leaves those objects out, so that the same values also create a cluster, which has no such API.
    """
    asked = chart_sources.asked_apis(chart.path)
    if not asked:
        return Answers({}, ())

    def manifest(apis: Iterable[str]) -> bytes:
        told = dataclasses.replace(chart, api_versions=tuple(sorted(apis)))
        return told.render(release.name, release.namespace, {}, ())

    def changes_manifest(name: str) -> bool:
        try:
            return _without_keys(manifest(asked - {name})) != _without_keys(complete)
        except helm.HelmFailed:
            return False

    complete, versions = manifest(asked), set(map(version_of, asked))
    deciding = set(filter(changes_manifest, sorted(asked)))
    used = {api_of(obj) for obj in release.read(complete)[0] if obj["apiVersion"] in versions}
    served = ask(deciding | used)
    return Answers(served, tuple(sorted(name for name in asked if name not in deciding or served[name])))


def _without_keys(manifest: bytes) -> str:
    return PEM.sub("", manifest.decode(errors="replace"))
