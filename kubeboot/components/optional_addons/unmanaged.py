"""Addons with `managed: false`, which kubeboot installs once and then leaves to another tool.

An installation counts once its record is complete, so an interrupted one is finished by the next run. Each
step asks the cluster, because a plan does not know what is installed.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from typing import ClassVar

from kubeboot.base.quoting import arg
from kubeboot.config.addons import MANAGED, Addon, removal_hint
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import CLUSTER, Blocked, Check, CheckOnly, Drift, Ok, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.addon_records import Record
from kubeboot.steps import waits
from kubeboot.steps.objects import ApiStep, check_api


def advice(addon: Addon) -> str:
    """Return how to leave an addon to the tool that has changed it."""
    if addon.can_be_handed_over:
        return f"to leave the addon to another tool, set `addons.{addon.name}.{MANAGED}: false`"
    return f"the addon cannot be left to another tool until its own option `{MANAGED}` has another name"


def refuse_own_option(api: ApiView, addon: str) -> Blocked | None:
    """Keep new files with an option `managed` from taking back an addon whose `managed` is false."""
    if addon not in addon_records.read_unmanaged(api):
        return None
    return Blocked(
        f"{addon} is handed over, but its new files have an option named `{MANAGED}`",
        f"give that option another name; or first take the addon back with its stored files, with `kubeboot"
        f" addon enable {arg(addon)} --set {MANAGED}=true`",
        "KB_ADDON",
    )


def removal_guard(spec: ClusterSpec, addon: str, group: str, requires: Iterable[StepRef]) -> tuple[Step, ...]:
    """Return a step that asks the record. Without the addon's files, validation cannot judge `managed`."""
    if spec.addons[addon].get(MANAGED) is not False:
        return ()
    title = f"Check that {addon} is not handed over"
    needs = frozenset(requires)
    return (_RequireManaged(id=f"{group}/managed", title=title, on=CLUSTER, requires=needs, addon=addon),)


class _RequireManaged(ApiStep, CheckOnly):
    addon: str

    def _check(self, view: View) -> Check:
        if self.addon not in addon_records.read_unmanaged(view.api):
            return Ok()
        message = f"{self.addon} is handed over, so kubeboot does not remove it"
        return Blocked(message, removal_hint(self.addon), "KB_ADDON")


def _is_installed(api: ApiView, addon: str) -> bool:
    record = addon_records.read(api, addon)
    return record is not None and record.enabled


def unless_installed(step: Step, addon: str) -> Step:
    """Return a step that does nothing once the addon is installed."""
    fields = {field.name: getattr(step, field.name) for field in dataclasses.fields(Step)}
    fields["settle"] = _OrInstalled(step.settle, addon) if step.settle else None
    return (_WaitUnlessInstalled if step.is_wait else UnlessInstalled)(**fields, step=step, addon=addon)


class UnlessInstalled(Step):
    """A step of an addon's first installation."""

    step: Step
    addon: str
    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        return check_api(
            view, lambda: Ok() if _is_installed(view.api, self.addon) else self.step.check(view, values)
        )

    def apply(self, target: Target, values: Values) -> None:
        self.step.apply(target, values)


class _WaitUnlessInstalled(UnlessInstalled):
    is_wait: ClassVar[bool] = True


@dataclasses.dataclass(frozen=True)
class _OrInstalled(waits.Relaxed):
    addon: str

    def unmet_reason(self, view: View, values: Values) -> str | None:
        return None if _is_installed(view.api, self.addon) else self.condition.unmet_reason(view, values)


class RecordUnmanaged(ApiStep):
    """Completes the record, and marks it as handed over.

    Later options and files are stored too: they name the images of new machines, and apply once the addon is
    taken back. The recorded objects remain those that kubeboot has applied.
    """

    record: Record = dataclasses.field(repr=False)
    manager: str = ""

    def _check(self, view: View) -> Check:
        name, live = self.record.name, addon_records.read(view.api, self.record.name)
        wanted = self._wanted(live)
        if live == wanted:
            return Ok()
        summary = f"hand {name} over: kubeboot will no longer change or remove it"
        if live is None or not live.enabled:
            return Drift(summary)
        warning = f"{name} is handed over, so its new options and files are stored, but not applied"
        return Drift(
            summary if live.is_managed else "change the recorded options",
            "change",
            warning="" if (live.options, live.own) == (wanted.options, wanted.own) else warning,
        )

    def _wanted(self, live: Record | None) -> Record:
        return self.record.handed_over(live or self.record, self.manager)

    def apply(self, target: Target, values: Values) -> None:
        live = addon_records.read(target.api, self.record.name)
        addon_records.write(target.api, self._wanted(live), had_secrets=bool(live and live.has_secrets))
