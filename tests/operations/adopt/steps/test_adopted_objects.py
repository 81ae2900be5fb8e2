"""Objects written by kubeadm are backed up, and then kubeboot becomes their only owner."""

from __future__ import annotations

from typing import Any

from kubeboot.engine.step import CLUSTER, Drift, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.operations.adopt.steps import adopted_objects
from kubeboot.operations.adopt.steps.adopted_objects import KeepObjects, OwnFields
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost

KEY = ("apps/v1", "DaemonSet", "kube-proxy", "kube-system")
MISSING = ("v1", "ConfigMap", "kubeboot-config", "kube-system")


def entry(manager: str, operation: str, subresource: str = "", **fields: Any) -> dict[str, Any]:
    made = {"manager": manager, "operation": operation, "apiVersion": "apps/v1", "fieldsV1": fields}
    return {**made, **({"subresource": subresource} if subresource else {})}


def daemon_set(*entries: dict[str, Any]) -> dict[str, Any]:
    annotations = {"deprecated.daemonset.template.generation": "1", "mine": "x"}
    meta = {"name": KEY[2], "namespace": KEY[3], "annotations": annotations, "managedFields": list(entries)}
    return {"apiVersion": KEY[0], "kind": KEY[1], "metadata": meta, "spec": {"a": 1}, "status": {"b": 2}}


def test_objects_are_backed_up_before_they_change() -> None:
    api = FakeApi(daemon_set())
    keep = KeepObjects(id="a", title="a", on=CLUSTER, objects=(KEY, MISSING))
    target = Target(FakeHost(), api)
    keep.apply(target, Values())
    former = adopted_objects.read_former(api)
    assert former is not None and former.missing == (MISSING,)
    (kept,) = former.existing
    assert kept["spec"] == {"a": 1} and "status" not in kept
    assert kept["metadata"] == {"name": KEY[2], "namespace": KEY[3], "annotations": {"mine": "x"}}
    assert isinstance(keep.check(target.view, Values()), Ok)


def test_kubeboot_takes_over_fields_of_installers_but_not_of_controllers() -> None:
    status = entry("kube-controller-manager", "Update", "status", s={})
    controller = entry("kube-controller-manager", "Update", c={})
    own_label, other_label = ({"f:metadata": {"f:labels": {name: {}}}} for name in ("f:app", "f:team"))
    kubeadm = entry("kubeadm", "Update", **own_label, **{"f:spec": {"f:x": {}}})
    kubectl = entry("kubectl", "Apply", **other_label, **{"f:spec": {"f:y": {}}})
    api, wanted = FakeApi(daemon_set(kubeadm, kubectl, controller, status)), daemon_set()
    wanted["metadata"]["labels"] = {"app": "proxy"}
    own = OwnFields(id="a", title="a", on=CLUSTER, obj=wanted)
    target = Target(FakeHost(), api)
    assert isinstance(own.check(target.view, Values()), Drift)
    own.apply(target, Values())
    entries = (api.get(*KEY) or {})["metadata"]["managedFields"]
    assert entries == [
        controller,
        status,
        entry("kubectl", "Apply", **other_label),
        entry("kubeboot", "Apply", **own_label, **{"f:spec": {"f:x": {}, "f:y": {}}}),
    ]
    assert isinstance(own.check(target.view, Values()), Ok)
