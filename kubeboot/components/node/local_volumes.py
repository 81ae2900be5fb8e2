"""Volumes that exist on only one machine. Their pods cannot start once that machine has left the cluster."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any

from kubeboot.components.node.drain import kubelet_reports
from kubeboot.engine.step import Blocked, Check, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects.cluster import without_images
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.objects.selectors import selects_node


@dataclasses.dataclass(frozen=True, kw_only=True)
class RequireNoLocalVolumes(Step):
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

    def apply(self, target: Target, values: Values) -> None:
        """Do nothing: the check either blocks or passes."""


def claims_on(api: ApiView, node: str) -> Sequence[str]:
    """Return the claims (namespace/name) whose volumes no other Node can mount."""
    return [claim for claim, holder in local_claims(api).items() if holder == node]


def local_claims(api: ApiView) -> Mapping[str, str]:
    """Map each claim (namespace/name) whose volume only one Node can mount to that Node."""
    volumes = [volume for volume in api.list("v1", "PersistentVolume") if _is_bound(volume)]
    if not volumes:
        return {}
    nodes = {str(each["metadata"]["name"]): each for each in api.list("v1", "Node", keep=without_images)}
    return {
        f"{volume['spec']['claimRef']['namespace']}/{volume['spec']['claimRef']['name']}": holders[0]
        for volume in volumes
        if (terms := _terms(volume))
        and len(holders := [name for name in nodes if selects_node(terms, nodes[name])]) == 1
    }


def _is_bound(volume: Object) -> bool:
    return bool(volume["spec"].get("claimRef")) and volume.get("status", {}).get("phase") == "Bound"


def _terms(volume: Object) -> Sequence[Mapping[str, Any]]:
    required = (volume["spec"].get("nodeAffinity") or {}).get("required") or {}
    return required.get("nodeSelectorTerms") or ()
