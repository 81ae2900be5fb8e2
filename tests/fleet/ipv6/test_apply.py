"""The order in which a running IPv4 cluster gets IPv6, and what is refused before anything changes."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from kubeboot import errors
from kubeboot.config import existing_cluster
from kubeboot.config.spec import ClusterSpec, Networking
from kubeboot.engine.events import Notice
from kubeboot.engine.plan import Plan
from kubeboot.fleet.ipv6 import checks, stages
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.up import apply as up_apply
from kubeboot.kube.records.ipv6_record import Ipv6Addition
from tests.fakes.fleet import PLANES, World

pytestmark = pytest.mark.sim

NAMES = (*PLANES, "w-1", "w-2", "w-3")
BOTH = Networking(pod_subnet="10.244.0.0/16,fd00:244::/56", service_subnet="10.96.0.0/12,fd00:96::/112")
BEGUN = Ipv6Addition(BOTH.pod_subnet, BOTH.service_subnet, "alice@ws1", "2026-12-22T00:00:00+00:00")
STAGES = [
    "recording", "adding IPv6", "adding ranges", "updating the cluster's objects", "learning ranges"
]  # fmt: skip


class _Plans:
    """Returns an empty plan for every part, so only the stage name shows which part runs."""

    def __getattr__(self, name: str) -> Any:
        return lambda *_, **__: Plan("up", name, ())


@pytest.fixture
def fleet(world: World, monkeypatch: pytest.MonkeyPatch) -> World:
    """Return an IPv4 cluster."""
    world.members |= {*NAMES}
    monkeypatch.setattr(stages, "plans", _Plans())
    monkeypatch.setattr(checks, "require_ready", lambda *_: None)
    monkeypatch.setattr(checks, "find_unreachable", lambda *_: {})
    return world


def be(monkeypatch: pytest.MonkeyPatch, world: World, record: Ipv6Addition | None) -> None:
    """Make the cluster report this record until the run writes the record a second time."""
    seen = world.answering

    def answering(states: Any, *_: object) -> Any:
        cluster = seen(states)
        ended = ("cp-1", "recording") in world.worked[1:]
        spec = cluster.facts.spec.model_copy(update={"networking": BOTH}) if ended else cluster.facts.spec
        facts = dataclasses.replace(
            cluster.facts, changes=(record,) if record and not ended else (), spec=spec
        )
        return dataclasses.replace(cluster, facts=facts)

    monkeypatch.setattr("kubeboot.fleet.discovery.discover.first_ready_api", answering)


def run(world: World, *, agrees: bool = True, **fields: Any) -> FleetResult:
    asked: FleetOptions = world.options(NAMES, ())
    spec = existing_cluster.merge(asked.spec, ClusterSpec(**fields))
    asked = dataclasses.replace(asked, spec=spec, confirm_ipv6=lambda cluster: agrees)
    return up_apply.up(asked, world.told.append, world._open)


def test_nodes_get_their_pod_cidrs_after_every_machine_has_ipv6(
    fleet: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    be(monkeypatch, fleet, None)
    result = run(fleet, networking=BOTH)
    assert list(dict.fromkeys(stage for _, stage in fleet.worked)) == STAGES
    changed = [name for name, stage in fleet.worked if stage == "adding IPv6"]
    assert changed[:4] == [*PLANES, "w-1"] and set(changed[4:]) == {"w-2", "w-3"}
    assert set(fleet.states(result).values()) == {"changed"}
    told = [event.message for event in fleet.told if isinstance(event, Notice)]
    assert told[0].startswith("adding IPv6 is permanent:") and "fd00:244::/56" in told[0]


def test_the_next_run_resumes_without_a_prompt(fleet: World, monkeypatch: pytest.MonkeyPatch) -> None:
    be(monkeypatch, fleet, BEGUN)
    assert set(fleet.states(run(fleet, agrees=False)).values()) == {"changed"}
    assert list(dict.fromkeys(stage for _, stage in fleet.worked)) == STAGES


def test_nothing_changes_unless_the_user_agrees(fleet: World, monkeypatch: pytest.MonkeyPatch) -> None:
    be(monkeypatch, fleet, None)
    with pytest.raises(errors.UsageProblem, match="adding IPv6 cannot be undone"):
        run(fleet, agrees=False, networking=BOTH)
    assert fleet.worked == []


def test_a_failure_stops_the_run_before_the_next_machine(
    fleet: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    be(monkeypatch, fleet, None)
    fleet.failing = {"cp-2"}
    states = fleet.states(run(fleet, networking=BOTH))
    assert states.pop("cp-2") == "failed" and set(states.values()) == {"skipped"}
    assert [name for name, stage in fleet.worked if stage == "adding IPv6"] == ["cp-1", "cp-2"]


def test_no_pod_cidr_is_assigned_while_a_machine_lacks_ipv6_connectivity(
    fleet: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    be(monkeypatch, fleet, None)
    monkeypatch.setattr(checks, "find_unreachable", lambda *_: {"w-2": "w-2 does not reach cp-1"})
    states = fleet.states(run(fleet, networking=BOTH))
    assert set(states.values()) == {"skipped"}
    assert "adding ranges" not in {stage for _, stage in fleet.worked}


@pytest.mark.parametrize("pods", ["10.244.0.0/16,fd00:245::/56", "10.244.0.0/16"])
def test_the_subnets_of_an_unfinished_run_cannot_be_changed(
    fleet: World, monkeypatch: pytest.MonkeyPatch, pods: str
) -> None:
    be(monkeypatch, fleet, BEGUN)
    with pytest.raises(errors.ConfigInvalid, match="podSubnet of an existing cluster cannot be changed"):
        run(fleet, networking=Networking(pod_subnet=pods))
