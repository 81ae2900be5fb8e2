"""Fails a run last if it cannot install kube-network-policies, because its source lacks the image."""

from __future__ import annotations

from kubeboot.components.control_plane.control_plane_pods import READY
from kubeboot.components.network.network_policies import NAME, PHASE
from kubeboot.engine.step import CLUSTER, Check, CheckOnly, Ok, Step, Undecided, View
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.steps.objects import ApiStep


def step() -> Step:
    """Return the step that takes the place of those that install the enforcer."""
    title = "Check that NetworkPolicies are enforced"
    return _RequireEnforcer(id=f"{PHASE}/image", title=title, on=CLUSTER, requires=frozenset({READY}))


class _RequireEnforcer(ApiStep, CheckOnly):
    def _check(self, view: View) -> Check:
        if view.api.get("apps/v1", "DaemonSet", NAME, KUBE_SYSTEM) is not None:
            return Ok()
        return Undecided(
            message=f"no NetworkPolicy is enforced, because the image of {NAME} is not available",
            hint="use a new bundle from `kubeboot bundle create`, or allow the image's download; to do "
            "without policies, set `networkPolicies: {enforced: false}`",
        )
