"""Finds the keys in a user's values that a chart lacks. Helm accepts them silently."""

from __future__ import annotations

import collections
import posixpath
from collections.abc import Iterator, Mapping
from typing import Any

from kubeboot.cluster.charts import chart_sources, value_reads
from kubeboot.cluster.charts.value_reads import Path
from kubeboot.config import derived
from kubeboot.config.nested import strings_in
from kubeboot.config.problems import did_you_mean

_OF_HELM = ("global", "tags")


def describe(chart: str, values: Mapping[str, Any]) -> tuple[str, ...]:
    """Return a sentence for each key that neither values.yaml nor a template has. It quotes no value."""
    if not values or not (charts := chart_sources.described_charts(chart)):
        return ()
    files = chart_sources.readable_files(chart).items()
    texts = (text for name, text in files if b"{{" in text and not name.endswith((".md", ".gotmpl", ".tmpl")))
    # `tpl` evaluates values too.
    templates = (text for text in strings_in(values) if "{{" in text)
    reads = value_reads.find((*(text.decode(errors="replace") for text in texts), *templates))
    keys = _Keys(charts, reads)
    return tuple(keys.unknown(min(charts, key=len), values, {}, ()))


def _paths(values: object, at: Path = ()) -> Iterator[Path]:
    for key, inner in values.items() if isinstance(values, Mapping) else ():
        yield (*at, str(key))
        yield from _paths(inner, (*at, str(key)))


class _Keys:
    """The reads of a chart and its subcharts count for all of them, because they share named templates."""

    def __init__(self, charts: Mapping[str, chart_sources.Described], reads: value_reads.Reads) -> None:
        self._charts, self._reads = charts, reads

    def unknown(
        self, directory: str, values: Mapping[str, Any], inherited: Mapping[str, Any], prefix: Path
    ) -> Iterator[str]:
        """Yield the sentences for one chart. `inherited`: the defaults that its parent gives it."""
        about, own = self._charts[directory]
        defaults = derived.deep_merge(own, inherited)
        needed = [each for each in about.get("dependencies") or () if isinstance(each, dict)]
        subcharts = {str(each.get("alias") or each.get("name")): each for each in needed}
        for key, each in subcharts.items():
            given, home = values.get(key), self._subchart(directory, each.get("name"))
            if home and isinstance(given, dict):
                switches = {name: None for path in _conditions(each) if path[0] == key for name in path[1:2]}
                parents = defaults[key] if isinstance(defaults.get(key), dict) else {}
                yield from self.unknown(home, given, switches | parents, (*prefix, key))
        known = {*_paths(defaults), *(path for each in needed for path in _conditions(each))}
        known |= {path[len(prefix) :] for path in self._reads.named if path[: len(prefix)] == prefix}
        children = collections.defaultdict[Path, set[str]](set)
        for path in (*known, *self._reads.named):
            for length, name in enumerate(path):
                children[path[:length]].add(name)
        children[()].update(subcharts)
        unpacked = (each.about.get("name") for home, each in self._charts.items() if home != directory)
        rest = {key: each for key, each in values.items() if key not in {*subcharts, *unpacked, *_OF_HELM}}
        for path in self._lacking(rest, defaults, children, (), prefix):
            nearest = _nearest(path, children, prefix)
            yield f"the chart has no value `{'.'.join((*prefix, *path))}`, so it has no effect{nearest}"

    def _subchart(self, directory: str, name: object) -> str:
        below = posixpath.join(directory, "charts", "")
        homes = (home for home, each in self._charts.items() if each.about.get("name") == name)
        return min((home for home in homes if home.startswith(below)), key=len, default="")

    def _lacking(
        self, values: object, defaults: object, children: Mapping[Path, set[str]], at: Path, prefix: Path
    ) -> Iterator[Path]:
        is_free = not self._reads.whole.isdisjoint((at, (*prefix, *at))) or (at and defaults == {})
        if not isinstance(values, Mapping) or is_free or at not in children:
            return
        for key, inner in values.items():
            path = (*at, str(key))
            if str(key) in children[at]:
                yield from self._lacking(inner, derived.value_at(defaults, path[-1:]), children, path, prefix)
            elif inner is not None:
                yield path


def _conditions(dependency: Mapping[str, Any]) -> Iterator[Path]:
    return (tuple(each.strip().split(".")) for each in str(dependency.get("condition") or "").split(","))


def _nearest(path: Path, children: Mapping[Path, set[str]], prefix: Path) -> str:
    """Suggest a key that has this name at another level, or else a similar one at the same level."""
    parent, key = path[:-1], path[-1]
    parts = (*parent, *key.split("."))
    if parts[-1] in children.get(parts[:-1], ()):
        return f"; write it as nested keys, `{': {'.join(parts[len(parent) :])}: …{'}' * key.count('.')}`"
    similar = did_you_mean(key, sorted(children[parent]))
    near = [at for at, names in children.items() if key in names and parent in (at[:-1], (*at, *parent[-1:]))]
    if near and (not similar or (len(near) == 1 and f"`{key.lower()}`" not in similar.lower())):
        largest = max(sorted(near), key=lambda at: len(children.get((*at, key), ())))
        similar = f"did you mean `{'.'.join((*prefix, *largest, key))}`?"
    return f"; {similar}" if similar else ""
