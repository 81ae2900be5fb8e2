"""Protects a control plane from a silent downgrade by stored settings that are older than it is."""

from __future__ import annotations

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.components.control_plane import static_pod
from kubeboot.config import versions
from kubeboot.config.spec import ClusterSpec
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.steps.restarts import API_SERVER


def require_current(host: HostView, spec: ClusterSpec) -> None:
    """Refuse the stored settings if the machine's API server has a later minor version."""
    manifest = batch_reads.fetch_and_read(host, lambda: host.read(API_SERVER))
    tag = str(static_pod.read_container(manifest).get("image")).partition("@")[0].rpartition(":")[2]
    stored, running = versions.parse(spec.kubernetes_version), versions.parse(tag)
    if stored and running and stored.minor < running.minor:
        raise errors.ConfigInvalid(
            f"the API server on {host.name} has {running}, but the cluster's stored settings have {stored}, "
            "for example because etcd was restored from an older snapshot; nothing was changed",
            hint=f"run `kubeboot upgrade apply {arg(running)}` first",
            reason="KB_VERSION",
        )
