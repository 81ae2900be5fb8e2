"""Renders Cilium's chart into an addon, which the cluster stores so that other commands need no Helm."""

from __future__ import annotations

import datetime
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from kubeboot.artifacts import tools
from kubeboot.base import errors
from kubeboot.cluster.cilium import new_rights, served_apis
from kubeboot.components.optional_addons import controllers
from kubeboot.config import addons, cilium, cilium_notes, cilium_values, derived, existing_cluster
from kubeboot.config.spec import ClusterSpec
from kubeboot.config.versions import numbers
from kubeboot.engine.events import Emit, Notice
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.records import addon_records
from kubeboot.migrations.addons import rendered_apis

_FORGOTTEN = (
    "Cilium is left as it is, because the cluster has no record of its values; to let kubeboot manage it"
    " again, set them in addons.cilium.values, together with `addons.cilium.managed: true`"
)
_TAG = re.compile(rf":{cilium.VERSION_PATTERN.pattern}")


def with_rendering(
    spec: ClusterSpec, emit: Emit, *, dry_run: bool, api: ApiView | None = None, taints: Iterable[str] = ()
) -> ClusterSpec:
    """Return the spec with Cilium's addon, if the cluster uses it. Raise ConfigInvalid before any change.

    `api`: the cluster, if it exists. `taints`: the keys of control planes' taints that `spec` does not list.
    """
    spec = with_unchecked_rendering(spec, emit, dry_run=dry_run, api=api, taints=taints)
    new_rights.refuse(spec, api)
    if addons.is_managed(spec, cilium.NAME):
        for text in (*cilium_notes.read(spec).warnings, *served_apis.describe_missing(rendered_apis(spec))):
            emit(Notice("warning", text))
    return spec


def with_unchecked_rendering(
    spec: ClusterSpec, emit: Emit, *, dry_run: bool, api: ApiView | None = None, taints: Iterable[str] = ()
) -> ClusterSpec:
    """Like `with_rendering`, but with any rights, for a command that installs nothing."""
    if not cilium.is_used(spec):
        return spec
    spec = spec.model_copy(update={"addons": {cilium.NAME: {}, **spec.addons}})
    stored = cilium.rendering(spec)
    if stored and not addons.is_managed(spec, cilium.NAME):
        return spec
    if api and not stored and spec.addons[cilium.NAME].get(addons.MANAGED) is not True and _is_forgotten(api):
        emit(Notice("warning", _FORGOTTEN))
        others = {name: options for name, options in spec.addons.items() if name != cilium.NAME}
        return spec.model_copy(update={"addons": others})
    served = served_apis.ServedApis(spec, api, rendered_apis(spec))
    served.read_ahead()
    keys = (*taints, *(key for key, _ in controllers.configured_taints(spec)))
    values = cilium_values.effective(spec, keys, is_taken_back=api is not None and _is_taken_back(api))
    running = _running_version(api) if api else ""
    version = cilium.version(spec) or running or tools.available_chart_version(spec.artifacts)
    _require_next_minor(running or (stored.version if stored else ""), _agent_version(values) or version)
    spec = existing_cluster.with_networking(spec, cilium_ports=cilium_values.ports(values))
    now = datetime.datetime.now(datetime.UTC)
    if stored and (stored.version, stored.values) == (version, values):
        if not (reasons := tuple(_reasons_to_render(stored, served, now))):
            return spec
        emit(Notice("info", f"Cilium's chart is rendered again, because {' and '.join(reasons)}"))
    from kubeboot.cluster.cilium import chart  # It loads the whole import of charts, which is slow.

    files = chart.render(chart.Request(spec, version, values, served, now), emit, dry_run=dry_run)
    templates = spec.addon_templates
    inline = {**templates.inline, cilium.NAME: files}
    return spec.model_copy(update={"addon_templates": templates.model_copy(update={"inline": inline})})


def _reasons_to_render(
    stored: addons.Rendering, served: served_apis.ServedApis, now: datetime.datetime
) -> Iterator[str]:
    if stored.renewal and stored.renewal <= now:
        yield "its certificates are due for renewal"
    for name, is_served in served.among(served.known).items():
        if is_served != served.known[name]:
            yield f"{name} is {'now' if is_served else 'no longer'} served"


def _is_forgotten(api: ApiView) -> bool:
    """Return whether someone has deleted the record, which precedes the agents in every installation."""
    return addon_records.read(api, cilium.NAME) is None and _agents(api) is not None


def _is_taken_back(api: ApiView) -> bool:
    record = addon_records.read(api, cilium.NAME)
    return not (record and record.is_managed) and _agents(api) is not None


def _agents(api: ApiView) -> Object | None:
    return api.get("apps/v1", "DaemonSet", cilium.NAME, cilium.NAMESPACE)


def _running_version(api: ApiView) -> str:
    """Return the agents' version, which another tool may have changed, or "" if their image has none."""
    agents = _agents(api)
    return _version_of(agents["spec"]["template"]["spec"]["containers"][0]["image"]) if agents else ""


def _agent_version(values: Mapping[str, Any]) -> str:
    override, tag = (derived.value_at(values, f"image.{name}") for name in ("override", "tag"))
    return _version_of(str(override or f":{tag}"))


def _version_of(image: str) -> str:
    match = _TAG.search(image)
    return match[1] if match else ""


def _require_next_minor(current: str, wanted: str) -> None:
    if not current:
        return
    old, new = (numbers(version)[1] for version in (current, wanted))
    if abs(new - old) > 1:
        between = old + (1 if new > old else -1)
        raise errors.ConfigInvalid(
            f"Cilium cannot change from {current} to {wanted}, because it supports only changes between"
            " consecutive minor versions: nothing was changed",
            hint=f"first set addons.cilium.version to the newest release of 1.{between}, and run the same"
            f" command; or set it to {current}, which the cluster runs",
            reason="KB_VERSION",
        )
