"""Rules for an audit policy, as in the API server's pkg/apis/audit/validation."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from kubeboot.config import syntax
from kubeboot.config.problems import FieldPath, Problem, did_you_mean, quote_value

_LEVELS = ("None", "Metadata", "Request", "RequestResponse")
_STAGES = ("RequestReceived", "ResponseStarted", "ResponseComplete", "Panic")

Entry = Mapping[str, Any]


def _is_url(text: object) -> bool:
    return text == "*" or (isinstance(text, str) and text.startswith("/") and "*" not in text[:-1])


def _has_groups(rule: Entry) -> bool:
    """The empty group is the core group."""
    groups = [entry.get("group") or "*" for entry in _mappings(rule.get("resources"))]
    return all(group == "*" or syntax.check_subdomain(str(group)) is None for group in groups)


def _names_resources(rule: Entry) -> bool:
    entries = _mappings(rule.get("resources"))
    return all(entry.get("resources") or not entry.get("resourceNames") for entry in entries)


def _mappings(value: object) -> list[Entry]:
    return [entry for entry in _list(value) if isinstance(entry, dict)]


_RULES: tuple[tuple[str, Callable[[Entry], object], str], ...] = (
    ("nonResourceURLs", lambda rule: all(map(_is_url, _list(rule.get("nonResourceURLs")))),
     "URLs must begin with `/`, and `*` is allowed only at the end"),
    ("nonResourceURLs",
     lambda rule: not (rule.get("nonResourceURLs") and (rule.get("resources") or rule.get("namespaces"))),
     "a rule can select URLs or resources, but not both"),
    ("resources", _has_groups, "groups must not have a version: write them like rbac.authorization.k8s.io"),
    ("resources", _names_resources, "resourceNames requires resources"),
)  # fmt: skip
"""Field, condition and message for each rule of the policy."""


def problems(path: FieldPath, policy: Entry) -> Iterator[Problem]:
    """Yield the problems that prevent the API server from starting. Types are checked elsewhere."""
    yield from _stages(path, policy)
    for n, rule in enumerate(_list(policy.get("rules"))):
        if not isinstance(rule, dict):
            continue
        at: FieldPath = (*path, "rules", n)
        level = rule.get("level", "")
        if isinstance(level, str) and level not in _LEVELS:
            message = f"{quote_value(level)} is not one of {', '.join(_LEVELS)}" if level else "is missing"
            yield Problem(
                (*at, "level"), message, did_you_mean(level, _LEVELS) or f"one of {', '.join(_LEVELS)}"
            )
        yield from _stages(at, rule)
        yield from (Problem((*at, field), words) for field, is_valid, words in _RULES if not is_valid(rule))


def _stages(path: FieldPath, entry: Entry) -> Iterator[Problem]:
    for n, stage in enumerate(_list(entry.get("omitStages"))):
        if isinstance(stage, str) and stage not in _STAGES:
            message = f"{quote_value(stage)} is not one of {', '.join(_STAGES)}"
            yield Problem((*path, "omitStages", n), message, did_you_mean(stage, _STAGES))


def _list(value: object) -> list[Any]:
    return value if isinstance(value, list) else []
