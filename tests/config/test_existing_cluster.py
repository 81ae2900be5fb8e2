"""The changes to pod and service subnets that an existing cluster allows."""

from __future__ import annotations

import pytest

from kubeboot.base import errors
from kubeboot.config import existing_cluster
from kubeboot.config.spec import ClusterSpec, Networking

PODS, SERVICES = "10.244.0.0/16", "10.96.0.0/12"


def spec(pods: str, services: str) -> ClusterSpec:
    return ClusterSpec(networking=Networking(pod_subnet=pods, service_subnet=services))


def test_ipv6_can_be_added_to_an_ipv4_cluster() -> None:
    existing, wanted = spec(PODS, SERVICES), spec(f"{PODS},fd00:244::/56", f"{SERVICES},fd00:96::/112")
    found = existing_cluster.with_added_ipv6(existing, wanted)
    assert found.networking == wanted.networking
    assert existing_cluster.apply_changes(found, wanted).networking == wanted.networking
    with pytest.raises(errors.ConfigInvalid, match="add an IPv6 range to an IPv4 range, with `kubeboot up`"):
        existing_cluster.apply_changes(existing, wanted)


@pytest.mark.parametrize(
    ("pods", "services"),
    [
        ("10.245.0.0/16,fd00:244::/56", f"{SERVICES},fd00:96::/112"),
        (f"{PODS},fd00:244::/56", "10.97.0.0/16,fd00:96::/112"),
        (f"{PODS},fd00:244::/56", SERVICES),
        (PODS, SERVICES),
    ],
)
def test_any_other_change_keeps_the_existing_subnets(pods: str, services: str) -> None:
    existing = spec(PODS, SERVICES)
    assert existing_cluster.with_added_ipv6(existing, spec(pods, services)) is existing
