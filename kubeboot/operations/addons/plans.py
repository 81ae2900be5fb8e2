"""The plans of `kubeboot addon enable` and `disable`."""

from __future__ import annotations

import dataclasses

from kubeboot.artifacts.api import Catalog, Source
from kubeboot.components.optional_addons import enabled_addons, objects, removal
from kubeboot.components.runtime import containerd
from kubeboot.config.addons import Addon
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Step
from kubeboot.kube.records.addon_records import ObjectKey
from kubeboot.steps import artifacts

_NO_CATALOG = Catalog("", "", (), ())
_PRESENT = frozenset({containerd.SERVICE, artifacts.VERIFY_STEP})
"""Steps of other plans that have already run on a control plane."""


def plan_enable(
    host: str,
    node: str | None,
    addon: Addon,
    spec: ClusterSpec,
    source: Source | None,
    cri_socket: str = "",
    *,
    wait: bool = True,
) -> Plan:
    """Apply the addon's objects, and with `wait`, run its health check.

    `source`: the bundle or directory from which this machine, the Node `node`, imports the images; if None,
    machines pull them. `cri_socket`: the endpoint of this machine's external runtime.
    On a workstation, `node` is None.
    """
    catalog = source.catalog() if source else _NO_CATALOG
    names = {image.component: image.name for image in catalog.images}
    images: tuple[Step, ...] = ()
    if source is not None and node:
        needed = addon.needed_images(spec.addons[addon.name])
        wanted = {names.get(component, name) for component, name in needed.items()}
        own = {image.name: image for image in catalog.images if image.name in wanted}
        if cri_socket:
            images = containerd.external_image_steps(own.values(), host, source, spec, cri_socket)
        else:
            images = containerd.import_steps(own.values(), host, source)
    applied = enabled_addons.steps(spec, catalog, receivers=frozenset({node} if node else ()), only=addon)
    keys = map(ObjectKey.of, objects.load(addon, spec, names))
    works = (enabled_addons.works_step(addon, keys),) if wait else ()
    ready = frozenset(step.id for step in images)
    steps = tuple(
        dataclasses.replace(step, requires=step.requires | {f"{host}:{ref}" for ref in ready})
        if step.id.endswith("/record")
        else step
        for step in applied
    )
    title = f"{addon.name}: {addon.description.title}"
    return Plan("addon-enable", title, (*images, *steps, *works), {host: "control_plane"}, _PRESENT)


def plan_disable(host: str, name: str, *, delete_volumes: bool = False) -> Plan:
    """Remove everything that the addon has in the cluster."""
    steps = removal.steps(name, delete_volumes=delete_volumes)
    return Plan("addon-disable", f"{name}: remove it from the cluster", steps, {host: "control_plane"})
