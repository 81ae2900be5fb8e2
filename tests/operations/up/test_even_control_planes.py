"""`up` warns about the number of control planes only if it stays even."""

from __future__ import annotations

import pytest

from tests.fakes.datacentre.centre import DataCentre

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def test_control_planes_that_join_together_are_counted_together() -> None:
    created = DataCentre()
    created.run(f"up --config {created.config('cp-1')}").require_success()
    for machines, is_even in (("cp-1 cp-2", True), ("cp-1 cp-2 cp-3", False)):
        centre = created.fork()
        result = centre.run(f"up --config {centre.config(machines)}").require_success()
        assert ("EvenControlPlanes" in result.text) == is_even
