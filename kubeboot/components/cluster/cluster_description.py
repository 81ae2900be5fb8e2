"""A copy of the cluster's configuration on each control plane, for use when no API server responds."""

from __future__ import annotations

from kubeboot.base import yaml_text
from kubeboot.base.paths import KUBERNETES_DIR
from kubeboot.components.cluster import settings_copy
from kubeboot.components.control_plane.static_pod import RUNS
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step
from kubeboot.host.api import HostView
from kubeboot.kube.objects import cluster, configmaps
from kubeboot.steps import files

PATH = f"{KUBERNETES_DIR}/kubeboot-config.yaml"
STEP_ID = "control-plane/description"


def step(spec: ClusterSpec, node: NodeSettings, control_plane: str) -> Step:
    """Return the step that writes the file. `control_plane` is the cluster's endpoint as "host:port"."""
    return files.EnsureFile(
        id=STEP_ID,
        title="Record the cluster's configuration",
        on=node.name,
        path=PATH,
        data=_dump(spec, control_plane),
        mode=0o600,
        secret=True,
        configures=RUNS,
    )


def read_description(view: HostView) -> ClusterSpec | None:
    """Return the configuration in the file, or None if that is missing or damaged."""
    return settings_copy.read(view, PATH, lambda data: cluster.parse_spec(data.decode(), PATH), _dump)


def _dump(spec: ClusterSpec, control_plane: str = "") -> bytes:
    return yaml_text.dump(configmaps.cluster_document(spec, control_plane)).encode()
