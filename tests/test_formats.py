"""Names that existing clusters, scripts and inventories rely on may be added, but never removed."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests import formats

RECORDED = formats.load((Path(__file__).parent / "golden" / "formats.txt").read_text())


@pytest.fixture(scope="module")
def today() -> dict[str, set[str]]:
    return formats.collect()


@pytest.mark.parametrize("section", formats.SECTIONS)
def test_no_name_that_is_relied_on_has_been_removed(section: str, today: dict[str, set[str]]) -> None:
    gone = "\n  ".join(sorted(RECORDED[section] - today[section]))
    assert not gone, f"removed or changed, and relied on by {formats.SECTIONS[section]}:\n  {gone}"


def test_the_recorded_format_survives_a_round_trip(today: dict[str, set[str]]) -> None:
    assert formats.load(formats.dump(today)) == today
