"""Run a table of cases in one test, and name every case that fails."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import pytest

Test = Callable[..., None]
Ids = Callable[[Any], object] | Iterable[object] | None


def every(
    names: str | Sequence[str], cases: Iterable[Any], ids: Ids = None, parts: int = 1
) -> Callable[[Test], Test]:
    """Parametrize a test like `pytest.mark.parametrize`, without the overhead of one test per case.

    All cases share the test's fixtures. Use `parts` to split a table that takes seconds into several tests.
    """
    words = [names] if isinstance(names, str) else list(names)
    rows = [(case,) if isinstance(names, str) else tuple(case) for case in cases]
    labels = [_label(row, ids) for row in rows] if ids is None or callable(ids) else [str(id) for id in ids]
    table = list(zip(labels, rows, strict=True))
    assert len(table) >= parts, "a table without cases proves nothing"

    def decorate(test: Test) -> Test:
        @functools.wraps(test)
        def run(**fixtures: Any) -> None:
            mine = table[fixtures.pop("part", 0) :: parts]
            failed: dict[str, BaseException] = {}
            for label, row in mine:
                try:
                    test(**dict(zip(words, row, strict=True)), **fixtures)
                except (Exception, pytest.fail.Exception) as error:
                    error.add_note(f"case: {label}")
                    failed[label] = error
            if failed:
                message = f"{len(failed)} of {len(mine)}: {', '.join(failed)}"
                raise BaseExceptionGroup(message, list(failed.values()))

        known = inspect.signature(test)
        others = [parameter for name, parameter in known.parameters.items() if name not in words]
        if parts > 1:
            others.append(inspect.Parameter("part", inspect.Parameter.KEYWORD_ONLY))
        run.__signature__ = known.replace(parameters=others)  # type: ignore[attr-defined]
        return pytest.mark.parametrize("part", range(parts))(run) if parts > 1 else run

    return decorate


def _label(row: tuple[Any, ...], of: Callable[[Any], object] | None) -> str:
    return "-".join(str(of(value)) if of else ascii(value)[:60] for value in row)
