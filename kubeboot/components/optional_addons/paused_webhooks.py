"""Postpones the existing custom objects of an addon whose webhook has no control plane to run on.

Otherwise a run that was interrupted after the drain of the only control plane would never reach the uncordon.
"""

from __future__ import annotations

import dataclasses

from kubeboot.components.optional_addons.removal import CUSTOM, stage
from kubeboot.engine.step import Check, Ok, Step, View, recast
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiError, ApiView, Object
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL
from kubeboot.kube.records.addon_records import LABEL, ObjectKey
from kubeboot.steps import waits
from kubeboot.steps.objects import EnsureObject


def postponing(steps: tuple[Step, ...]) -> tuple[Step, ...]:
    """Return the steps of an addon with controllers. A custom object's step requires only its own wait."""
    by_id = {step.id: step for step in steps}
    for step in steps:
        if isinstance(step, EnsureObject) and stage(key := ObjectKey.of(step.obj)) == CUSTOM:
            by_id[step.id] = recast(step, _EnsureUnlessPaused)
            for wait in (
                each for each in steps if each.id in step.requires and isinstance(each, waits.Await)
            ):
                by_id[wait.id] = dataclasses.replace(wait, condition=_UnlessPaused(wait.condition, key))
    return tuple(by_id.values())


def _is_paused(api: ApiView, refusal: str) -> bool:
    if "failed calling webhook" not in refusal:
        return False
    nodes = api.list("v1", "Node", labels=CONTROL_PLANE_LABEL)
    return bool(nodes) and all((node.get("spec") or {}).get("unschedulable") for node in nodes)


@dataclasses.dataclass(frozen=True)
class _UnlessPaused(waits.Relaxed):
    key: ObjectKey

    def unmet_reason(self, view: View, values: Values) -> str | None:
        reason = self.condition.unmet_reason(view, values)
        return None if reason and _is_paused(view.api, reason) and view.api.get(*self.key) else reason


class _EnsureUnlessPaused(EnsureObject):
    def _compare(self, view: View, obj: Object) -> Check:
        try:
            return super()._compare(view, obj)
        except ApiError as error:
            if not _is_paused(view.api, error.message):
                raise
        return Ok(
            warning=f"the custom objects of {obj['metadata']['labels'][LABEL]} stay as they are, because its"
            " webhook cannot run while all control planes are cordoned; `kubeboot up` applies them later"
        )
