"""A kubelet stalls for minutes if the API server's manifest is replaced just after the kubelet's start."""

from __future__ import annotations

import pytest

from kubeboot.steps.restarts import API_SERVER, KUBELET_UNIT
from tests.fakes.entries import Change
from tests.fakes.site_roles import TwoControlPlanes
from tests.operations.up.test_commands_agree import Apply, by_init_and_join, by_up

pytestmark = pytest.mark.sim

SETTINGS = {"kubelet": {"maxPods": 60}, "apiServer": {"extraArgs": [{"name": "event-ttl", "value": "2h"}]}}


@pytest.mark.slow
@pytest.mark.parametrize("apply", [by_up, by_init_and_join])
def test_the_api_server_manifest_is_updated_before_the_kubelet_restarts(apply: Apply) -> None:
    site = TwoControlPlanes()
    by_up(site, {})
    for world in site.worlds.values():
        world.host.changes.clear()
    apply(site, SETTINGS)
    expected = [Change("write", API_SERVER), Change("restart", KUBELET_UNIT)]
    for name, world in site.worlds.items():
        assert [change for change in world.host.changes if change in expected] == expected, name
