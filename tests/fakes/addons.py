"""The objects and steps of the addons, looked up by image name."""

from __future__ import annotations

from kubeboot.artifacts.api import Catalog
from kubeboot.components.cluster import addons
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step
from kubeboot.kube.clients.api import Object

ADDONS = {addon.image: addon for addon in addons.ADDONS}


def addon_objects(image: str, spec: ClusterSpec, name: str = "example.org/image:1") -> tuple[Object, ...]:
    """Return the objects that the addon applies to the cluster, with `name` as the image reference."""
    return ADDONS[image].objects(spec, name)


def addon_steps(spec: ClusterSpec, node: NodeSettings, catalog: Catalog, *images: str) -> tuple[Step, ...]:
    """Return the steps of the addons that have these images."""
    return tuple(step for image in images for step in addons.addon_steps(ADDONS[image], spec, node, catalog))
