"""Caches for kubeboot's expensive pure functions, which every simulated command calls with the same input."""

from __future__ import annotations

import functools
import pickle
from collections.abc import Callable
from typing import Any

from kubeboot import render
from kubeboot.pki import inspect, pem

_cache = functools.lru_cache(2048)


def _parser(parse: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Each caller gets its own copy of the result."""
    pickled = _cache(lambda text: pickle.dumps(parse(text)))
    return lambda text: pickle.loads(pickled(text))  # noqa: S301


def _writer(write: Callable[[Any], str]) -> Callable[[Any], str]:
    written = _cache(lambda data: write(pickle.loads(data)))  # noqa: S301
    return lambda data: written(pickle.dumps(data))


REPLACEMENTS = tuple(
    (module, name, wrap(getattr(module, name)))
    for module, name, wrap in (
        (render, "load", _parser),
        (render, "load_all", _parser),
        (render, "dump", _writer),
        (render, "check_size", _cache),
        (render._environment(), "get_template", _cache),
        (render, "read", _cache),
        (pem, "certificates", _cache),
        (inspect, "is_signed_by", _cache),
    )
)
