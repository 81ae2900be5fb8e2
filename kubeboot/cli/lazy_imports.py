"""Defers each import of kubeboot's modules until its name is first used. Python 3.15 added this (PEP 810).

A module must therefore not rely on the side effect of an import. `installation` protects a long run, whose
late imports could otherwise load a newer kubeboot.
"""

from __future__ import annotations

import dataclasses
import importlib
import inspect
import sys
import types
from collections.abc import Iterator, Sequence

_LIBRARIES = frozenset({"httpcore2", "logging", "pydantic.plugin._loader", "traceback"})
"""Other modules whose slow imports kubeboot hardly ever needs: an async client, colours and plugins."""
_MARKERS = ("ClassVar", "InitVar", "KW_ONLY")


def enable() -> None:
    """Make the imports of the modules that are loaded from now on lazy."""
    if sys.version_info >= (3, 15):
        sys.set_lazy_imports_filter(_is_lazy)
        sys.set_lazy_imports("all")
        _leave_annotations_unresolved()


def resolve(names: Sequence[str]) -> Iterator[str]:
    """Import these modules, and then all that they import lazily, the nearest first. Yield after each."""
    waiting, seen = list(names), set(names)
    for name in waiting:
        module = importlib.import_module(name)
        yield name
        for key, value in tuple(vars(module).items()):
            if type(value) is getattr(types, "LazyImportType", None):
                resolved = getattr(module, key)
                home = (
                    resolved.__name__ if inspect.ismodule(resolved) else getattr(resolved, "__module__", "")
                )
                if home.startswith("kubeboot.") and home not in seen:
                    seen.add(home)
                    waiting.append(home)
                yield home


def _is_lazy(importer: str | None, *_: object) -> bool:
    return importer is not None and (importer.startswith("kubeboot.") or importer in _LIBRARIES)


def _leave_annotations_unresolved() -> None:
    """`dataclasses` looks up the type of every field to find its markers, which would import all of them."""
    if look_up := vars(dataclasses).get("_get_type_from_annotation"):
        vars(dataclasses)["_get_type_from_annotation"] = lambda annotation, cls: (
            look_up(annotation, cls) if any(marker in annotation for marker in _MARKERS) else None
        )
