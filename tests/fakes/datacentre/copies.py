"""A decorator for clusters that take long to build, and that many tests change."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import ParamSpec, Protocol, Self, TypeVar


class _Forkable(Protocol):
    def fork(self) -> Self: ...


_P = ParamSpec("_P")
_T = TypeVar("_T", bound=_Forkable)


def built_once(build: Callable[_P, _T]) -> Callable[_P, _T]:
    """Call `build` once in a process for each set of arguments, and give each caller its own copy."""
    cached: Callable[..., _T] = functools.cache(build)
    signature = inspect.signature(build)

    @functools.wraps(build)
    def copy(*args: _P.args, **kwargs: _P.kwargs) -> _T:
        given = signature.bind(*args, **kwargs)
        given.apply_defaults()  # Otherwise, a call that spells out a default would build another cluster.
        return cached(*given.args, **given.kwargs).fork()

    return copy
