"""A new machine opens its pod network early where that is right, and interruptions leave nothing behind."""

from __future__ import annotations

import dataclasses
import json
from typing import Any

import pytest

from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import plan as engine_plan
from kubeboot.engine.plan import Plan
from kubeboot.host.api import CommandFailed
from kubeboot.plans import early_network, first_start, init, node_settings
from tests.fakes import commands
from tests.fakes.commands import INIT, JOIN, SOURCE, SPEC, Command, go
from tests.fakes.pictures import bare, differing, essence
from tests.fakes.world import World

FIRST = node_settings.derive(SPEC, commands.a_machine().host.facts(), "control_plane")
WORKER = node_settings.derive(SPEC, commands.a_worker().host.facts(), "worker")
OPEN, ADD, REMOVE = "network/first-pods", "packet-rules/api-shortcut", "packet-rules/api-shortcut-removed"


def early_init(world: World) -> Plan:
    return first_start.reorder(early_network.for_first_machine(INIT.steps, SPEC, FIRST))


EARLY_INIT = Command("init", commands.a_machine, early_init)


def earlier(plan: Plan, step: str) -> set[str]:
    order = engine_plan.predecessors(plan)
    found = {key for key in order if key[1] == step}
    while more := {before for key in found for before in order[key]} - found:
        found |= more
    return {name for _, name in found}


def spec_with(settings: dict[str, Any]) -> ClusterSpec:
    networking = {"restrictPorts": True, **settings.get("networking", {})}
    return ClusterSpec.model_validate_json(json.dumps({**settings, "networking": networking}))


def flag(name: str, value: str) -> dict[str, Any]:
    return {"controllerManager": {"extraArgs": [{"name": name, "value": value}]}}


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, "10.244.0.0/24"),
        ({"networking": {"podSubnet": "172.20.128.0/17"}}, "172.20.128.0/24"),
        (flag("node-cidr-mask-size", "22"), "10.244.0.0/22"),
        (flag("node-cidr-mask-size-ipv4", "26"), "10.244.0.0/26"),
        (flag("cluster-cidr", "10.244.128.0/17"), None),
        (flag("allocate-node-cidrs", "false"), None),
        ({"patches": {"inline": [{"target": "kube-controller-manager", "patch": "{}"}]}}, None),
    ],
)
def test_the_first_range_follows_the_settings(settings: dict[str, Any], expected: str | None) -> None:
    assert early_network.first_range(spec_with(settings)) == expected


@pytest.mark.parametrize(
    "settings",
    [
        {"networking": {"podSubnet": "10.244.0.0/16,fd00:244::/56"}},
        {"networking": {"podSubnet": "fd00:244::/56"}},
        {"networking": {"podNetwork": "none"}},
        {"networking": {"kubeProxy": False}},
        {"networking": {"flannelMode": "iptables"}},
        {"kubeProxy": {"mode": "iptables"}},
    ],
    ids=str,
)
def test_other_networks_keep_the_usual_order(settings: dict[str, Any]) -> None:
    spec = spec_with(settings)
    assert early_network.for_first_machine(INIT.steps, spec, FIRST) is INIT.steps
    assert early_network.for_new_worker(JOIN.steps, spec, WORKER) is JOIN.steps


def test_skipped_phases_and_other_runtimes_keep_the_usual_order() -> None:
    part = INIT.steps.without(["proxy"])
    assert early_network.for_first_machine(part, SPEC, FIRST) is part
    node = dataclasses.replace(WORKER, cri_socket="unix:///run/crio/crio.sock")
    assert early_network.for_new_worker(JOIN.steps, SPEC, node) is JOIN.steps


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"networking": {"encryption": "wireguard"}},
        {"loadBalancer": {"virtualIP": {"address": "192.0.2.200"}}},
        {"loadBalancer": {"mode": "machines"}, "controlPlaneEndpoint": "192.0.2.200:8443"},
        {"profile": "hardened"},
    ],
    ids=str,
)
def test_the_files_precede_the_kubelet_and_the_table_outlasts_the_dns_wait(settings: dict[str, Any]) -> None:
    spec = spec_with(settings)
    usual = init.plan(spec, FIRST, SOURCE, ())
    plan = first_start.reorder(early_network.for_first_machine(usual, spec, FIRST))
    assert engine_plan.remaining_seconds(plan)
    assert OPEN in earlier(plan, "kubelet/service")
    assert {ADD, "ports/service", "packet-rules/service"} <= earlier(plan, "control-plane/kube-scheduler")
    assert "dns/answers" in earlier(plan, REMOVE)
    assert (FIRST.name, "dns/answers") not in engine_plan.required_steps(plan)[FIRST.name, REMOVE]


def test_a_worker_is_protected_before_it_opens_its_network() -> None:
    plan = early_network.for_new_worker(JOIN.steps, SPEC, WORKER)
    assert {"packet-rules/service", "node/cni-enabled"} <= earlier(plan, OPEN)
    gate: Any = next(step for step in plan.steps if step.id == OPEN)
    assert set(gate.tables) == {"flannel-ipv4", "kube-network-policies"}


@pytest.mark.slow
def test_init_succeeds_if_the_machine_rejects_the_table(monkeypatch: pytest.MonkeyPatch) -> None:
    def reject(*_: object) -> None:
        raise CommandFailed("Operation not supported")

    world = commands.a_machine()
    monkeypatch.setattr(world.host, "replace_nft_table", reject)
    assert go(EARLY_INIT.steps, world).failures == ()


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("step", [OPEN, ADD, REMOVE])
def test_init_killed_at_each_failpoint_can_be_reset_or_finished_in_the_usual_order(step: str) -> None:
    places = [place for place in EARLY_INIT.clean[1] if place[0] == step]
    assert places
    for place in places:
        world = EARLY_INIT.killed(place)
        left = world.save()
        assert go(commands.reset_plan(world), world).failures == (), place
        assert differing(INIT.before, bare(world)) == {}, place
        world.restore(left)
        assert go(INIT.steps, world).failures == (), place
        assert differing(INIT.made, essence(world)) == {}, place
