"""Random strings are recognized even if two renderings partly agree by chance."""

from __future__ import annotations

import random

from kubeboot.cluster.charts.generated_text import Replacements


def test_a_password_of_short_groups_is_kept() -> None:
    rng = random.Random(1)  # noqa: S311 - seeded test data
    for _ in range(2000):
        separator = rng.choice(" :,")
        first, second, earlier = (rng.randbytes(8).hex(separator) for _ in range(3))
        replacements = Replacements()
        replacements.learn(first, second, earlier)
        assert replacements.apply(first, second) == (earlier, earlier)
