"""A Service's external addresses, which `kubeboot addon enable` prints when it finishes."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.kube.objects.service_addresses import outside_addresses
from tests.fakes.api import FakeApi

PORTS = [
    {"name": "http", "port": 80, "nodePort": 30080},
    {"name": "https", "port": 443, "nodePort": 30443},
    {"name": "grpc", "port": 9000, "nodePort": 30900},
]


@pytest.fixture
def api() -> FakeApi:
    """Return an API with two Nodes, one of which has a ready pod."""
    api = FakeApi()
    for name, address in (("cp-1", "192.0.2.1"), ("worker-1", "2001:db8::1")):
        addresses = [{"type": "Hostname", "address": name}, {"type": "InternalIP", "address": address}]
        node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}}
        api.put({**node, "status": {"addresses": addresses}})
    meta = {"name": "envoy-x", "namespace": "web", "labels": {"kubernetes.io/service-name": "envoy"}}
    endpoints = [
        {"nodeName": "cp-1", "conditions": {"ready": False}},
        {"nodeName": "worker-1", "conditions": {"ready": True}},
    ]
    endpoint_slice = {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": meta}
    api.put({**endpoint_slice, "endpoints": endpoints})
    return api


def put(api: FakeApi, **status: Any) -> None:
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "envoy", "namespace": "web"}}
    api.put({**service, "spec": {"ports": PORTS}, "status": status})


def test_the_load_balancer_address_is_preferred(api: FakeApi) -> None:
    put(api, loadBalancer={"ingress": [{"ip": "192.0.2.200"}]})
    assert outside_addresses(api, "web", "envoy") == (
        "http://192.0.2.200",
        "https://192.0.2.200",
        "192.0.2.200:9000",
    )


def test_without_a_load_balancer_the_node_ports_of_nodes_with_ready_pods_are_used(api: FakeApi) -> None:
    put(api, loadBalancer={})
    assert outside_addresses(api, "web", "envoy") == (
        "http://[2001:db8::1]:30080",
        "https://[2001:db8::1]:30443",
        "[2001:db8::1]:30900",
    )


def test_a_missing_service_has_no_addresses(api: FakeApi) -> None:
    assert outside_addresses(api, "web", "envoy") == ()
