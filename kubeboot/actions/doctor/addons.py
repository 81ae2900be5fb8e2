"""Asks every enabled addon the question that shows whether it works."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.actions.doctor.context import DoctorContext
from kubeboot.components.optional_addons.health_check import AddonWorks
from kubeboot.config import addons
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.addon_records import LABEL
from kubeboot.preflight.model import Finding


def enabled_addons(context: DoctorContext) -> Iterable[Finding]:
    """Addons that do not work. On a worker their records cannot be read, and nothing is asked."""
    found = addon_records.read_all(context.api) if context.api_ready else ()
    known = addons.available(context.spec) if found else {}
    for record in found:
        if not record.enabled:
            continue
        if record.name not in known:
            hint = "name the directory with its files: addonTemplates.directory, or `kubeboot addon disable`"
            message = f"this kubeboot does not know the addon {record.name}"
            yield Finding(f"Addon-{record.name}", message, hint, "warning")
        elif problem := AddonWorks.of(known[record.name], record.objects).problem(context.api):
            hint = f"kubectl get pods -A -o wide -l {LABEL}={record.name}, and their logs"
            yield Finding(f"Addon-{record.name}", f"{record.name} does not work: {problem}", hint)
