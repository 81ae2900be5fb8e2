"""Keeps a built-in addon's workload from being downgraded to an image whose pin was lowered."""

from __future__ import annotations

import copy
from typing import Any

from kubeboot.components.optional_addons.apply import EnsureWorkload
from kubeboot.engine.step import Step, recast
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.records.addon_records import ObjectKey
from kubeboot.migrations.artifacts import LOWERED_IMAGES


def keep(step: Step) -> Step:
    """Return the step, or its replacement if it applies a workload with such an image."""
    if isinstance(step, EnsureWorkload) and any(c["image"] in LOWERED_IMAGES for c in _containers(step.obj)):
        return recast(step, EnsureWithoutDowngrade)
    return step


class EnsureWithoutDowngrade(EnsureWorkload):
    """Applies a workload with the higher version of an image, if it already has that version."""

    def _effective(self, api: ApiView) -> Object:
        live, obj = api.get(*ObjectKey.of(self.obj)), copy.deepcopy(super()._effective(api))
        running = {container["image"] for container in _containers(live)} if live else set()
        for container in _containers(obj):
            if (newer := LOWERED_IMAGES.get(container["image"])) in running:
                container["image"] = newer
        return obj


def _containers(workload: Object) -> list[dict[str, Any]]:
    return list(workload["spec"]["template"]["spec"]["containers"])
