"""An upgrade deletes only the snapshots of earlier upgrades, and its plan names them."""

from __future__ import annotations

import pytest

from kubeboot.components.etcd import own_snapshots
from tests.operations.upgrade.oldest import OLDEST, with_etcd_3_5
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

DIRECTORY = "/var/lib/etcd-snapshots"
FOREIGN = {"before-upgrade.backup", "before-migration.sql", "before-v1.37.3.db"}


@pytest.mark.parametrize(("targets", "kept"), [(("1.37.3",), 2), long(("1.34", "1.37.3"), 1)])
def test_foreign_files_and_all_snapshots_of_the_last_upgrade_remain(
    targets: tuple[str, ...], kept: int
) -> None:
    centre = with_etcd_3_5("cp-1").centre
    host, config = centre["cp-1"], centre.config("cp-1")
    for name in FOREIGN:
        host.write(f"{DIRECTORY}/{name}", b"foreign")
    host.write(f"{DIRECTORY}/saved", b"the snapshot of an earlier upgrade")
    own_snapshots.keep(host, f"{DIRECTORY}/saved", DIRECTORY, OLDEST, OLDEST)
    for target in targets:
        before, plan = (
            set(host.listdir(DIRECTORY)),
            centre.run(f"upgrade plan {target} --config {config}").text,
        )
        centre.run(f"upgrade apply {target} --config {config} --yes").require_success()
        assert all(name in plan for name in before ^ set(host.listdir(DIRECTORY))), plan
    assert {host.read(f"{DIRECTORY}/{name}") for name in FOREIGN} == {b"foreign"}
    assert f"before-{OLDEST}.db" not in host.listdir(DIRECTORY)
    assert len(host.listdir(DIRECTORY)) == len(FOREIGN) + kept
