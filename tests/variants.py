"""Keep the exhaustive variants of a test out of the default run."""

from __future__ import annotations

import pytest


def long(*values: object) -> object:
    """Return a case for `parametrize` that only `tests/run --core` and `--all` run."""
    return pytest.param(*values, marks=pytest.mark.long)
