"""A rollback reaches the dedicated machines that the upgrade's first run did not."""

from __future__ import annotations

import pytest

from kubeboot.operations.upgrade import old_catalogs
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.clusters import NEW, OLD, Cluster
from tests.fleet.test_members import join
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def set_up_by_init() -> Cluster:
    centre = DataCentre()
    balanced = f"--load-balancer machines --control-plane-endpoint {centre['lb-1'].address}"
    centre.run(f"init --kubernetes-version {OLD} {balanced}", on="cp-1").require_success()
    for name in ("lb-1", "w-1"):
        join(centre, name)
    return Cluster(centre, "cp-1 lb-1 w-1")


@pytest.mark.parametrize("by_earlier_version", [True, long(False)])
def test_a_load_balancer_is_rolled_back(by_earlier_version: bool) -> None:
    cluster = set_up_by_init()
    with pytest.MonkeyPatch.context() as patch:
        if by_earlier_version:
            patch.setattr(old_catalogs, "complete", lambda run, catalogs: dict(catalogs))
        cluster.run_on("cp-1", f"upgrade apply {NEW}").require_success()
        cluster.run(f"upgrade apply {NEW}").require_success()
    cluster.run("upgrade abort").require_success()
    assert cluster.versions() == {OLD}
    cluster.run("up").require_success()


@pytest.mark.long
def test_a_load_balancer_that_both_runs_omit_can_be_updated_afterwards() -> None:
    cluster = set_up_by_init()
    for line in (f"upgrade apply {NEW}", "upgrade abort"):
        cluster.only("cp-1 w-1").run(line).require_success()
    cluster.run("up").require_success()


@pytest.mark.long
def test_a_dedicated_etcd_returns_to_its_version_after_an_earlier_versions_upgrade() -> None:
    cluster = Cluster(DataCentre(), "cp-1 e-1")
    for machine, line in (
        ("e-1", f"etcd init --config {cluster.centre.config({}, kubernetesVersion=OLD)}"),
        ("e-1", "etcd export etcd.access"),
        ("cp-1", f"init --external-etcd etcd.access --kubernetes-version {OLD}"),
    ):
        cluster.centre.run(line, on=machine).require_success()
    before = cluster.versions("etcd")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(old_catalogs, "complete", lambda run, catalogs: dict(catalogs))
        cluster.run(f"upgrade apply {NEW}").require_success()
    assert cluster.versions("etcd") != before
    cluster.run("upgrade abort").require_success()
    assert cluster.versions("etcd") == before
