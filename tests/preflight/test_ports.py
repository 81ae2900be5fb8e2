"""A component's port must be free on a new machine. On a cluster node, only that component may use it."""

from __future__ import annotations

import pytest

from tests.preflight import seeds

pytestmark = pytest.mark.sim


@pytest.mark.parametrize(("process", "pid", "is_managed", "is_free"), [
    ("nginx", 77, True, False),
    ("kube-controller", 77, True, True),
    ("", 0, True, True),  # the component is restarting
    ("", 0, False, False),
])  # fmt: skip
def test_a_port_in_use_is_reported_unless_the_clusters_component_uses_it(
    process: str, pid: int, is_managed: bool, is_free: bool
) -> None:
    stage = seeds.Stage(seeds.fit(), touched=is_managed)
    seeds.listen(10257, process=process, pid=pid)(stage)
    assert ("Port-10257" not in {finding.name for finding in stage.findings()}) is is_free
