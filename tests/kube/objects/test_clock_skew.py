"""The comparison with an API server's clock, whose Date header has whole seconds."""

from __future__ import annotations

import itertools
import math
from types import SimpleNamespace

import pytest

from kubeboot.kube.objects import cluster

DELAYS = (0.0, 0.3, 9.0)


@pytest.mark.parametrize("skew", [0.0, 4.0, -4.0, 3600.0, -3600.0])
def test_a_slow_response_never_adds_to_the_skew(monkeypatch: pytest.MonkeyPatch, skew: float) -> None:
    for start, there, back in itertools.product((9000.0, 9000.9), DELAYS, DELAYS):
        local, date = iter((start, start + there + back)), math.floor(start + there - skew)
        monkeypatch.setattr(cluster, "time", SimpleNamespace(time=local.__next__))
        found = cluster.clock_skew(SimpleNamespace(clock=lambda date=date: date))
        assert abs(found) <= abs(skew) + 0.5
        assert abs(found - skew) <= there + back + 0.5
