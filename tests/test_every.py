"""A table in one test checks as much as a separate test for each case."""

from __future__ import annotations

import pytest

from tests.every import every


@every(("text", "number"), [("1", 1), ("2", 3), ("x", 0), ("4", 4)], ids=str)
def _reads(text: str, number: int, base: int) -> None:
    assert int(text, base) == number


def test_every_case_is_tried_and_those_that_fail_are_named() -> None:
    with pytest.raises(ExceptionGroup, match="2 of 4: 2-3, x-0") as raised:
        _reads(base=10)
    assert [type(error) for error in raised.value.exceptions] == [AssertionError, ValueError]
    assert raised.value.exceptions[1].__notes__ == ["case: x-0"]


@every("number", range(5), parts=2)
def test_cases_are_distributed_over_the_parts(number: int, request: pytest.FixtureRequest) -> None:
    assert number % 2 == request.node.callspec.params["part"]
