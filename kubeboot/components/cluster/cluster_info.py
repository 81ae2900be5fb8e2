"""The cluster's ConfigMaps, namespaces and RBAC objects, applied as soon as the API server is ready."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping
from typing import Any

from kubeboot.base import yaml_text
from kubeboot.components.credentials import admin_group
from kubeboot.components.credentials.certificates import CA
from kubeboot.components.kubelet import search_domains
from kubeboot.components.network import restricted_ports
from kubeboot.config import stored_pools
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import CLUSTER, Check, Drift, Ok, Step, StepRef, Target, View, recast
from kubeboot.engine.values import Values
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients.api import Object, describe_object
from kubeboot.kube.objects import configmaps, environment
from kubeboot.kube.objects.cluster import DROPPED_DOMAINS_ANNOTATION
from kubeboot.kube.records import load_balancers
from kubeboot.steps import objects

NAMESPACES = ("default", rbac.KUBE_PUBLIC, rbac.KUBE_SYSTEM)
"""The API server also creates these namespaces, but only after it is ready."""

PROVEN = ("node/ready", "control-plane/kube-controller-manager-ready", "control-plane/kube-scheduler-ready")
"""The steps that show that the settings work. Settings are written to the ConfigMaps only after these."""
_ENVIRONMENT = ("v1", "Secret", environment.ENVIRONMENT_SECRET, rbac.KUBE_SYSTEM)
_IDS = {
    configmaps.KUBEADM: "cluster/kubeadm-config",
    configmaps.KUBELET: "cluster/kubelet-config",
    configmaps.KUBEBOOT: "cluster/kubeboot-config",
}


class EnsureClusterInfo(objects.EnsureObject):
    """ConfigMap cluster-info, with the CA certificate that step pki/ca produces."""

    obj: Object = dataclasses.field(default_factory=dict, repr=False)
    control_plane: str

    def desired(self, values: Values) -> Object | None:
        pair = values.get(CA)
        return configmaps.cluster_info(pair.reveal().certificate, self.control_plane) if pair else None


class StoreSettings(objects.EnsureObject):
    """ConfigMap kubeboot-config. A new cluster first records its search domains for the Nodes that join."""

    pools: str | None = dataclasses.field(default=None, repr=False)

    def _compare(self, view: View, obj: Object) -> Check:
        found = super()._compare(view, obj)
        if not isinstance(found, Ok) or self._has_pools(view.api.get(*objects.object_key(obj))):
            return found
        return Drift(f"change {describe_object(obj)}: data.{configmaps.POOLS_KEY}", "change")

    def _has_pools(self, live: Object | None) -> bool:
        return ((live or {}).get("data") or {}).get(configmaps.POOLS_KEY) == self.pools

    def apply(self, target: Target, values: Values) -> None:
        shared = ("v1", "ConfigMap", configmaps.KUBELET)
        live = target.api.get(*objects.object_key(self.obj))
        if live is None and target.api.get(*shared, rbac.KUBE_SYSTEM):
            record = {DROPPED_DOMAINS_ANNOTATION: " ".join(search_domains.read_dropped(target.host))}
            target.api.patch_merge(*shared, {"metadata": {"annotations": record}}, rbac.KUBE_SYSTEM)
        super().apply(target, values)
        if not self._has_pools(live):
            patch = {"data": {configmaps.POOLS_KEY: self.pools}}
            target.api.patch_merge("v1", "ConfigMap", configmaps.KUBEBOOT, patch, rbac.KUBE_SYSTEM)


class RemoveEnvironment(objects.ApiStep):
    """Deletes the Secret with the values of `extraEnvs` after the last variable is removed."""

    def _check(self, view: View) -> Check:
        drift = Drift(f"delete Secret {rbac.KUBE_SYSTEM}/{environment.ENVIRONMENT_SECRET}", "remove")
        return drift if view.api.get(*_ENVIRONMENT) else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.api.delete(*_ENVIRONMENT)


def steps(
    spec: ClusterSpec,
    control_plane: str,
    kubelet_config: Mapping[str, Any],
    requires: Iterable[StepRef] = ("control-plane/ready",),
    proven: Iterable[StepRef] = (),
) -> tuple[Step, ...]:
    """Return the steps for namespaces, RBAC and ConfigMaps. `control_plane` is the endpoint as "host:port".

    `proven` lists the steps that must succeed before the settings are recorded.
    """
    settings_objects = (
        configmaps.kubeadm_config(spec, control_plane),
        configmaps.kubelet_config(kubelet_config),
        configmaps.kubeboot_config(spec, control_plane),
    )
    environment_steps = tuple(_object_step(obj, (*requires, *proven)) for obj in environment.objects(spec))
    no_environment = RemoveEnvironment(
        id="cluster/no-environment",
        title="Remove the values of removed environment variables",
        on=CLUSTER,
        requires=frozenset({*requires, _IDS[configmaps.KUBEBOOT]}),
    )
    # Settings without the administrators' binding mean that it was revoked.
    before_settings = (admin_group.BINDING_STEP, *(step.id for step in environment_steps))
    kubeadm, kubelet, own = (
        _object_step(obj, (*requires, *proven, *before_settings)) for obj in settings_objects
    )
    pools = yaml_text.dump(stored_pools.document(spec.pools)) if spec.pools else None
    has_balancers = spec.load_balancer.mode == "machines"
    balancers = (load_balancers.CONFIG_MAP, *rbac.load_balancer_objects()) if has_balancers else ()
    return (
        *(objects.ensure_object(_namespace(name), requires=requires) for name in NAMESPACES),
        *(_object_step(obj, requires) for obj in (*rbac.objects(), *balancers)),
        *restricted_ports.cluster_steps(spec, requires),
        *(environment_steps or (no_environment,)),
        kubeadm,
        kubelet,
        dataclasses.replace(recast(own, StoreSettings), after=own.after | {kubelet.id}, pools=pools),
        EnsureClusterInfo(
            id="cluster/info",
            title=f"Apply ConfigMap {rbac.KUBE_PUBLIC}/{configmaps.CLUSTER_INFO}",
            on=CLUSTER,
            requires=frozenset({*requires, f"cluster/namespace-{rbac.KUBE_PUBLIC}"}),
            consumes=frozenset({CA}),
            control_plane=control_plane,
        ),
    )


def _namespace(name: str) -> Object:
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}


def _object_step(obj: Object, requires: Iterable[StepRef]) -> Step:
    """Return the step for an object, which requires the step for its namespace."""
    namespace = obj["metadata"].get("namespace")
    is_admin_binding = obj["metadata"]["name"] == rbac.ADMINISTRATORS
    step = objects.ensure_object(
        obj,
        requires=(*requires, *((f"cluster/namespace-{namespace}",) if namespace else ())),
        step=admin_group.EnsureBinding if is_admin_binding else objects.EnsureObject,
    )
    step_id = _IDS.get(obj["metadata"]["name"]) if obj["kind"] == "ConfigMap" else None
    return dataclasses.replace(step, id=step_id) if step_id else step
