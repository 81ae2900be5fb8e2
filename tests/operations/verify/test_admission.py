"""`kubeboot verify` in clusters whose admission rules apply to its namespace."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from kubeboot.config import syntax
from tests.fakes.datacentre import admission, verify_pods
from tests.fakes.datacentre.clusters import SMALL, Report, created

pytestmark = [pytest.mark.sim, pytest.mark.slow]
Rule = Callable[[Any], object]
"""Returns whether a container's resources are admitted."""

FORBIDDEN = 'pods "{}" is forbidden: '
DENIALS = {
    "quota": (403, f"{FORBIDDEN}failed quota: team: must specify limits.cpu for: probe"),
    "policy": admission.DENIALS["policy"],
    "policy with cannot": (
        422,
        f"{FORBIDDEN}ValidatingAdmissionPolicy 'a' with binding 'a' denied request: pods cannot tolerate all",
    ),
    "webhook": admission.DENIALS["webhook"],
}


def amount(resources: Any, kind: str, name: str) -> float:
    return float(syntax.parse_quantity(resources[kind][name]) or 0)


def is_complete(resources: Any) -> bool:
    return all(resources.get(kind, {}).keys() >= {"cpu", "memory"} for kind in ("requests", "limits"))


RULES: dict[str, Rule] = {
    "requests and limits": is_complete,
    "a LimitRange with a minimum": lambda each: not each or amount(each, "requests", "memory") >= 2**29,
    "a LimitRange with a maximum": lambda each: not each or amount(each, "limits", "memory") <= 2**25,
    "a LimitRange with a ratio": lambda each: (
        each and amount(each, "limits", "cpu") <= 2 * amount(each, "requests", "cpu")
    ),
}


def verify(monkeypatch: pytest.MonkeyPatch, rule: Rule, denial: str = "quota") -> Report:
    def admit(_store: object, _hazards: object, pod: Any) -> None:
        if not rule(pod["spec"]["containers"][0].get("resources") or {}):
            code, message = DENIALS[denial]
            raise admission.Status(code, message.format(pod["metadata"]["name"]))

    cluster = created(SMALL)
    meta = {"name": "disks", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    cluster.store.ensure("storage.k8s.io/v1", "StorageClass", meta, provisioner="example.com/disks")
    monkeypatch.setattr(admission, "admit", admit)
    report = cluster.run_on("cp-1", "verify")
    assert not [key for key in cluster.store.entries() if "kubeboot-verify-" in key]
    return report


@pytest.mark.parametrize("rule", RULES)
def test_the_pods_meet_the_usual_rules_for_resources(monkeypatch: pytest.MonkeyPatch, rule: str) -> None:
    assert verify(monkeypatch, RULES[rule]).require_success().last["passed"]


@pytest.mark.parametrize("denial", DENIALS)
def test_a_denial_names_the_label_to_exempt(monkeypatch: pytest.MonkeyPatch, denial: str) -> None:
    report = verify(monkeypatch, lambda _: False, denial)
    assert report.code and DENIALS[denial][1][-20:] in report.last["message"]
    assert "kubeboot.io/verify=true" in report.last["hint"]


@pytest.mark.parametrize("reason", ["OutOfpods", "OutOfcpu", "OutOfmemory"])
def test_a_full_node_is_skipped(monkeypatch: pytest.MonkeyPatch, reason: str) -> None:
    usual = verify_pods.status

    def status(pod: Any, node: Any) -> Any:
        is_rejected = usual(pod, node) and pod["spec"]["nodeName"] == "w-1"
        return {"phase": "Failed", "reason": reason} if is_rejected else usual(pod, node)

    monkeypatch.setattr(verify_pods, "status", status)
    (pods,) = (each for each in verify(monkeypatch, bool).last["checks"] if each["name"] == "pod")
    assert {each["node"]: each["result"] for each in pods["nodes"]} == {"cp-1": "passed", "w-1": "skipped"}
