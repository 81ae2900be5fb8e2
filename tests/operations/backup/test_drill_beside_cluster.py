"""A drill beside its running cluster, through the command line, for each kind of cluster."""

from __future__ import annotations

import pytest

from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre, Result
from tests.fakes.datacentre.clusters import DEDICATED, SINGLE, SMALL, created
from tests.fakes.datacentre.copies import built_once
from tests.fleet.operations import ADOPT, after

pytestmark = [pytest.mark.sim, pytest.mark.slow]

SPARE = "spare-cp-1"
DRILL = f"restore shop.backup --drill {PASSPHRASE}"
CLUSTERS = {"stacked": SMALL, "dedicated": DEDICATED, "adopted": SMALL, "offline-key": SINGLE}


@built_once
def backed_up(kind: str) -> DataCentre:
    machines = CLUSTERS[kind]
    centre = (after(machines, ADOPT).cluster if kind == "adopted" else created(machines)).centre
    if kind == "offline-key":
        centre["cp-1"].remove("/etc/kubernetes/pki/ca.key")
    centre.run(f"backup create shop.backup {PASSPHRASE} --config {centre.config(machines)}").require_success()
    return centre


@built_once
def drilled() -> DataCentre:
    centre = backed_up("stacked")
    on_spare(centre, DRILL).require_success()
    return centre


def on_spare(centre: DataCentre, command: str) -> Result:
    """Run a command on the spare machine or for its INVENTORY, and assert that it contacts no other."""
    line = command.replace("INVENTORY", f"--config {centre.config(SPARE)}")
    result = centre.run(line, on=SPARE) if line == command else centre.run(line)
    assert set(result.contacted) <= {SPARE}, result.text
    return result


@pytest.mark.parametrize("kind", CLUSTERS)
@pytest.mark.parametrize(("where", "removal"), [("", "reset"), ("INVENTORY", "down")])
def test_a_drill_passes_and_is_removed(kind: str, where: str, removal: str) -> None:
    centre = backed_up(kind)
    assert on_spare(centre, f"{DRILL} --dry-run {where}").require_success().changes == []
    assert "the drill passed" in on_spare(centre, f"{DRILL} {where}").require_success().text
    on_spare(centre, f"{removal} --yes {where}").require_success()
    assert [
        path for path in centre[SPARE].files if path.startswith(("/etc/kubernetes", "/var/lib/etcd"))
    ] == []


@pytest.mark.parametrize(
    "command",
    ["init", "etcd init", "etcd recover --yes", "status", "doctor", "node remove w-1 --yes",
     "certs renew", f"backup create other {PASSPHRASE}", f"restore shop.backup {PASSPHRASE}",
     "up --yes INVENTORY", "adopt --yes INVENTORY", "os reboot --yes INVENTORY",
     f"backup create other {PASSPHRASE} INVENTORY"],
)  # fmt: skip
def test_commands_for_clusters_refuse_a_drill(command: str) -> None:
    result = on_spare(drilled(), command)
    assert result.code and "runs a restore drill" in result.text and result.changes == [], result.text


@pytest.mark.parametrize("role", ["worker", "control-plane"])
def test_a_drill_does_not_join_the_original(role: str) -> None:
    centre = drilled()
    before = dict(centre[SPARE].files)
    result = centre.run(
        f"up --config {centre.config({'cp-1': 'control-plane', 'w-1': 'worker', SPARE: role})}"
    )
    assert result.code and "runs a restore drill" in result.text and centre[SPARE].files == before, (
        result.text
    )
