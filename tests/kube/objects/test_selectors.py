"""Which pods a label selector matches."""

from __future__ import annotations

from typing import Any

from kubeboot.kube.objects import selectors
from tests.every import every

POD = {"metadata": {"name": "web-1", "namespace": "shop", "labels": {"app": "web"}}}


def expression(key: str, operator: str, *values: str) -> dict[str, Any]:
    return {"matchExpressions": [{"key": key, "operator": operator, "values": list(values)}]}


@every(
    ("selector", "selects"),
    [
        (None, False),
        ({}, True),
        ({"matchLabels": {"app": "web"}}, True),
        ({"matchLabels": {"app": "web", "tier": "front"}}, False),
        (expression("app", "In", "web", "api"), True),
        (expression("app", "NotIn", "web"), False),
        (expression("tier", "NotIn", "front"), True),
        (expression("app", "Exists"), True),
        (expression("app", "DoesNotExist"), False),
        (expression("app", "Later"), True),
    ],
)
def test_a_selector_is_read_as_kubernetes_reads_it(selector: dict[str, Any] | None, selects: bool) -> None:
    assert selectors.selects(selector, POD) is selects
