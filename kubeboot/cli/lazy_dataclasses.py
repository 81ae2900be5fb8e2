"""Compiles the methods of kubeboot's dataclasses when they are first called.

Python 3.11 and 3.12 compile six methods for each frozen dataclass, one at a time. That is a third of a
command's startup time, and most of them are never called. The function that does it is private, but these
versions receive only security fixes. Later versions compile a class's methods together, and are left alone.
"""

from __future__ import annotations

import dataclasses
import functools
import sys
from collections.abc import Callable
from typing import Any

_Method = Callable[..., object]


def enable() -> None:
    """Defer the methods of the dataclasses that kubeboot defines from now on."""
    if sys.version_info < (3, 13):
        module = vars(dataclasses)
        module["_create_fn"] = functools.partial(_defer, module["_create_fn"])


def _defer(create: Callable[..., _Method], name: str, *source: object, **options: Any) -> _Method:  # noqa: ANN401
    if not (options.get("globals") or {}).get("__name__", "").startswith("kubeboot."):
        return create(name, *source, **options)  # A library may inspect the signatures of its classes.
    compiled: _Method | None = None

    def method(*args: object, **kwargs: object) -> object:
        nonlocal compiled
        if compiled is None:  # No lock is needed, because compiling a method twice is harmless.
            compiled = create(name, *source, **options)
            compiled.__qualname__ = method.__qualname__
        return compiled(*args, **kwargs)

    method.__name__ = name
    return method
