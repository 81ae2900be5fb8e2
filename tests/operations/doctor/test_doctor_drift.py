"""`doctor` and `status` notice when anything from a plan is missing, and the printed fix restores it.

The cases are generated from the plans. Each round damages several things at once, to keep the test quick.
"""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import functools
import random
from collections.abc import Callable, Iterator
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.base.paths import ADMIN_CONF, PKI_DIR
from kubeboot.cluster.machine import cluster_access
from kubeboot.components.cluster import addons
from kubeboot.components.etcd.own_snapshots import SCHEDULED
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.edits import fingerprints
from kubeboot.kube.clients.api import describe_object
from kubeboot.operations.doctor import drift, examination
from kubeboot.operations.setup import joined_control_plane
from kubeboot.operations.status import status
from kubeboot.pki import sealed
from kubeboot.plans import node_settings
from kubeboot.preflight.model import Finding
from kubeboot.steps.objects import object_key
from tests.every import every
from tests.fakes import products, typed
from tests.fakes.commands import FURTHER, INIT, JOIN, SPEC, Command, after
from tests.fakes.world import World
from tests.variants import long

pytestmark = pytest.mark.sim

NOW = datetime.datetime(2026, 11, 20, tzinfo=datetime.UTC)
ROUNDS = 3
IRREPLACEABLE = {f"{PKI_DIR}/{name}" for name in sealed.shared_files(False)}
MARKERS = {"/var/lib/etcd/kubeboot-marker", "/var/lib/etcd/member/wal/kubeboot-marker"}
NOT_BY_INIT = {*IRREPLACEABLE, *MARKERS, "/etc/kubernetes/super-admin.conf", SCHEDULED}
"""Keys and etcd's data come from a backup, super-admin.conf is optional, and the timer keeps its record."""


@contextlib.contextmanager
def on(world: World) -> Iterator[None]:
    with (
        typed._here(world),
        mock.patch.object(examination, "_api", lambda *_: world.api),
        mock.patch.object(cluster_access, "connect_etcd", lambda *_: world.target(world.host.name).etcd),
    ):
        yield


def findings(world: World) -> list[Finding]:
    machine = examination._read_machine(ClusterSpec(), world.host, ADMIN_CONF)
    return list(examination._drift(machine, lambda _: pytest.fail("a check was postponed")))


def damages(command: Command, world: World, *, empties: bool) -> dict[tuple[str, ...], Callable[[], object]]:
    """Return the damaging actions, each keyed by strings of which a finding must contain one."""
    host, found = world.host, dict[tuple[str, ...], Callable[[], object]]()
    for path, step in products.files(command).items():
        if path not in NOT_BY_INIT:
            emptied = {path: dataclasses.replace(host.files[path], data=b"")}
            act = functools.partial(*((host.files.update, emptied) if empties else (host.files.pop, path)))
            found[path, f"Drift-{step} "] = act
    for unit in products.units(command):
        found[unit,] = functools.partial(host.systemd.enable, unit, enabled=False)
    for step, obj in products.objects(INIT).items():
        if obj["kind"] != "Namespace" or step.startswith("network/"):
            found[f"Drift-{step} ",] = functools.partial(world.api.delete, *object_key(obj))
    # one of the two copies of the configuration must survive
    copy = "Drift-cluster/kubeboot-config " if empties else "Drift-control-plane/description "
    return {words: damage for words, damage in found.items() if copy not in words}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "empties"),
    [(INIT, False), long(INIT, True), long(FURTHER, False), (FURTHER, True)],
    ids=["first-removed", "first-emptied", "joined-removed", "joined-emptied"],
)
@every("number", range(ROUNDS))
def test_doctor_names_each_damage_and_its_fix_repairs_it(
    command: Command, empties: bool, number: int
) -> None:
    world = after(command)()
    journal.Journal(world.host).begin("join")  # as `up` records its run
    cases = sorted(damages(command, world, empties=empties).items())
    random.Random(46 + empties).shuffle(cases)  # noqa: S311 - a seeded order
    for _, damage in cases[number::ROUNDS]:
        damage()
    with on(world):
        found = findings(world)
        text = "\n".join(f"{each.name} {each.message}" for each in found if each.level == "error")
        assert [words for words, _ in cases[number::ROUNDS] if not any(word in text for word in words)] == []
        assert {each.hint.partition(":")[0] for each in found} == {"sudo kubeboot init"}
        typed.type_init(world)
        assert findings(world) == []


@every("command", (INIT, JOIN), lambda command: command.name)
def test_without_an_api_the_journal_names_missing_files(command: Command) -> None:
    world = after(command)()
    assert list(drift.by_journal(world.host, "repeat")) == []
    paths = {path for path in products.files(command) if fingerprints.is_tracked(path)}
    paths -= NOT_BY_INIT - IRREPLACEABLE
    for path in paths:
        del world.host.files[path]
    found = drift.by_journal(world.host, "repeat")
    assert {each.message for each in found} == {f"{path} is missing" for path in paths}


def test_status_reports_each_missing_system_object() -> None:
    make = after(INIT)
    assert status.read_status(make().host, make().api, NOW).missing == ()
    objects = [obj for step, obj in products.objects(INIT).items() if step.startswith(addons.PHASES)]
    # A cluster of an earlier version is healthy without flannel's policy and the gate's role.
    objects = [obj for obj in objects if obj["metadata"]["name"] != "kubeboot:list-network-policies"]
    for obj in (each for each in objects if not each["kind"].startswith("ValidatingAdmissionPolicy")):
        world = make()
        world.api.delete(*object_key(obj))
        missing = status.read_status(world.host, world.api, NOW).missing
        assert f"{describe_object(obj)} does not exist" in [part.problem for part in missing]
        assert not status.Status(missing=missing).healthy
    assert len(objects) > 20


def test_status_reports_a_missing_static_pod_of_a_ready_control_plane() -> None:
    world = after(INIT)()
    node = dict(world.api.get("v1", "Node", "cp-1") or {})
    node["status"]["conditions"][0]["lastTransitionTime"] = NOW.isoformat()
    world.api.put(node)
    world.api.delete("v1", "Pod", "kube-scheduler-cp-1", "kube-system")
    assert [part.name for part in status.read_status(world.host, world.api, NOW).missing] == [
        "kube-scheduler-cp-1"
    ]


@every(
    ("damage", "reason"),
    (
        (lambda world: world.api.delete("v1", "Node", "cp-2"), "KB_MEMBER"),
        (lambda world: world.host.files.pop("/etc/kubernetes/pki/ca.crt"), "KB_NO_CERTIFICATES"),
    ),
)
def test_init_neither_joins_a_control_plane_nor_gives_it_a_new_ca(
    damage: Callable[[World], object], reason: str
) -> None:
    world = after(FURTHER)()
    damage(world)
    before = world.host.snapshot()
    with on(world), pytest.raises(errors.KubebootError) as raised:
        typed.type_init(world)
    assert raised.value.reason == reason and world.host.snapshot() == before


def test_a_dead_control_plane_is_marked_as_unavailable() -> None:
    world = after(FURTHER)()
    node = dict(world.api.get("v1", "Node", "cp-1") or {})
    node["status"]["addresses"] = [{"type": "InternalIP", "address": "192.0.2.11"}]
    world.api.put(node)
    own = node_settings.derive(SPEC, world.host.facts(), "control_plane")
    facts = joined_control_plane._cluster_facts(SPEC, own, b"", world.host, world.api)
    assert facts.unavailable == frozenset({"192.0.2.11"})
