"""Checks whether a run would overwrite manual edits to a control plane's static pod manifests."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from kubeboot.components.control_plane import control_plane_pods, static_pod, static_pod_edits
from kubeboot.components.control_plane.static_pod import StaticPod
from kubeboot.components.etcd import stacked_etcd
from kubeboot.host import batch_reads
from kubeboot.preflight.model import Finding, PreflightContext


def edited(context: PreflightContext) -> Iterable[Finding]:
    """Warn about manual edits, because every run writes the manifests from the configuration."""
    if not context.is_managed or context.node.role != "control_plane":
        return
    finders = (lambda pod=pod: static_pod_edits.find_edits(pod, context.host) for pod in _pods(context))
    for edits in batch_reads.read_together(finders):
        if edits is not None:
            line = edits.configuration(context.spec)
            how = f"add `{line}` to the configuration" if line else "describe it in `patches`"
            yield Finding(
                "EditedManifest",
                str(edits),
                f"init and up overwrite the file; to keep the change, {how}",
                "warning",
            )


def _pods(context: PreflightContext) -> Iterable[StaticPod]:
    spec, node = context.spec, context.node
    pods = (
        control_plane_pods.api_server_pod(spec, node, ""),
        control_plane_pods.controller_manager_pod(spec, ""),
        control_plane_pods.scheduler_pod(spec, ""),
    )
    yield from (static_pod.with_patches(pod, spec, node.address) for pod in pods)
    if spec.etcd.external is None:
        yield stacked_etcd.pod(spec, node, "")


CHECKS: tuple[Callable[[PreflightContext], Iterable[Finding]], ...] = (edited,)
