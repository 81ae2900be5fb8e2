"""Which manager set an object's fields, according to `managedFields` as a 1.37 API server writes them."""

from __future__ import annotations

from typing import Any

from kubeboot.kube.objects import edited_fields

PORT = 'k:{"containerPort":53,"protocol":"UDP"}'
CONTAINER = 'k:{"name":"coredns"}'


def deployment(replicas: int, memory: str, owners: tuple[dict[str, Any], ...] = ()) -> dict[str, Any]:
    containers = [{"name": "coredns", "resources": {"limits": {"memory": memory}}, "args": ["-conf", memory]}]
    return {
        "metadata": {"name": "coredns", "managedFields": list(owners)},
        "spec": {"replicas": replicas, "template": {"spec": {"containers": containers}}},
    }


def entry(manager: str, fields: dict[str, Any], **more: str) -> dict[str, Any]:
    return {"manager": manager, "operation": "Update", "fieldsV1": fields, **more}


SCALED = entry("kubectl", {"f:spec": {"f:replicas": {}}}, subresource="scale")
LIMITED = entry(
    "kubectl-edit",
    {
        "f:metadata": {"f:annotations": {".": {}, "f:note": {}}},
        "f:spec": {
            "f:template": {
                "f:spec": {
                    "f:containers": {
                        CONTAINER: {
                            ".": {},
                            "f:args": {},
                            "f:resources": {"f:limits": {"f:memory": {}}},
                            "f:ports": {PORT: {"f:name": {}}},
                        }
                    }
                }
            }
        },
    },
)


def test_fields_changed_by_others_are_listed_with_their_managers() -> None:
    live = deployment(5, "1Gi", (SCALED, LIMITED))
    assert edited_fields.find(live, deployment(2, "170Mi")) == {
        "spec.replicas": "kubectl",
        "spec.template.spec.containers.args": "kubectl-edit",
        "spec.template.spec.containers.resources.limits.memory": "kubectl-edit",
    }


def test_an_unchanged_value_is_not_an_edit() -> None:
    assert edited_fields.find(deployment(2, "170Mi", (SCALED, LIMITED)), deployment(2, "170Mi")) == {}


def test_fields_set_by_kubeboot_or_an_autoscaler_are_not_edits() -> None:
    owners = (
        entry("kubeboot", LIMITED["fieldsV1"]),
        entry("kube-controller-manager", SCALED["fieldsV1"], subresource="scale"),
    )
    assert edited_fields.find(deployment(5, "1Gi", owners), deployment(2, "170Mi")) == {}
