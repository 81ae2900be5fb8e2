"""The digests that Cilium's chart pins. Images are named by tags, and compared when they are locked."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from kubeboot.artifacts.mirrors import DIGEST
from kubeboot.cluster.charts import chart_sources
from kubeboot.config import derived


def find(chart: str, values: Mapping[str, Any], used: Collection[str]) -> dict[str, str]:
    """Return the digest of each used image. One that the values rename has only a digest that they give."""
    charts = chart_sources.described_charts(chart)
    defaults = charts[min(charts, key=len)].defaults if charts else {}
    pinned, own = dict[str, str](), dict[str, str]()
    for default, image in _images(defaults, derived.deep_merge(defaults, values)):
        for field in (each for each in default if each.lower().endswith("digest") and each != "useDigest"):
            if image.get(field) != default[field]:
                own[_name(image, field)] = str(image.get(field))
            elif default["useDigest"]:
                pinned.setdefault(_name(default, field), str(default[field]))
    return {name: each for name, each in (pinned | own).items() if name in used and DIGEST.fullmatch(each)}


def _images(defaults: object, values: object) -> Iterator[tuple[Mapping[str, Any], Mapping[str, Any]]]:
    if isinstance(defaults, Mapping) and isinstance(values, Mapping):
        if "useDigest" in defaults:
            yield defaults, values
        for key, inner in defaults.items():
            yield from _images(inner, values.get(key))


def _name(image: Mapping[str, Any], field: str) -> str:
    """The operator has an image for each cloud: `genericDigest` is that of `operator-generic`."""
    cloud = "" if field == "digest" else f"-{field.removesuffix('Digest')}"
    return f"{image.get('repository')}{cloud}{image.get('suffix') or ''}:{image.get('tag')}"
