"""Hides values in the two YAML texts of a diff, without changing their layout."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

import yaml

from kubeboot.config.secret_settings import HIDDEN

Path = tuple[str, ...]
"""The keys that lead to a value. A list item is known by its name, its flag, its text or its position."""
IsSecret = Callable[[Path, str], bool]

_FLAG = re.compile(r"--[\w.-]+=")
_STRING = "tag:yaml.org,2002:str"
_FREE_TEXT = frozenset(
    {"annotations", "labels", "env", "command", "args", "httpGet", "volumes"}
    | {"staticPodURL", "staticPodURLHeader", "providerID", "tracing"}
)
"""The fields of a pod and of the kubelet's configuration in which a password is possible."""


def hide(old: str, new: str, is_secret: IsSecret) -> tuple[str, str]:
    """Return both texts with the secret strings hidden. The first one marks those that differ."""
    return _shown(old, is_secret, _values(new)), _shown(new, is_secret, {})


def from_patches(unpatched: str, patched: str, result: str, *, was_patched: bool = False) -> IsSecret:
    """Return the test for strings that a patch sets, or that a former patch may have set.

    The former patches are unknown. If there certainly were some, any string that `result` no longer has may
    be theirs; otherwise only free text that kubeboot does not set. Names and former images stay visible.
    """
    plain = _values(unpatched)
    changed = {path for path, values in _values(patched).items() if not values <= plain.get(path, set())}
    kept = _values(result)

    def is_secret(path: Path, value: str) -> bool:
        is_suspect = was_patched or (path not in plain and not _FREE_TEXT.isdisjoint(path))
        is_former = is_suspect and value not in kept.get(path, ()) and path[-1:] != ("image",)
        return (path in changed or is_former) and path[-1:] != ("name",)

    return is_secret


def _values(text: str) -> dict[Path, set[str]]:
    values: dict[Path, set[str]] = {}
    for path, node in _scalars(text) or ():
        values.setdefault(path, set()).add(node.value)
    return values


def _shown(text: str, is_secret: IsSecret, later: dict[Path, set[str]]) -> str:
    scalars = _scalars(text)
    if scalars is None:
        return "(not YAML)\n"
    for path, node in reversed(scalars):
        if node.value and node.tag == _STRING and is_secret(path, node.value):
            start, end = node.start_mark.index, node.end_mark.index
            flag = path[-1] if path and _FLAG.fullmatch(path[-1]) else ""
            mark = "" if node.value in later.get(path, {node.value}) else " (changed)"
            line_end = "\n" if text[start:end].endswith("\n") else ""
            text = f"{text[:start]}{flag}{HIDDEN}{mark}{line_end}{text[end:]}"
    return text


def _scalars(text: str) -> list[tuple[Path, yaml.ScalarNode]] | None:
    """Return the values in the order of the text, or None if it is not YAML."""
    try:
        return list(_walk(yaml.compose(text, Loader=yaml.CSafeLoader), (), set()))
    except yaml.YAMLError:
        return None


def _walk(node: yaml.Node | None, path: Path, seen: set[int]) -> Iterator[tuple[Path, yaml.ScalarNode]]:
    if id(node) in seen:  # an alias
        return
    seen.add(id(node))
    if isinstance(node, yaml.ScalarNode):
        yield path, node
    elif isinstance(node, yaml.MappingNode):
        for key, value in node.value:
            yield from _walk(value, (*path, str(key.value)), seen)
    elif isinstance(node, yaml.SequenceNode):
        for position, item in enumerate(node.value):
            yield from _walk(item, (*path, _identity(item) or str(position)), seen)


def _identity(item: yaml.Node) -> str:
    if isinstance(item, yaml.ScalarNode):
        flag = _FLAG.match(item.value)
        return flag[0] if flag else repr(item.value)
    pairs = item.value if isinstance(item, yaml.MappingNode) else ()
    return next((str(value.value) for key, value in pairs if key.value == "name"), "")
