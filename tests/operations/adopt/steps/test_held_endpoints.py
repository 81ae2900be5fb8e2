"""Services that would lose their endpoints while an old kubelet restarts, and how these are preserved."""

from __future__ import annotations

from typing import Any

from kubeboot.operations.adopt import workloads
from kubeboot.operations.adopt.steps import held_endpoints
from tests.fakes import cluster
from tests.fakes.api import FakeApi


def with_service(
    api: FakeApi, name: str, *nodes: str, probed: bool = True, ready: bool = True, **spec: Any
) -> None:
    """Add a Service with one pod on each given Node. `ready` applies only to the last pod."""
    meta = {"name": name, "namespace": "shop"}
    api.put(
        {"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": {"selector": {"a": "b"}, **spec}}
    )
    endpoints = []
    for number, node in enumerate(nodes, 1):
        pod, is_ready = {**meta, "name": f"{name}-{number}"}, ready or number < len(nodes)
        containers = [{"readinessProbe": {}} if probed else {}]
        status = {"conditions": [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": "noon"}]}
        fields = {"nodeName": node, "containers": containers}
        api.put({"apiVersion": "v1", "kind": "Pod", "metadata": pod, "spec": fields, "status": status})
        endpoints.append({"targetRef": pod, "conditions": {"ready": is_ready}})
    owned = {**meta, "labels": {"kubernetes.io/service-name": name}}
    api.put(
        {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": owned,
            "endpoints": endpoints,
        }
    )


def shop() -> FakeApi:
    api = FakeApi()
    with_service(api, "alone", "w-1")
    with_service(api, "crowded", "w-1", "w-1")
    with_service(api, "local", "w-1", "w-2", externalTrafficPolicy="Local")
    with_service(api, "spread", "w-1", "w-2")
    with_service(api, "unprobed", "w-1", probed=False)
    with_service(api, "starting", "w-1", "w-1", ready=False)
    with_service(api, "publishing", "w-1", publishNotReadyAddresses=True)
    return api


def needy(api: FakeApi, *nodes: str) -> set[str]:
    pods = held_endpoints.read_probed_pods(api, nodes)
    return {
        each.name.removeprefix("shop/") for each in held_endpoints.read_services(api) if each.depends_on(pods)
    }


def test_services_that_depend_on_the_machines_of_a_step_are_found() -> None:
    assert needy(shop(), "w-1") == {"alone", "crowded", "local"}
    assert needy(shop(), "w-2") == {"local"}
    assert needy(shop(), "w-1", "w-2") == {"alone", "crowded", "local", "spread"}


def test_the_plan_warns_about_these_services_only_for_kubelets_before_1_35() -> None:
    (finding,) = workloads.find_lone_services(shop(), ("w-1", "w-2"), "v1.34.12")
    assert finding.message.endswith("shop/alone, shop/crowded, shop/local") and finding.level == "warning"
    assert not list(workloads.find_lone_services(shop(), ("w-1", "w-2"), "v1.35.0"))


def test_a_later_run_restores_the_original_service_specs() -> None:
    api = shop()
    before = {name: api.get("v1", "Service", name, "shop")["spec"] for name in ("alone", "publishing")}

    def hold(*services: str) -> dict[str, Any]:
        step = held_endpoints.HoldEndpoints(id="hold", title="", on="cp-1", services=frozenset(services))
        cluster.run((step,), api)
        return {name: api.get("v1", "Service", name, "shop")["spec"] for name in before}

    assert hold("shop/alone")["alone"]["publishNotReadyAddresses"] is True
    assert held_endpoints.read_held(api) == {"shop/alone"}
    assert hold() == before and not held_endpoints.read_held(api)
