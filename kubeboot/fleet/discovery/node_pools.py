"""The pools of a Node whose machine is not connected."""

from __future__ import annotations

from kubeboot.cluster.workloads.own_checks import POOLS_ANNOTATION
from kubeboot.config.pools import IMPLICIT
from kubeboot.fleet.discovery import members
from kubeboot.kube.clients.api import ApiView, Object


def read(api: ApiView, node: Object) -> set[str]:
    """Return the pools in the stored inventory, and the Node's claims unless that lists its machine."""
    name, annotations = node["metadata"]["name"], node["metadata"].get("annotations") or {}
    own = [each.placement for each in members.read_stored(api) if members.recorded_name(each) == name]
    claims = () if any(each.is_listed for each in own) else annotations.get(POOLS_ANNOTATION, "").split(",")
    return {pool for each in own for pool in (*each.listed, *each.claimed)} | {*claims}.difference(IMPLICIT)
