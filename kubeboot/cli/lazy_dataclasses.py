"""Compiles the methods of kubeboot's dataclasses when they are first called.

Python generates and compiles six methods for each frozen dataclass. That is a third of a command's startup
time, and most of them are never called. This module replaces `exec` within `dataclasses`, and leaves any
source alone that does not have the form that Python 3.11 to 3.15 generate.

It imports nothing from `__future__`, because `exec` would apply that to the generated methods.
"""

import dataclasses
import re
from collections.abc import Callable
from typing import Any

_Method = Callable[..., object]

_FACTORY = "__create_fn__"
_RETURNED = re.compile(r"\w+|\([\w,]+\)")
"""The factory returns one method until Python 3.12, and since then a tuple of all methods of the class."""
_METHOD = re.compile(r"(?m)^(?: @.*\n)? def (\w+)\(.*\n(?:  .*\n)+")


def enable() -> None:
    """Defer the methods of the dataclasses that kubeboot defines from now on."""
    vars(dataclasses)["exec"] = _define_factory


def _define_factory(source: str, module: dict[str, Any], namespace: dict[str, Any]) -> None:
    body, _, returned = source.rpartition(" return ")
    is_own = (
        (module or {}).get("__name__", "").startswith("kubeboot.")
    )  # A library may inspect its signatures.
    if not (is_own and body.startswith(f"def {_FACTORY}(") and _RETURNED.fullmatch(returned)):
        exec(source, module, namespace)  # noqa: S102 - as dataclasses would
        return

    def factory(**values: object) -> object:
        methods = tuple(_deferred(name, body, module, values) for name in returned.strip("(,)").split(","))
        return methods if returned.startswith("(") else methods[0]

    namespace[_FACTORY] = factory


def _deferred(name: str, body: str, module: dict[str, Any], values: dict[str, object]) -> _Method:
    compiled: _Method | None = None

    def method(*args: object, **kwargs: object) -> object:
        nonlocal compiled
        if compiled is None:  # No lock is needed, because compiling a method twice is harmless.
            without_others = _METHOD.sub(lambda found: found[0] if found[1] == name else "", body)
            namespace: dict[str, Callable[..., _Method]] = {}
            exec(f"{without_others} return {name}", module, namespace)  # noqa: S102 - as dataclasses would
            compiled = namespace[_FACTORY](**values)
            compiled.__qualname__ = method.__qualname__
        return compiled(*args, **kwargs)

    method.__name__ = name
    return method
