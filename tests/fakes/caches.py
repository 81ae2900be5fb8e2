"""A pytest plugin that caches kubeboot's expensive pure functions, which tests call with the same input."""

from __future__ import annotations

import functools
import pickle
from collections.abc import Callable
from typing import Any

import pytest

from kubeboot.base import templating, yaml_text
from kubeboot.components.control_plane import static_pod
from kubeboot.engine import journal
from kubeboot.migrations import former_wording
from kubeboot.pki import inspect, pem

_cache = functools.lru_cache(2048)


def _parser(parse: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Each caller gets its own copy of the result."""
    pickled = _cache(lambda text: pickle.dumps(parse(text)))
    return lambda text: pickle.loads(pickled(text))  # noqa: S301


def _writer(write: Callable[[Any], str]) -> Callable[[Any], str]:
    written = _cache(lambda data: write(pickle.loads(data)))  # noqa: S301
    return lambda data: written(pickle.dumps(data))


def cached_by_identity(function: Callable[[Any], object]) -> Callable[[Any], object]:
    known: dict[int, tuple[object, object]] = {}

    def cached(argument: object) -> object:
        if id(argument) not in known:
            known[id(argument)] = argument, function(argument)  # The reference prevents a reuse of the id.
        return known[id(argument)][1]

    return cached


_CACHED = (
    (yaml_text, "load", _parser),
    (yaml_text, "load_all", _parser),
    (yaml_text, "dump", _writer),
    (yaml_text, "check_size", _cache),
    (templating._environment(), "get_template", _cache),
    (templating, "read", _cache),
    (static_pod, "hide_values", _cache),
    (former_wording, "canonical", _cache),
    (journal, "_parse", functools.lru_cache(64)),
    (journal, "_load", functools.lru_cache(8192)),
    (pem, "certificates", _cache),
    (pem, "private_key", _cache),
    (inspect, "is_signed_by", _cache),
)


def pytest_configure(config: pytest.Config) -> None:
    patch = pytest.MonkeyPatch()
    config.add_cleanup(patch.undo)
    for owner, name, wrap in _CACHED:
        patch.setattr(owner, name, wrap(getattr(owner, name)))
