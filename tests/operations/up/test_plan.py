"""`plan` lists each of the cluster's own steps once, and does not count the cluster as a machine."""

from __future__ import annotations

import pytest

from kubeboot.components.network.coredns import SpreadDns
from kubeboot.engine.step import CLUSTER, Drift
from tests.fakes.datacentre.clusters import created

pytestmark = [pytest.mark.sim, pytest.mark.slow]


@pytest.mark.parametrize(("machines", "total"), [("cp-1 w-1 w-2", 3), ("cp-1", 2)])
def test_the_stored_inventory_is_not_counted_as_a_machine(machines: str, total: int) -> None:
    centre = created("cp-1 w-1").centre
    command = f"plan --config {centre.config(machines)}"
    assert f"dry run: cluster objects and 1 of {total} machines would change" in centre.run(command).text
    *_, finished, result = centre.run(f"{command} -o json").events
    assert (finished["ok"], finished["changed"], finished["cluster"]) == (total - 1, 2, True)
    assert (result["hosts"][-1]["host"], result["hosts"][-1]["state"]) == (CLUSTER, "drift")


@pytest.mark.parametrize(
    ("machines", "flags"), [("cp-1 w-1", ""), ("cp-1 cp-2 cp-3", ""), ("cp-1 cp-2 cp-3", "--limit cp-2,cp-3")]
)
def test_a_cluster_step_is_listed_once(machines: str, flags: str, monkeypatch: pytest.MonkeyPatch) -> None:
    centre = created(machines).centre
    monkeypatch.setattr(SpreadDns, "check", lambda *_: Drift("move a pod", "change"))
    planned = centre.run(f"plan -o json {flags} --config {centre.config(machines)}")
    steps = [event["step"] for event in planned.events if event.get("host") == CLUSTER]
    assert planned.code == 10 and "dns/spread" in steps
    assert len(steps) == len(set(steps))
