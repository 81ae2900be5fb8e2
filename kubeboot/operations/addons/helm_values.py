"""The values with which Helm renders exactly the Cilium that runs, so that it can take it over."""

from __future__ import annotations

from kubeboot.base import errors
from kubeboot.config import addons, cilium, cilium_values, derived
from kubeboot.config.addons import Rendering
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.records import addon_records


def read(name: str, api: ApiView) -> Rendering:
    """Return the addon's last rendering, with the current number of the operator's replicas."""
    record = addon_records.read(api, name)
    rendering = addons.parse(name, record.own).description.rendering if record and record.own else None
    if rendering is None:
        raise errors.UsageProblem(
            f"the cluster has no rendered chart named {name}",
            hint="--print-values needs a cluster with `podNetwork: cilium`, and the name cilium",
            reason="KB_ADDON",
        )
    operator = api.get("apps/v1", "Deployment", cilium.OPERATOR, cilium.NAMESPACE)
    replicas = {cilium_values.REPLICAS: operator["spec"].get("replicas", 1)} if operator else {}
    values = derived.deep_merge(cilium_values.nested(replicas), rendering.values)
    return rendering.model_copy(update={"values": values})
