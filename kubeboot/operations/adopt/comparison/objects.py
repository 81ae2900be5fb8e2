"""Compares the cluster's API objects with the result of a server-side dry run."""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Iterator, Mapping
from typing import Any

from kubeboot.base import yaml_text
from kubeboot.base.quoting import arg
from kubeboot.components.cluster.addons import WORKLOADS
from kubeboot.components.cluster.cluster_info import EnsureClusterInfo
from kubeboot.components.network import flannel
from kubeboot.config import component_schema, derived
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.edits import places
from kubeboot.engine.plan import Plan
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.kube.clients.api import ApiAccessDenied, ApiError, Object, describe_object
from kubeboot.kube.clients.client import Client
from kubeboot.kube.objects import configmaps
from kubeboot.operations.adopt.comparison import component_config, documents, images, intended
from kubeboot.operations.adopt.comparison.differences import Difference, Subject, between
from kubeboot.steps.objects import EnsureObject, comparable, object_key

_NEW = Subject(
    intended.NEW_OBJECTS,
    "DeletedObject",
    "kubeadm created these objects, and machines need them to join; `kubeadm init phase bootstrap-token` and "
    "`kubeadm init phase upload-config all --config FILE` restore most of them; if you ignore this error, "
    "kubeboot restores them all",
)
_BOOKKEEPING = (
    "deprecated.daemonset.template.generation",
    "kubectl.kubernetes.io/last-applied-configuration",
)


@dataclasses.dataclass(frozen=True)
class ObjectChange:
    """An object now and after the adoption. `refusal`: why the API server would not accept the change."""

    live: Object | None
    future: Object
    refusal: str = ""

    @property
    def name(self) -> str:
        return describe_object(self.future)


def read(cluster: Cluster, plan: Plan, group: str = "") -> Iterator[ObjectChange]:
    """Yield the objects of the lead's plan, or of one group of its steps."""
    for step in plan.steps:
        own_group = step.id.partition("/")[0]
        if isinstance(step, EnsureObject) and group in ("", own_group) and (obj := _desired(step, cluster)):
            live = cluster.api.get(*object_key(obj))
            try:
                yield ObjectChange(live, _dry_run(cluster.api, live, obj))
            except (ApiError, ApiAccessDenied) as error:
                lacks_namespace = live is None and error.status == 404
                refusal = f"the API server rejects kubeboot's {describe_object(obj)}: {error.message}"
                yield ObjectChange(live, obj, "" if lacks_namespace else refusal)


def _desired(step: EnsureObject, cluster: Cluster) -> Object:
    if isinstance(step, EnsureClusterInfo):
        return configmaps.cluster_info(cluster.shared_files["ca.crt"], step.control_plane)
    return step.with_live_selector(cluster.api) if isinstance(step, flannel.EnsureDaemonSet) else step.obj


def _dry_run(api: Client, live: Object | None, obj: Object) -> Object:
    """Return the future object. A workload's spec is replaced (`OwnFields`), which an apply cannot show."""
    if live is None or obj["kind"] not in WORKLOADS:
        return api.dry_run(obj)
    metadata = derived.deep_merge(comparable(live, {})["metadata"], obj["metadata"])
    return api.dry_run_replace({**obj, "metadata": metadata})


def compare(change: ObjectChange, spec: ClusterSpec) -> Iterator[Difference]:
    """Yield all differences of an object that the API server accepts."""
    if change.live is None:
        yield Difference(_NEW, (change.name,), None, "created")
    elif not change.refusal and change.live["kind"] != "Secret":
        meta, kind = change.live["metadata"], change.live["kind"].lower()
        where = f" -n {arg(meta['namespace'])}" if "namespace" in meta else ""
        fix = f"revert your change with `kubectl{where} edit {arg(kind, meta['name'])}`; "
        fix += places.advice(change.name)
        subject = Subject(change.name, f"Object-{meta['name']}", fix)
        differences = between(subject, _normalize(change.live), _normalize(change.future))
        defaults = component_schema.for_version(spec.kubernetes_version).defaults["KubeProxyConfiguration"]
        effective = component_config.without_defaults(differences, {"config.conf": defaults})
        yield from images.without_mirrors(effective, spec)


def _normalize(obj: Object) -> dict[str, Any]:
    """Normalize an object. Permissions, subjects and a ConfigMap's documents become separate fields."""
    fields = documents.normalize(comparable(obj, {}))
    for name in _BOOKKEEPING:
        fields["metadata"].get("annotations", {}).pop(name, None)
    fields["rules"] = {name: "allowed" for rule in fields.get("rules") or () for name in _permissions(rule)}
    fields["subjects"] = {
        describe_object({"kind": each["kind"], "metadata": each}): "bound"
        for each in fields.get("subjects") or ()
    }
    files = fields.pop("data", None) or {}
    return {**{name: _parse_file(name, text) for name, text in files.items()}, **fields}


def _permissions(rule: Mapping[str, Any]) -> Iterator[str]:
    lists = (
        rule.get(name) or [""]
        for name in ("verbs", "resources", "apiGroups", "resourceNames", "nonResourceURLs")
    )
    for verb, resource, group, name, url in itertools.product(*lists):
        yield " ".join(filter(None, (verb, f"{resource}.{group}" if group else resource, name, url)))


def _parse_file(name: str, text: str) -> object:
    try:
        if name == "Corefile":
            return [" ".join(line.split()) for line in text.splitlines() if line.strip()]
        if name == "config.conf":
            return component_config.without_zeros(yaml_text.load_untrusted(text))
        if name in ("kubeconfig", "kubeconfig.conf"):
            config = yaml_text.load_untrusted(text)
            return {**config["clusters"][0]["cluster"], "users": config.get("users") or None}
        return yaml_text.load_untrusted(text) if name.endswith(".json") else text
    except (ValueError, LookupError, TypeError, AttributeError):
        return text
