"""Clusters with etcd 3.5, from which etcd changes twice on the way to Kubernetes 1.37."""

from __future__ import annotations

from unittest import mock

from tests.fakes.datacentre.clusters import Cluster, created

OLDEST = "v1.33.13"


def with_etcd_3_5(machines: str) -> Cluster:
    """Return a cluster of a version that only existing clusters may have."""
    with mock.patch("kubeboot.config.new_cluster.require_version", return_value=None):
        return created(machines, OLDEST)
