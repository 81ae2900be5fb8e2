"""Groups findings below their causes, for one machine or for all machines of a cluster."""

from __future__ import annotations

import dataclasses
import fnmatch
import functools
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from kubeboot.operations.doctor.causes import RULES, NeverCause, NeverConsequence, Rule, Scope
from kubeboot.preflight.model import Finding

_Key = Callable[[Finding], str]
_KEYS: Mapping[Scope, tuple[_Key, _Key]] = {
    "machine": (lambda cause: cause.about, lambda effect: effect.about),
    "observer": (lambda cause: cause.host, lambda effect: effect.host),
    "observer's Node": (lambda cause: cause.host, lambda effect: effect.about),
    "peer": (
        lambda cause: f"{cause.host} {cause.name.partition('-')[2]}",
        lambda effect: f"{effect.host} {effect.about}",
    ),
    "named": (lambda cause: cause.about, lambda effect: effect.name.partition("-")[2]),
    "object": (
        lambda cause: cause.name.rpartition("/")[2],
        lambda effect: effect.name.partition("-")[2].lower(),
    ),
    "cluster": (lambda cause: "", lambda effect: ""),
    "outage": (lambda cause: "", lambda effect: ""),
}
"""What must be equal for a cause and its consequence."""


def explain(found: Iterable[Finding], names: Mapping[str, str], *, reaches_api: bool) -> tuple[Finding, ...]:
    """Return the findings that no other explains, each with its `consequences`. Causes come first.

    `names` has the name of the machine at each address. Only an error can be a cause, so the exit code stays.
    """
    findings = [
        dataclasses.replace(each, about=names.get(each.about or each.host, each.about or each.host))
        for each in found
    ]
    causes: dict[int, int] = {}

    def root(index: int) -> int:
        return root(causes[index]) if index in causes else index

    for rule in (rule for rule in RULES if rule.scope != "outage" or not reaches_api):
        for cause, effect in _pairs(rule, findings):
            # Comparing the names prevents cycles, also between two machines' reports of the same fault.
            if effect not in causes and findings[root(cause)].name != findings[effect].name:
                causes[effect] = cause
    groups: dict[int, list[Finding]] = {index: [] for index in range(len(findings)) if index not in causes}
    for index in sorted(causes):
        groups[root(index)].append(findings[index])
    roots = (dataclasses.replace(findings[index], consequences=tuple(rest)) for index, rest in groups.items())
    return tuple(sorted(roots, key=lambda each: (each.level != "error", not each.consequences)))


def _pairs(rule: Rule, findings: Sequence[Finding]) -> Iterator[tuple[int, int]]:
    """Yield the indexes of each cause and consequence that the rule connects."""
    cause_key, effect_key = _KEYS[rule.scope]
    causes: dict[str, list[int]] = {}
    for index, each in enumerate(findings):
        if each.level == "error" and not isinstance(each, NeverCause) and matches(rule.causes, each):
            causes.setdefault(cause_key(each), []).append(index)
    for index, each in enumerate(findings) if causes else ():
        if not isinstance(each, NeverConsequence) and matches(rule.consequences, each):
            others = (cause for cause in causes.get(effect_key(each), ()) if cause != index)
            if (cause := next(others, None)) is not None:
                yield cause, index


def matches(patterns: str, finding: Finding) -> bool:
    """Return whether the finding's name matches one of these shell patterns."""
    return _compile(patterns.format(machine=finding.about)).match(finding.name) is not None


@functools.cache
def _compile(patterns: str) -> re.Pattern[str]:
    return re.compile("|".join(map(fnmatch.translate, patterns.split())))
