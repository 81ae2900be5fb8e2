"""Evaluation of the label selectors of workloads and PodDisruptionBudgets."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from kubeboot.kube.clients.api import Object


def label_selector(workload: Object) -> str:
    """Return the labels of a workload's pods, as lists of the API take them."""
    return ",".join(f"{name}={value}" for name, value in workload["spec"]["selector"]["matchLabels"].items())


def selects(selector: Mapping[str, Any] | None, obj: Object) -> bool:
    """Return whether a selector matches an object's labels; an expression that is not understood matches."""
    return selects_labels(selector, obj["metadata"].get("labels") or {})


def selects_labels(selector: Mapping[str, Any] | None, labels: Mapping[str, str]) -> bool:
    """Return whether a selector matches these labels."""
    if selector is None:
        return False
    if any(labels.get(name) != value for name, value in (selector.get("matchLabels") or {}).items()):
        return False
    return all(_matches(expression, labels) for expression in selector.get("matchExpressions") or ())


def selects_node(terms: Iterable[Mapping[str, Any]], node: Object) -> bool:
    """Return whether the Node satisfies all requirements of at least one node affinity term."""
    meta = node["metadata"]
    fields = {"metadata.name": meta["name"]}
    return any(
        selects_labels({"matchExpressions": term.get("matchExpressions")}, meta.get("labels") or {})
        and selects_labels({"matchExpressions": term.get("matchFields")}, fields)
        for term in terms
    )


def _matches(expression: Mapping[str, Any], labels: Mapping[str, str]) -> bool:
    key, values = expression["key"], expression.get("values") or ()
    match expression["operator"]:
        case "In":
            return labels.get(key) in values
        case "NotIn":
            return labels.get(key) not in values
        case "Exists":
            return key in labels
        case "DoesNotExist":
            return key not in labels
    return True
