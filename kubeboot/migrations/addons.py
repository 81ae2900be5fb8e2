"""Recognizes the addons of earlier versions: exposed credentials, and charts rendered without APIs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kubeboot.base.quoting import arg
from kubeboot.components.optional_addons.objects import is_workload, load
from kubeboot.config import cilium, cilium_notes, derived, url_credentials
from kubeboot.config.addons import Addon
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.addon_records import Record

_OPTIONS_IN_ANNOTATIONS = ' " ~ (options | tojson)) | quoted'


def equivalent_workloads(addon: Addon, spec: ClusterSpec, images: Mapping[str, str]) -> tuple[Object, ...]:
    """Return the workloads as versions before 1.2 rendered them, with URLs' credentials in arguments."""
    if addon.own or not url_credentials.are_in(spec.addons[addon.name]):
        return ()
    return tuple(filter(is_workload, load(addon, spec, images, credentials_digest=lambda url: "")))


def record_warning(live: Record, options: Mapping[str, Any]) -> str:
    """Warn if these options keep credentials that a version before 1.2 has stored in a ConfigMap."""
    for option, value in () if live.has_secrets else live.options.items():
        if url_credentials.are_in(value) and options.get(option) == value:
            return (
                f"an earlier kubeboot has stored the credentials in the option {option} outside Secrets; "
                f"change them, and run `kubeboot addon enable {arg(live.name)} --set {option}=URL`"
            )
    return ""


def annotates_options(addon: Addon) -> bool:
    """Return whether an import before version 1.2 has put the options into the annotations of the pods."""
    return _OPTIONS_IN_ANNOTATIONS in addon.template


def rendered_apis(spec: ClusterSpec) -> Mapping[str, bool]:
    """Return the APIs of Cilium's rendering. Version 1.4 stored none, and rendered as if none were served.

    Only the GatewayClass was lost that way, because the chart refused ServiceMonitors instead.
    """
    if (apis := cilium_notes.read(spec).apis) is not None:
        return apis
    rendering = cilium.rendering(spec)
    given = rendering.values.get("gatewayAPI") if rendering else None
    is_automatic = derived.value_at(given, "gatewayClass.create") in (None, "auto")
    asks = is_automatic and derived.value_at(given, "enabled")
    return {"gateway.networking.k8s.io/v1/GatewayClass": False} if asks else {}
