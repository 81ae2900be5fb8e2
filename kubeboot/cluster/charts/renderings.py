"""The objects of a chart for any values of its options, as if the chart generated nothing at random."""

from __future__ import annotations

import copy
import dataclasses
import functools
import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from kubeboot.cluster.charts import chart_checksums, chart_options, chart_sources
from kubeboot.cluster.charts.chart_images import Images
from kubeboot.cluster.charts.chart_objects import Release
from kubeboot.cluster.charts.chart_options import ChartOption
from kubeboot.cluster.charts.chart_secrets import GeneratedValues
from kubeboot.cluster.charts.chart_thresholds import Objects
from kubeboot.cluster.charts.helm import Chart
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.addon_records import ObjectKey


@dataclasses.dataclass
class Renderings:
    """Renders each set of values once. `values` are the chart's values merged with the user's."""

    chart: Chart
    release: Release
    values: Mapping[str, Any]
    options: Sequence[ChartOption]
    generated: GeneratedValues
    progress: Callable[[str], None]
    images: Images = dataclasses.field(default_factory=Images)
    hooks: tuple[str, ...] = ()
    """The hooks that are left out when the chart is rendered with the default values."""
    _known: dict[str, Objects] = dataclasses.field(default_factory=dict)

    def objects(self, values: Mapping[str, Any]) -> Objects:
        """Return the objects for these values, with tokens in place of images."""
        changes = {o.path: values[o.path] for o in self.options if values.get(o.path, o.default) != o.default}
        key = json.dumps(changes)
        if key not in self._known:
            self._known[key] = {ObjectKey.of(obj): self.images.replace(obj) for obj in self._stable(changes)}
        return self._known[key]

    def trial(self, values: Mapping[str, Any]) -> Objects:
        """Return the objects for test values, which must leave no trace in the addon or its report."""
        scratch = copy.copy(self)
        scratch.generated, scratch.images = self.generated.copy(), copy.deepcopy(self.images)
        scratch._known = dict(self._known)
        return scratch.objects(values)

    def all_objects(self) -> Objects:
        """Return the objects for the default values, and those that only other values have produced."""
        found = {key: obj for each in reversed(self._known.values()) for key, obj in each.items()}
        return {key: obj for key, obj in found.items() if chart_options.MARK not in str(key)}

    @functools.cached_property
    def _may_generate(self) -> bool:
        given = (*(file.content or b"" for file in self.chart.files), repr(self.chart.assignments).encode())
        return chart_sources.may_generate(self.chart.path, given)

    def manifest(self, changes: Mapping[str, Any]) -> bytes:
        """Return the manifest that Helm renders with these values."""
        overlay = chart_options.overlay(self.values, changes)
        return self.chart.render(self.release.name, self.release.namespace, overlay, tuple(changes))

    def _stable(self, changes: Mapping[str, Any]) -> Sequence[Object]:
        manifest = self.manifest(changes)
        again = self.manifest(changes) if self._may_generate else manifest
        first, hooks = self.release.read(manifest)
        if not changes:
            self.hooks = hooks
        if again == manifest:
            return first
        stable = self.generated.stabilize(first, self.release.read(again)[0])
        return chart_checksums.recompute(stable, self.generated.derived)
