"""Runs the health check of every enabled addon."""

from __future__ import annotations

import math
from collections.abc import Iterable

from kubeboot.base.quoting import arg
from kubeboot.components.optional_addons.health_check import AddonWorks
from kubeboot.config import addons
from kubeboot.config.addon_addresses import GATEWAY, uses_node_addresses
from kubeboot.kube.records import addon_records
from kubeboot.operations.doctor.causes import NeverCause
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.preflight.addon_addresses import gateway_nodes, host_port_conflicts
from kubeboot.preflight.model import Finding


def enabled_addons(context: DoctorContext) -> Iterable[Finding]:
    """Report unhealthy addons, unless another tool has them: it may have renamed their objects.

    A worker cannot read the addon records, so nothing is checked there.
    """
    found = addon_records.read_managed(context.api) if context.api_ready else ()
    known = addons.available(context.spec) if found else {}
    for record in found:
        if record.name not in known:
            hint = "set addonTemplates.directory to the addon's location, or run `kubeboot addon disable`"
            message = f"the addon {record.name} is enabled, but this kubeboot has no files for it"
            yield Finding(f"Addon-{record.name}", message, hint, "warning")
        elif problem := (works := AddonWorks.of(known[record.name], record.objects)).problem(context.api):
            hint = f"run `{works.listing}` and read the pods' logs"
            yield Finding(f"Addon-{record.name}", f"the addon {record.name} is unhealthy: {problem}", hint)
        if record.name == GATEWAY and uses_node_addresses(record.options):
            yield from host_port_conflicts(context.api, gateway_nodes(record.options, context.api))


def addon_certificates(context: DoctorContext) -> Iterable[Finding]:
    """Report the certificates in addons' Secrets that have expired, or will soon."""
    for each in context.status.addon_certificates:
        if each.level and each.days_left is not None:
            expiry = f"expires in {math.floor(each.days_left)} days" if each.days_left >= 0 else "has expired"
            message = f"a certificate of the addon {each.addon}, in the {each.path}, {expiry}"
            name = f"AddonCertificate-{each.name.replace('/', '-')}"
            yield NeverCause(name, message, _renewal_hint(context, each.addon), each.level)


def _renewal_hint(context: DoctorContext, addon: str) -> str:
    if addon in addon_records.read_unmanaged(context.api):
        return "renew it with the tool to which the addon was handed over"
    if addon == context.spec.networking.traits.addon:
        return (
            "run `kubeboot up`, or `sudo kubeboot init` on a control plane: this renews what the chart has "
            f"generated; replace a certificate of your own in addons.{addon}.values"
        )
    return (
        "run `kubeboot addon import --replace`, which renews what the chart has generated, or else replace "
        f"the certificate in the addon's files or options; then run `kubeboot addon enable {arg(addon)}`"
    )
