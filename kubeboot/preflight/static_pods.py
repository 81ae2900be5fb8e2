"""Checks whether a run would lose what somebody has changed by hand in a control plane's manifests."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from kubeboot.components.control_plane import control_plane_pods, static_pod, static_pod_edits
from kubeboot.components.control_plane.static_pod import StaticPod
from kubeboot.components.etcd import stacked_etcd
from kubeboot.host import batch_reads
from kubeboot.preflight.model import Finding, PreflightContext


def edited(context: PreflightContext) -> Iterable[Finding]:
    """Every run writes the manifests as the configuration describes them."""
    if not context.is_managed or context.node.role != "control_plane":
        return
    finders = (lambda pod=pod: static_pod_edits.find_edits(pod, context.host) for pod in _pods(context))
    for edits in batch_reads.read_together(finders):
        if edits is not None:
            line = edits.configuration(context.spec)
            how = f"add `{line}` to the configuration" if line else "describe it in `patches`"
            yield Finding(
                "EditedManifest", str(edits), f"to keep it, {how}: init and up write the file anew", "warning"
            )


def _pods(context: PreflightContext) -> Iterable[StaticPod]:
    spec, node = context.spec, context.node
    pods = (
        control_plane_pods.api_server_pod(spec, node, ""),
        control_plane_pods.controller_manager_pod(spec, ""),
        control_plane_pods.scheduler_pod(spec, ""),
    )
    yield from (static_pod.with_patches(pod, spec) for pod in pods)
    if spec.etcd.external is None:
        yield stacked_etcd.pod(spec, node, "")


CHECKS: tuple[Callable[[PreflightContext], Iterable[Finding]], ...] = (edited,)
