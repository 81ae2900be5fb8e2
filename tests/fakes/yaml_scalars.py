"""Generated YAML scalars."""

from __future__ import annotations

import random

PIECES = (
    *"0011789..-+_eE:=~yYnN", "0x", "0o", "0b", "0X", "e+06", "e-7", "ff", "on", "Off", "yes", "nO",
    "null", "TRUE", "2024-01-31", "T10:00:00Z", "9223372036854775807", "123456", "<<", "Inf",
)  # fmt: skip


def plain_scalars(seed: int, count: int) -> list[str]:
    """Return strings that are valid unquoted YAML scalars and that are, or resemble, other types."""
    draw = random.Random(seed)  # noqa: S311
    texts = ("".join(draw.choices(PIECES, k=draw.randint(1, 4))) for _ in range(count))
    return [text for text in dict.fromkeys(texts) if text != "-" and not text.endswith((":", ".Inf"))]
