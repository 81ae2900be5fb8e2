"""Finds the secrets that a document declares, whatever their names: addon options and the data of Secrets."""

from __future__ import annotations

import copy
import posixpath
from collections.abc import Callable, Iterator
from typing import Any

from kubeboot.config import addons
from kubeboot.config.network_traits import TRAITS
from kubeboot.config.secret_settings import HIDDEN

ReadYaml = Callable[[str], object]
"""Returns the document in a file whose path is written in the configuration, or None."""
Field = tuple[dict[str, Any], str]
"""A mapping, and one of its keys."""
_NETWORK_ADDONS = frozenset(each.addon for each in TRAITS.values() if each.addon)
_VALUES = "values"
_SHORTEST_KEY = 20
"""A shorter value of a chart is removed from logs only if its name suggests a secret."""


def hide(document: object, read: ReadYaml) -> object:
    """Return the document without its declared secrets, and without templates, which may contain Secrets."""
    cleaned = copy.deepcopy(document)
    templates = ((each, "objects") for each in _at(cleaned, "addonTemplates", "inline").values() if _at(each))
    for parent, key in (*_fields(cleaned, read), *_chart_values(cleaned), *templates):
        parent[key] = HIDDEN
    return cleaned


def find(document: object, read: ReadYaml) -> Iterator[str]:
    """Yield the text of each declared secret."""
    values = _descendants([parent[key] for parent, key in _fields(document, read)])
    yield from (str(value) for value in values if not isinstance(value, dict | list | bool | None))
    settings = _descendants([parent[key] for parent, key in _chart_values(document)])
    yield from (value for value in settings if isinstance(value, str) and len(value) >= _SHORTEST_KEY)


def _chart_values(document: object) -> Iterator[Field]:
    """Yield the values of a pod network's chart. Most are words such as `native`, which logs must keep."""
    for name in _NETWORK_ADDONS:
        rendering = _at(document, "addonTemplates", "inline", name, "description", "rendering")
        yield from ((each, _VALUES) for each in (_at(document, "addons", name), rendering) if _VALUES in each)


def _fields(document: object, read: ReadYaml) -> Iterator[Field]:
    for mapping in map(_at, _descendants(document)):
        if mapping.get("kind") == "Secret":  # `kubectl apply` repeats the data in an annotation
            yield from _unless_public(mapping, "data")
            yield from _unless_public(mapping, "stringData")
            yield from _unless_public(_at(mapping, "metadata"), "annotations")
    for template in _at(document, "addonTemplates", "inline").values():
        options = map(_at, _at(template, "description", "options").values())
        yield from ((option, "default") for option in options if option.get("secret") and "default" in option)
    enabled = _at(document, "addons")
    yield from _unless_public(_at(document), "addons", *enabled)
    for name in enabled:
        known = ("version", _VALUES, addons.MANAGED, addons.MANAGER) if name in _NETWORK_ADDONS else ()
        yield from _unless_public(enabled, name, *known, *_public_options(document, name, read))


def _unless_public(parent: dict[str, Any], key: str, *public: str) -> Iterator[Field]:
    """Yield the entries of a field except for the public ones, or the whole field if it is not a mapping."""
    if isinstance(value := parent.get(key), dict):
        yield from ((value, name) for name in value if name not in public)
    elif value:
        yield parent, key


def _public_options(document: object, addon: str, read: ReadYaml) -> list[str]:
    """Return the options that are known not to be secret. Without the addon's description, there are none."""
    if shipped := addons.shipped().get(addon):
        return [name for name, option in shipped.description.options.items() if not option.secret]
    templates = _at(document, "addonTemplates")
    description = _at(templates, "inline", addon, "description")
    if not description and isinstance(directory := templates.get("directory"), str):
        description = _at(read(posixpath.join(directory, str(addon), addons.DESCRIPTION)))
    return [name for name, option in _at(description, "options").items() if not _at(option).get("secret")]


def _at(value: object, *keys: str) -> dict[str, Any]:
    """Return the mapping below these keys, or an empty one, because the document may be malformed."""
    if not isinstance(value, dict):
        return {}
    return _at(value.get(keys[0]), *keys[1:]) if keys else value


def _descendants(value: object) -> Iterator[object]:
    yield value
    for child in value if isinstance(value, list) else _at(value).values():
        yield from _descendants(child)
