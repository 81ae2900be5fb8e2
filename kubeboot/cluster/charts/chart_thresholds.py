"""Finds the values of a numeric option at which a chart renders different objects or fields.

Many charts add a PodDisruptionBudget above one replica, or leave a field out when it is 0.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Collection, Mapping
from typing import Any

from kubeboot.cluster.charts.chart_options import ChartOption, NotAnOption
from kubeboot.cluster.charts.chart_secrets import decode
from kubeboot.cluster.charts.helm import HelmFailed
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.addon_records import ObjectKey

Objects = Mapping[ObjectKey, Object]
_MAX_SAMPLES = 30


def sample(option: ChartOption, rendered: Callable[[int], Objects]) -> Mapping[int, Objects]:
    """Return the objects for sample numbers, each replaced by the marker. Nothing changes between samples."""
    marked = rendered(option.mark)

    def with_mark(number: int) -> Objects:
        found: Objects = _with_mark(rendered(number), marked, option.mark, number)
        return found

    require_same(marked, with_mark(option.mark + 101))
    samples = {option.mark: marked}
    for number in {0, 1, 2, option.default}:
        try:
            samples[number] = with_mark(number)
        except HelmFailed:
            continue  # the chart does not allow this number
    while gap := _find_gap(samples):
        low, high = gap
        if len(samples) > _MAX_SAMPLES:
            require_same(samples[low], samples[high])
        middle = min((low + high) // 2, 2 * abs(low) + 1)  # thresholds are mostly small
        samples[middle] = with_mark(middle)
    return samples


def _find_gap(samples: Mapping[int, Objects]) -> tuple[int, int] | None:
    pairs = itertools.pairwise(sorted(samples))
    return next(
        ((low, high) for low, high in pairs if high - low > 1 and samples[low] != samples[high]), None
    )


def condition(option: ChartOption, excluded: Collection[int], samples: Collection[int]) -> str:
    """Return an expression that is false in the ranges of the excluded samples."""
    value, terms = f"options.{option.name}", []
    for is_excluded, group in itertools.groupby(sorted(samples), excluded.__contains__):
        numbers = list(group)
        if is_excluded:
            below = [f"{value} < {numbers[0]}"] if numbers[0] > min(samples) else []
            above = [f"{value} > {numbers[-1]}"] if numbers[-1] < max(samples) else []
            terms.append(f"({below[0]} or {above[0]})" if below and above else (below or above)[0])
    return f"({' and '.join(terms)})" if terms[1:] else terms[0]


def require_same(wanted: Objects, made: Objects) -> None:
    """Raise NotAnOption if the objects differ, which happens when a chart computes with a value."""
    if different := [str(key) for key in {**wanted, **made} if wanted.get(key) != made.get(key)]:
        raise NotAnOption(f"the chart does not insert the value unchanged in {', '.join(different[:3])}")


def _with_mark(value: Any, marked: Any, mark: int, number: int) -> Any:  # noqa: ANN401 - YAML's
    """Return `value` with the marker wherever it has the number and `marked` has the marker."""
    if value == marked or (marked == mark and value == number):
        return marked
    if isinstance(value, dict) and isinstance(marked, dict):
        return {key: _with_mark(inner, marked.get(key), mark, number) for key, inner in value.items()}
    if isinstance(value, list) and isinstance(marked, list):
        if len(value) == len(marked):
            return [_with_mark(*pair, mark, number) for pair in zip(value, marked, strict=True)]
        return [next((m for m in marked if _with_mark(v, m, mark, number) == m), v) for v in value]
    if isinstance(value, str) and isinstance(marked, str):
        if (decoded := decode(marked)) and decoded.replace(str(mark), str(number)) == decode(value):
            return marked
        if "\n" in marked:
            return "\n".join(_with_mark(value.split("\n"), marked.split("\n"), mark, number))
        return marked if marked.replace(str(mark), str(number)) == value else value
    return value
