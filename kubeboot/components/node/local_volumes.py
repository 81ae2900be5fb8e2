"""Volumes that exist on only one machine. Their pods cannot start once that machine has left the cluster."""

from __future__ import annotations

from collections.abc import Sequence

from kubeboot.components.node import placement
from kubeboot.components.node.drain import kubelet_reports
from kubeboot.components.workloads.places import read_volume_terms
from kubeboot.engine.step import Blocked, Check, CheckOnly, Ok, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects.names import shortened


class RequireNoLocalVolumes(CheckOnly):
    """No claim is bound to a volume that only this Node can mount. An unreachable Node is not checked."""

    node: str

    def check(self, view: View, values: Values) -> Check:
        claims = claims_on(view.api, self.node) if kubelet_reports(view.api, self.node) else ()
        if not claims:
            return Ok()
        namespace, _, name = claims[0].partition("/")
        return Blocked(
            f"{self.node} holds local volumes that are in use ({shortened(claims)}); "
            "their pods cannot start on any other node",
            f"copy the data you need and delete the claims (`kubectl -n {namespace} delete pvc {name}`), or "
            f"leave the data on the machine with `kubeboot node remove {self.node} --force`, which skips "
            "the drain",
            "KB_LOCAL_VOLUMES",
        )


def claims_on(api: ApiView, node: str) -> Sequence[str]:
    """Return the claims (namespace/name) whose volumes no other Node can mount."""
    volumes = read_volume_terms(api)
    nodes = placement.read_nodes(api) if volumes else ()
    return [
        claim
        for claim, terms in volumes.items()
        if [each.name for each in nodes if each.satisfies(terms)] == [node]
    ]
