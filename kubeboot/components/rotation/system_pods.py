"""Restarts the system pods, because most clients read the cluster's CA certificates only at startup."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from kubeboot.components.network import other_pod_network
from kubeboot.config.security import SYSTEM_NAMESPACES
from kubeboot.engine.step import Check, Drift, Ok, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.addon_records import ObjectKey
from kubeboot.steps.objects import ApiStep

ANNOTATION = "kubeboot.io/authority"
"""An annotation on a workload's pods that identifies the CA that was published when they started."""
_KINDS = ("DaemonSet", "Deployment")


class RestartSystemPods(ApiStep):
    """Restarts the pods of system namespaces and addons that started before this CA was published.

    If `manages_network` is false, the pods of the user-managed pod network are restarted too. So are those
    of the pod network's `addon` after a hand-over, because no pod starts without them. `only` limits the step
    to these DaemonSets.
    """

    authority: str
    manages_network: bool = True
    addon: str | None = None
    only: frozenset[tuple[str, str]] = frozenset()

    def _check(self, view: View) -> Check:
        names = ", ".join(each["metadata"]["name"] for each in self._older(view.api))
        warning = ""
        unmanaged = () if self.only else addon_records.read_unmanaged(view.api)
        if left := shortened([name for name in unmanaged if name != self.addon]):
            warning = (
                f"the pods of addons that are handed over are not restarted: {left}; restart them after the"
                " rotation with `kubectl rollout restart`, so that they read the new CA"
            )
        return Drift(f"restart the pods of {names}", "change", warning=warning) if names else Ok(warning)

    def apply(self, target: Target, values: Values) -> None:
        patch = {"spec": {"template": {"metadata": {"annotations": {ANNOTATION: self.authority}}}}}
        for each in tuple(self._older(target.api)):
            meta = each["metadata"]
            target.api.patch_merge("apps/v1", each["kind"], meta["name"], patch, meta["namespace"])

    def _older(self, api: ApiView) -> Iterator[Object]:
        records = addon_records.read_all(api)
        used = {key.namespace for record in records for key in record.objects if key.kind in _KINDS}
        labels = {
            **dict.fromkeys(filter(None, used), addon_records.LABEL),
            **dict.fromkeys(SYSTEM_NAMESPACES),
            **({} if self.manages_network else dict.fromkeys(other_pod_network.list_namespaces(api))),
        }
        unmanaged = {each.name: each.objects for each in records if not each.is_managed}
        unmanaged.pop(self.addon or "", None)
        for namespace in sorted(labels):
            for kind in _KINDS:
                for each in api.list("apps/v1", kind, namespace, labels[namespace]):
                    if self.only and (
                        kind != "DaemonSet" or (namespace, each["metadata"]["name"]) not in self.only
                    ):
                        continue
                    annotations = each["spec"]["template"].get("metadata", {}).get("annotations") or {}
                    if annotations.get(ANNOTATION) != self.authority and not _is_of(unmanaged, each):
                        yield each


def _is_of(addons: Mapping[str, Collection[ObjectKey]], workload: Object) -> bool:
    """Another tool may have removed the addon's label."""
    label = (workload["metadata"].get("labels") or {}).get(addon_records.LABEL)
    return label in addons or any(ObjectKey.of(workload) in objects for objects in addons.values())
