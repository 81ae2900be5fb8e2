"""Keeps an addon's template from putting the credentials of its options outside Secrets."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any

from kubeboot.components.optional_addons.objects import is_workload
from kubeboot.config import url_credentials
from kubeboot.config.addons import Addon
from kubeboot.engine.step import CLUSTER, Blocked, Check, CheckOnly, Step, StepRef, Undecided, View
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.addon_records import ObjectKey, Record
from kubeboot.migrations.addons import annotates_options
from kubeboot.steps.objects import ApiStep


def steps(
    addon: Addon, record: Record, objects: Sequence[Object], group: str, requires: Sequence[StepRef]
) -> tuple[Step, ...]:
    """Return the guard, if objects other than Secrets would show the credentials in the record's options."""
    options = record.options
    if annotates_options(addon) and (secret := _secret_options(addon, options)):
        readable = list(filter(is_workload, objects))
        hint = "import its chart again with `kubeboot addon import CHART --replace`"
    else:
        others = (
            [obj for obj in objects if obj["kind"] != "Secret"] if url_credentials.are_in(options) else []
        )
        shown = [(obj, url_credentials.find(obj)) for obj in others]
        found = frozenset[str]().union(*(each for _, each in shown))
        secret = tuple(name for name, value in options.items() if url_credentials.find(value) & found)
        given = url_credentials.find(options)
        readable = [obj for obj, each in shown if each & given]
        hint = "remove them from the URL" + (", or let the template put it in a Secret" if addon.own else "")
    if not readable:
        return ()
    names = shortened(str(ObjectKey.of(obj)) for obj in readable)
    guard = _RequireHidden(
        id=f"{group}/credentials",
        title=f"Check that only Secrets have the credentials of {addon.name}",
        on=CLUSTER,
        requires=frozenset(requires),
        record=record,
        options=secret,
        harm=f"whoever may read {names} can see the credentials in {addon.name}'s option {', '.join(secret)}",
        hint=hint,
    )
    return (guard,)


def _secret_options(addon: Addon, options: Mapping[str, Any]) -> tuple[str, ...]:
    shown = addon.shown_options(options)
    return tuple(name for name, value in addon.options(options).items() if shown[name] != value)


class _RequireHidden(ApiStep, CheckOnly):
    """Refuses to publish credentials. An addon that already runs with them keeps working."""

    record: Record = dataclasses.field(repr=False)
    options: tuple[str, ...]
    """The options whose credentials the objects show."""
    harm: str
    hint: str

    def _check(self, view: View) -> Check:
        live, wanted = addon_records.read(view.api, self.record.name), self.record
        is_same = live and all(live.options.get(name) == wanted.options.get(name) for name in self.options)
        if live and live.enabled and live.own == wanted.own and is_same:
            return Undecided(message=self.harm, hint=f"change the credentials, and {self.hint}")
        return Blocked(f"{wanted.name} is not applied, because {self.harm}", self.hint, "KB_ADDON")
