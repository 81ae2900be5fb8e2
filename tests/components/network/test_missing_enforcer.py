"""A cluster that must enforce NetworkPolicies fails last while the enforcer's image is missing."""

from __future__ import annotations

from unittest import mock

import pytest

from kubeboot.artifacts.api import Catalog
from tests.fakes.datacentre import clusters

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def test_up_fails_last_until_the_image_is_there_or_policies_are_turned_off() -> None:
    cluster = clusters.created("cp-1", networkPolicies={"enforced": False})
    original, on = Catalog.has_image, {"networkPolicies": {"enforced": True}}

    def has_image(catalog: Catalog, name: str) -> bool:
        return name != "kube-network-policies" and original(catalog, name)

    with mock.patch.object(Catalog, "has_image", has_image):
        result = cluster.run("up", on)
        assert (result.code, result.last["reason"]) == (1, "KB_DECISION"), result.text
        assert "no NetworkPolicy is enforced" in result.text
        cluster.fork().run("up", {"networkPolicies": {"enforced": False}}).require_success()
    cluster.run("up", on).require_success()
    assert cluster.store.get("daemonsets", "kube-system/kube-network-policies")
