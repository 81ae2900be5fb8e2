"""An upgrade deletes only the snapshots of earlier upgrades, and its plan names them."""

from __future__ import annotations

import pytest

from tests.fakes.datacentre.centre import DataCentre

pytestmark = [pytest.mark.sim, pytest.mark.slow]

DIRECTORY = "/var/lib/etcd-snapshots"
FOREIGN = {"before-upgrade.backup", "before-migration.sql", "before-v1.37.3.db"}


@pytest.mark.parametrize(("targets", "kept"), [(("1.37.3",), 2), (("1.34", "1.37.3"), 1)])
def test_foreign_files_and_all_snapshots_of_the_last_upgrade_remain(
    targets: tuple[str, ...], kept: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """etcd changes twice on the way from 1.33, a version that only existing clusters may have."""
    monkeypatch.setattr("kubeboot.config.new_cluster.require_version", lambda *_, **__: None)
    centre = DataCentre()
    centre.run(f"up --config {centre.config('cp-1', kubernetesVersion='1.33')}").require_success()
    host, config = centre["cp-1"], centre.config("cp-1")
    for name in FOREIGN:
        host.write(f"{DIRECTORY}/{name}", b"foreign")
    for target in targets:
        before, plan = (
            set(host.listdir(DIRECTORY)),
            centre.run(f"upgrade plan {target} --config {config}").text,
        )
        centre.run(f"upgrade apply {target} --config {config} --yes").require_success()
        assert all(name in plan for name in before ^ set(host.listdir(DIRECTORY))), plan
    assert {host.read(f"{DIRECTORY}/{name}") for name in FOREIGN} == {b"foreign"}
    assert len(host.listdir(DIRECTORY)) == len(FOREIGN) + kept
