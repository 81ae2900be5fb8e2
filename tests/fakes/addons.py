"""The addons' objects and steps, by the names of their images."""

from __future__ import annotations

from kubeboot.artifacts.api import Catalog
from kubeboot.components.cluster import addons
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step
from kubeboot.kube.clients.api import Object

ADDONS = {addon.image: addon for addon in addons.ADDONS}


def addon_objects(image: str, spec: ClusterSpec, name: str = "example.org/image:1") -> tuple[Object, ...]:
    """What is applied to the cluster, with the image called `name`."""
    return ADDONS[image].objects(spec, name)


def addon_steps(spec: ClusterSpec, node: NodeSettings, catalog: Catalog, *images: str) -> tuple[Step, ...]:
    """The steps of these addons."""
    return tuple(step for image in images for step in addons.addon_steps(ADDONS[image], spec, node, catalog))
