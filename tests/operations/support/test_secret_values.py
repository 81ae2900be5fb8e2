"""The quick search for secret names finds the same as the plain one."""

from __future__ import annotations

import random

from kubeboot.operations.support import secret_values

PIECES = (
    *("name", "NAME", "value", "--", "db_", "x.", "password", "Token", "api-key", "auth", "or", "secrets"),
    *("=", ":", ": ", " ", "\t", "\n", ",", '"', "'", '\\"', "\\", "{", "name: ", "\n  value: "),
)


def test_it_finds_the_same_names_from_every_position() -> None:
    chance, found = random.Random(1), 0  # noqa: S311 - test data
    for _ in range(20_000):
        text = "".join(chance.choices(PIECES, k=chance.randint(1, 12)))
        position = chance.choice((0, chance.randint(0, len(text))))
        quick = secret_values._next_head(text, text[::-1], position)
        plain = secret_values._HEAD.search(text, position)
        assert (quick and quick.span()) == (plain and plain.span()), text
        found += plain is not None
    assert found > 1000
