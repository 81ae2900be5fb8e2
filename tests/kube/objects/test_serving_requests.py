"""Which kubelets have no serving certificate yet, and why."""

from __future__ import annotations

from typing import Any

from kubeboot.kube.objects import serving_requests
from tests.fakes.api import FakeApi

NODES = {"worker-1", "worker-2"}


def request(name: str, node: str, hour: int, refused: str = "", **status: Any) -> dict[str, Any]:
    return {
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "CertificateSigningRequest",
        "metadata": {
            "name": name,
            "creationTimestamp": f"2026-11-20T{hour:02}:00:00Z",
            "annotations": {serving_requests.REFUSED: refused} if refused else {},
        },
        "spec": {"signerName": serving_requests.SIGNER, "username": f"system:node:{node}"},
        "status": status,
    }


def read(*requests: dict[str, Any]) -> dict[str, str]:
    api = FakeApi()
    for each in requests:
        api.put(each)
        key = next(key for key in api.objects if key[3] == each["metadata"]["name"])
        api.objects[key]["metadata"]["creationTimestamp"] = each["metadata"]["creationTimestamp"]
    return {found.node: found.refusal for found in serving_requests.read(api, NODES)}


def test_only_the_newest_request_of_a_node_is_considered() -> None:
    refused = request("b-old", "worker-1", 1, "git.example is not the name of worker-1")
    assert read(refused) == {"worker-1": "git.example is not the name of worker-1"}
    assert read(refused, request("a-new", "worker-1", 2)) == {"worker-1": ""}
    assert read(refused, request("a-new", "worker-1", 2, certificate="LS0t")) == {}


def test_client_certificate_requests_and_requests_of_unknown_nodes_are_ignored() -> None:
    client = request("a", "worker-1", 1)
    client["spec"]["signerName"] = "kubernetes.io/kube-apiserver-client-kubelet"
    assert read(client, request("b", "gone", 1)) == {}


def test_a_denied_request_reports_its_reason() -> None:
    denied = {"type": "Denied", "status": "True", "reason": "Policy", "message": "no"}
    assert read(request("a", "worker-2", 1, conditions=[denied])) == {"worker-2": "no"}
