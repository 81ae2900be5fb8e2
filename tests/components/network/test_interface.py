"""Every pod network implements one interface, and no other code asks which network a cluster has."""

from __future__ import annotations

import ast
import re
import typing
from pathlib import Path

import pytest

import kubeboot
from kubeboot.components.network import providers
from kubeboot.config.network_traits import TRAITS
from kubeboot.config.spec import Networking

_TOP = Path(kubeboot.__file__).parent
_NAMES = typing.get_args(Networking.model_fields["pod_network"].annotation)
_IMPLEMENTATION = re.compile(
    r"(.*/)?cilium\w*(/\w+)?\.py|components/network/(flannel\w*|wireguard|other_pod_network)\.py"
)
_FIELD = re.compile(r"(\.pod_network|['.](pod_network|podNetwork)'[])])$")
_CLASSES = "|".join(each.__name__ for each in providers.IMPLEMENTATIONS.values())
_CANDIDATE = re.compile(
    rf"\.pod_network\b(?! import)|pod_network\"|podNetwork\"|TRAITS|\.components\b(?![. ]\w)|{_CLASSES}"
    r"|_backends\.is_used"
)


def _asks_which(node: ast.AST) -> bool:
    if isinstance(node, ast.Match):
        return bool(_FIELD.search(ast.unparse(node.subject)))
    if isinstance(node, ast.Compare):
        sides = [ast.unparse(each) for each in (node.left, *node.comparators)]
        has_name = any(repr(name) in side for name in _NAMES for side in sides)
        return has_name and any(_FIELD.search(side) or ".traits" in side for side in sides)
    if isinstance(node, ast.Call):
        return bool(
            re.match(rf"flannel_backends\.is_used\(|isinstance\(.*\b({_CLASSES})\b", ast.unparse(node))
        )
    return False


def test_every_value_of_the_setting_has_traits_and_an_implementation() -> None:
    assert set(_NAMES) == set(TRAITS) == set(providers.IMPLEMENTATIONS)


@pytest.mark.parametrize(
    "source",
    [
        'spec.networking.pod_network == "flannel"',
        'networking.pod_network in ("none",)',
        'networking.get("pod_network") != "none"',
        'document["podNetwork"] == "flannel"',
        'match networking.pod_network:\n    case "none": pass',
        'networking.traits is TRAITS["flannel"]',
        '"flannel" in networking.traits.components',
        "isinstance(providers.of(spec), Flannel)",
        "flannel_backends.is_used(spec)",
    ],
)
def test_the_rule_recognises_the_question(source: str) -> None:
    assert _CANDIDATE.search(source) and any(map(_asks_which, ast.walk(ast.parse(source))))


def test_only_an_implementation_asks_which_network_it_is() -> None:
    """Ask `networking.traits` or `providers.of(spec)` for what you need to know."""
    sources = {path.relative_to(_TOP).as_posix(): path.read_text() for path in _TOP.rglob("*.py")}
    assert [
        f"{name}: {ast.unparse(node)}"
        for name, source in sources.items()
        if _CANDIDATE.search(source) and not _IMPLEMENTATION.fullmatch(name)
        for node in ast.walk(ast.parse(source))
        if _asks_which(node)
    ] == []
