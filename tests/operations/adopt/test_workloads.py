"""Pods that a kubelet would terminate when it restarts."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.operations.adopt import workloads
from tests.fakes.api import FakeApi

NODE = {
    "metadata": {"name": "w-1", "labels": {"disk": "fast"}},
    "status": {"allocatable": {"cpu": "2", "memory": "4Gi", "pods": "3"}},
}
HAPROXY = {"w-1": (("cpu", "25m"), ("memory", "32Mi"))}


def asking(**requests: str) -> dict[str, Any]:
    return {"resources": {"requests": requests}}


def requiring(*expressions: dict[str, Any]) -> dict[str, Any]:
    terms = {"nodeSelectorTerms": [{"matchExpressions": [each]} for each in expressions]}
    return {"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}}


def found(*specs: dict[str, Any], phase: str = "Running", added: Any = HAPROXY) -> list[str]:
    pods = (
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": f"pod-{number}", "namespace": "shop"},
            "spec": {"nodeName": "w-1", "containers": [{}], **spec},
            "status": {"phase": phase},
        }
        for number, spec in enumerate(specs)
    )
    return [
        f"{each.name}: {each.message}"
        for each in workloads.find_problems(FakeApi(*pods), [NODE], added, {8443, 8444})
    ]


@pytest.mark.parametrize(
    "spec",
    [
        {"containers": [asking(cpu="1975m")]},
        {"containers": [asking(cpu="1")], "initContainers": [asking(cpu="1500m")]},
        {"nodeSelector": {"disk": "fast"}},
        {"containers": [{"ports": [{"containerPort": 8443}, {"hostPort": 8443, "protocol": "UDP"}]}]},
        requiring(
            {"key": "gone", "operator": "Exists"}, {"key": "disk", "operator": "In", "values": ["fast"]}
        ),
    ],
)
def test_a_pod_that_fits_causes_no_finding(spec: dict[str, Any]) -> None:
    assert found(spec) == []


@pytest.mark.parametrize(
    ("specs", "words"),
    [
        ([{"containers": [asking(cpu="1976m")]}], "more cpu than"),
        ([{"containers": [asking(memory="2Gi")]}] * 2, "more memory than"),
        (
            [
                {
                    "containers": [asking(cpu="1")],
                    "initContainers": [{**asking(cpu="1"), "restartPolicy": "Always"}],
                }
            ],
            "more cpu",
        ),
        ([{"containers": [{"ports": [{"hostPort": 8444}]}]}], "host port 8444"),
        ([{}] * 3, "more pods than"),
        ([{"nodeSelector": {"disk": "slow"}}], "labels required by shop/pod-0"),
        ([requiring({"key": "gone", "operator": "Exists"})], "labels required by shop/pod-0"),
    ],
)
def test_a_running_pod_that_would_be_terminated_causes_a_finding(
    specs: list[dict[str, Any]], words: str
) -> None:
    (finding,) = found(*specs)
    assert words in finding
    assert found(*specs, phase="Succeeded") == []


def test_a_machine_without_haproxy_may_be_full() -> None:
    assert found({"containers": [asking(cpu="2")]}, added={}) == []


def test_a_node_port_that_conflicts_with_the_haproxy_port_is_reported() -> None:
    meta, spec = {"name": "web", "namespace": "shop"}, {"ports": [{"port": 443, "nodePort": 8443}]}
    api = FakeApi({"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": spec})
    [finding] = workloads.find_problems(api, [NODE], HAPROXY, {8443})
    assert finding.name == "HostPort" and "Service shop/web" in finding.message
