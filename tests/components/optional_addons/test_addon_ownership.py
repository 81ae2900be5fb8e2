"""Addons next to objects of other owners, which are kept, and reported before anything is changed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from kubeboot.components.optional_addons import ownership, removal
from kubeboot.components.optional_addons.apply import RequireApplicable
from kubeboot.config import addons
from kubeboot.engine.step import Blocked, Ok, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiAccessDenied, ApiError, Object
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.addon_records import LABEL
from kubeboot.operations.addons import plans
from tests.components.optional_addons.test_optional_addons import own
from tests.fakes.api import FakeApi, merge
from tests.fakes.host import FakeHost
from tests.fakes.optional_addons import OBJECTS, a_cluster, disable, enable

pytestmark = pytest.mark.sim


def put(api: FakeApi, kind: str, name: str, namespace: str = "", **more: Any) -> tuple[str, str, str, str]:
    """Add an object that kubeboot did not create, and return its key in FakeApi."""
    version = "apps/v1" if kind in ("DaemonSet", "Deployment", "StatefulSet") else "v1"
    meta = {"name": name, **({"namespace": namespace} if namespace else {}), **more.pop("metadata", {})}
    api.put({"apiVersion": version, "kind": kind, "metadata": meta, **more})
    return version, kind, namespace, name


def stays(api: FakeApi, name: str, *, volumes: bool = False) -> dict[str, str]:
    record = addon_records.read(api, name)
    assert record is not None
    return {str(key): reason for key, reason in removal.leftovers(api, record, volumes=volumes)}


# A namespace that others use.


@pytest.mark.parametrize("delete_volumes", [False, True])
def test_a_users_grafana_in_the_monitoring_namespace_is_kept(delete_volumes: bool) -> None:
    api = a_cluster()
    enable(api, "local-path")
    enable(api, "victoria-metrics")
    grafana = [
        put(api, kind, "grafana", "monitoring") for kind in ("Deployment", "PersistentVolumeClaim", "Secret")
    ]
    assert "Deployment monitoring/grafana" in stays(api, "victoria-metrics")["Namespace monitoring"]
    assert disable(api, "victoria-metrics", delete_volumes=delete_volumes).failures == ()
    left = {key for key in api.objects if "monitoring" in key[2:]}
    own_claim = ("v1", "PersistentVolumeClaim", "monitoring", "victoria-metrics")
    namespace = ("v1", "Namespace", "", "monitoring")
    assert left == {*grafana, namespace, *(() if delete_volumes else (own_claim,))}
    for key in grafana:
        del api.objects[key]
    assert disable(api, "victoria-metrics", delete_volumes=True).failures == ()
    assert not [key for key in api.objects if "monitoring" in key[2:]]


def test_a_namespace_without_claims_is_also_kept_for_foreign_objects() -> None:
    api = a_cluster()
    enable(api, "headlamp")
    settings = put(api, "ConfigMap", "plugins", "headlamp")
    assert disable(api, "headlamp").failures == ()
    assert settings in api.objects


def test_objects_created_by_kubernetes_or_owned_by_the_addon_do_not_keep_a_namespace() -> None:
    api = a_cluster()
    enable(api, "headlamp")
    put(api, "ConfigMap", "kube-root-ca.crt", "headlamp")
    put(api, "ServiceAccount", "default", "headlamp")
    put(api, "Event", "headlamp.1", "headlamp")
    deployment = api.get("apps/v1", "Deployment", "headlamp", "headlamp")
    assert deployment is not None
    owner = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "headlamp"}
    owner["uid"] = deployment["metadata"]["uid"]
    put(api, "Secret", "made-by-it", "headlamp", metadata={"ownerReferences": [owner]})
    assert stays(api, "headlamp") == {}
    assert disable(api, "headlamp").failures == ()
    assert not [key for key in api.objects if "headlamp" in key[2:]]


def test_a_shared_namespace_is_removed_with_the_last_addon_that_uses_it() -> None:
    api = a_cluster()
    before = api.snapshot()
    spec = own()
    both = spec.addon_templates.inline | {"other": spec.addon_templates.inline["mine"]}
    other = OBJECTS.replace("name: web\n", "name: other\n").replace("v1.mine", "v2.mine")
    both["other"] = both["other"].model_copy(update={"objects": other})
    spec = spec.model_copy(
        update={"addon_templates": spec.addon_templates.model_copy(update={"inline": both})}
    )
    enable(api, "mine", spec)
    enable(api, "other", spec)
    assert stays(api, "mine") == {"Namespace mine": "it is also part of other"}
    assert disable(api, "mine").failures == ()
    assert ("apps/v1", "Deployment", "mine", "other") in api.objects
    assert disable(api, "other").failures == ()
    assert api.snapshot() == before


STATEFUL = """\
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: mine}
spec:
  selector: {matchLabels: {app: db}}
  template: {metadata: {labels: {app: db}}, spec: {containers: []}}
  volumeClaimTemplates: [{metadata: {name: data}}]
"""


def test_the_claims_of_a_stateful_set_belong_to_the_addon() -> None:
    api = a_cluster()
    before = api.snapshot()
    enable(api, "mine", own(f"{OBJECTS}---\n{STATEFUL}"))
    api.objects["apps/v1", "StatefulSet", "mine", "db"]["status"] = {
        "updatedReplicas": 1,
        "availableReplicas": 1,
    }
    claim = put(api, "PersistentVolumeClaim", "data-db-0", "mine", metadata={"labels": {"app": "db"}})
    assert disable(api, "mine").failures == ()
    assert claim in api.objects
    assert disable(api, "mine", delete_volumes=True).failures == ()
    assert api.snapshot() == before


# Objects that kubeboot did not create.


def blocked(api: FakeApi, name: str, **options: Any) -> str:
    """Return the refusal that `addon enable` reports before any change, or an empty string."""
    described = own().model_copy(update={"addons": {name: options}})
    plan = plans.plan_enable("cp-1", "cp-1", addons.available(described)[name], described, None)
    [step] = [step for step in plan.steps if isinstance(step, RequireApplicable)]
    found = step.check(View(FakeHost(), api), Values())
    assert isinstance(found, Blocked | Ok)
    return f"{found.message} ({found.hint})" if isinstance(found, Blocked) else ""


KUBE_PROMETHEUS = (
    ("DaemonSet", "node-exporter"),
    ("Deployment", "kube-state-metrics"),
    ("Service", "kube-state-metrics"),
    ("ServiceAccount", "kube-state-metrics"),
)


def test_foreign_objects_are_reported_and_neither_replaced_nor_removed() -> None:
    api = a_cluster()
    put(api, "Namespace", "monitoring")
    for kind, name in KUBE_PROMETHEUS:
        put(api, kind, name, "monitoring")
    before = api.snapshot()
    words = blocked(api, "victoria-metrics")
    for kind, name in KUBE_PROMETHEUS:
        assert f"{kind} monitoring/{name}" in words
    assert enable(api, "victoria-metrics").failures
    assert api.snapshot() == before
    disable(api, "victoria-metrics", delete_volumes=True)
    assert api.snapshot() == before


def test_an_existing_foreign_namespace_is_used_and_left_unchanged() -> None:
    api = a_cluster()
    key = put(api, "Namespace", "headlamp", metadata={"labels": {"team": "web"}})
    before = api.snapshot()
    assert enable(api, "headlamp").failures == ()
    assert api.objects[key] == before[key]
    assert disable(api, "headlamp").failures == ()
    assert api.snapshot() == before


def test_a_missing_label_on_a_foreign_namespace_blocks_the_addon_with_a_hint() -> None:
    api = a_cluster()
    put(api, "Namespace", "logging")
    words = blocked(api, "victoria-logs")
    assert "Namespace logging, which is not managed by kubeboot, lacks the labels" in words
    label = "pod-security.kubernetes.io/enforce=privileged"
    assert f"`kubectl label --overwrite namespace logging {label}`" in words
    put(api, "Namespace", "logging", metadata={"labels": dict([label.split("=")])})
    assert blocked(api, "victoria-logs") == ""


# Clusters whose addons an earlier version enabled: it labelled and recorded whatever it found.


def managed(manager: str, operation: str, *labels: str) -> dict[str, Any]:
    fields = {"f:metadata": {"f:labels": {name: {} for name in labels}}}
    return {"manager": manager, "operation": operation, "fieldsV1": fields}


BY_KUBEBOOT = managed("kubeboot", "Apply", f"f:{LABEL}")


@pytest.mark.parametrize(
    ("others", "is_kept"),
    [
        (managed("kubectl-create", "Update", ".", "f:kubernetes.io/metadata.name"), True),
        (managed("kustomize-controller", "Apply", "f:app"), True),
        (managed("kubectl-label", "Update", "f:team"), False),
        (managed("cert-manager-cainjector", "Apply"), False),
        (managed("kube-controller-manager", "Update", ".", "f:app"), False),
    ],
)
def test_foreign_objects_that_an_earlier_version_took_over_are_kept(others: Object, is_kept: bool) -> None:
    api = a_cluster()
    enable(api, "mine", own())
    namespace, deployment = ("v1", "Namespace", "", "mine"), ("apps/v1", "Deployment", "mine", "web")
    for key in (namespace, deployment):
        api.objects[key]["metadata"]["managedFields"] = [BY_KUBEBOOT, others]
    assert disable(api, "mine").failures == ()
    assert {namespace, deployment} & api.objects.keys() == ({namespace, deployment} if is_kept else set())
    assert addon_records.read(api, "mine") is None


def test_undoing_a_failed_enable_of_an_earlier_version_keeps_foreign_objects() -> None:
    """The earlier version recorded all object names before it checked for existing objects."""
    api = a_cluster()
    theirs = [put(api, kind, name, "monitoring") for kind, name in KUBE_PROMETHEUS]
    before = api.snapshot()
    keys = tuple(addon_records.ObjectKey(version, kind, name, space) for version, kind, space, name in theirs)
    api.put(addon_records.Record("victoria-metrics", {}, keys).to_object())
    assert disable(api, "victoria-metrics", delete_volumes=True).failures == ()
    assert api.snapshot() == before


# Changes that the API server refuses.


class Strict(FakeApi):
    """An API server that refuses to resize any PersistentVolumeClaim."""

    def dry_run(self, obj: Object) -> Object:
        live = self.get(
            obj["apiVersion"], obj["kind"], obj["metadata"]["name"], obj["metadata"].get("namespace")
        )
        if obj["kind"] == "PersistentVolumeClaim" and live and merge(live, obj)["spec"] != live["spec"]:
            raise ApiAccessDenied("only dynamically provisioned pvc can be resized", status=403)
        return super().dry_run(obj)


def test_an_option_that_is_refused_is_not_recorded() -> None:
    api = a_cluster(Strict())
    enable(api, "local-path")
    assert enable(api, "victoria-metrics").failures == ()
    before = api.snapshot()
    words = blocked(api, "victoria-metrics", size="20Gi")
    assert (
        "PersistentVolumeClaim monitoring/victoria-metrics" in words
        and "the existing volume has 10Gi" in words
    )
    assert enable(api, "victoria-metrics", size="20Gi").failures
    assert api.snapshot() == before
    assert enable(api, "victoria-metrics").changed == 0


def test_an_option_is_recorded_when_all_objects_are_applied() -> None:
    api = a_cluster()
    enable(api, "mine", own(), replicas=1)
    api.fail_at("Deployment mine/web")
    assert enable(api, "mine", own(), replicas=2).failures
    record = addon_records.read(api, "mine")
    assert record is not None and record.options == {"replicas": 1}


# The default StorageClass.


def a_class(name: str, default: str) -> Object:
    annotations = {"storageclass.kubernetes.io/is-default-class": default}
    meta = {"name": name, "annotations": annotations}
    return {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": meta}


@pytest.mark.parametrize(("ceph", "local_path"), [("true", "false"), ("false", "true")])
def test_local_path_is_the_default_class_only_where_there_is_none(ceph: str, local_path: str) -> None:
    api = a_cluster()
    api.put(a_class("ceph", ceph))
    assert enable(api, "local-path").failures == ()
    found = api.get("storage.k8s.io/v1", "StorageClass", "local-path")
    assert found is not None
    expected = {**a_class("", local_path)["metadata"]["annotations"], "defaultVolumeType": "local"}
    assert found["metadata"]["annotations"] == expected
    assert enable(api, "local-path").changed == 0


# Volumes.


class Provisioner(FakeApi):
    """An API that deletes a released volume shortly after its reclaim policy becomes Delete."""

    def list(self, *query: Any, **options: Any) -> Sequence[Any]:
        found = super().list(*query, **options)
        for volume in found if query[1] == "PersistentVolume" else ():
            if volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete":
                del self.objects["v1", "PersistentVolume", "", volume["metadata"]["name"]]
        return found


def test_a_claim_of_the_same_name_on_another_class_stays() -> None:
    api = a_cluster(Provisioner())
    enable(api, "local-path")
    key = put(api, "PersistentVolumeClaim", "data-db-0", "shop", spec={"storageClassName": "ceph"})
    claim = {"namespace": "shop", "name": "data-db-0", "uid": "the-one-before"}
    spec = {"storageClassName": "local-path", "claimRef": claim, "persistentVolumeReclaimPolicy": "Retain"}
    put(api, "PersistentVolume", "pv", spec=spec)
    assert disable(api, "local-path", delete_volumes=True).failures == ()
    assert key in api.objects and ("v1", "PersistentVolume", "", "pv") not in api.objects


@pytest.mark.parametrize("status", [404, 500])
def test_a_custom_kind_that_the_api_server_is_removing_has_no_objects(
    status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The objects of the kind can no longer be listed, although its CRD still exists."""
    api = a_cluster()
    enable(api, "gateway")
    definition = next(obj for obj in api.objects.values() if obj["kind"] == ownership.CRD[1])

    def fail(*_: object, **__: object) -> None:
        raise ApiError("404 page not found", status=status)

    monkeypatch.setattr(api, "list", fail)
    if status == 404:
        assert ownership.custom_objects(api, definition) == ()
    else:
        with pytest.raises(ApiError):
            ownership.custom_objects(api, definition)
