"""In any state of a machine, a second command changes either only the settings given to it, or nothing.

After a change, the machine is the same as if all settings had been given to the first command.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st

from kubeboot.base import errors
from tests.fakes.commands import a_worker
from tests.fakes.deaths import Place
from tests.fakes.pictures import differing, essence
from tests.fakes.typed import type_etcd, type_init, type_join
from tests.fakes.typed_worlds import (
    Said,
    killed_at,
    made_with,
    places,
    renamed,
    silent,
    sound,
    stopped,
    text,
    together,
)
from tests.fakes.world import World
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

OWN: Said = {
    "clusterName": "prod",
    "kubernetesVersion": "v1.36.8",
    "networking": {"podSubnet": "10.50.0.0/16", "serviceSubnet": "10.97.0.0/16", "dnsDomain": "prod.example"},
    "etcd": {"dataDir": "/var/lib/etcd-ssd", "extraArgs": [{"name": "snapshot-count", "value": "5000"}]},
    "apiServer": {"encryptSecrets": True, "certSANs": ["k8s.example.org"]},
    "kubelet": {"maxPods": 60},
    "node": {"labels": {"disk": "ssd"}, "taints": [{"key": "a", "effect": "NoSchedule"}]},
}
FIRST: tuple[Said, ...] = ({}, OWN)
KEPT: tuple[Said, ...] = (
    {"clusterName": "other"},
    {"kubernetesVersion": "v1.36.3"},
    {"networking": {"podSubnet": "10.60.0.0/16"}},
    {"networking": {"serviceSubnet": "10.98.0.0/16"}},
    {"networking": {"dnsDomain": "other.example"}},
    {"etcd": {"dataDir": "/var/lib/other"}},
    {"apiServer": {"bindPort": 7443}},
    {"loadBalancer": {"port": 9443}},
)
"""Values of immutable settings that differ from those of every cluster in this module."""


def arguments(name: str, *values: str) -> st.SearchStrategy[list[dict[str, str]]]:
    return st.sampled_from([[], *([{"name": name, "value": value}] for value in values)])


CHANGES: dict[tuple[str, ...], st.SearchStrategy[Any]] = {
    ("apiServer", "certSANs"): st.sampled_from([[], ["a.example.org"], ["a.example.org", "192.0.2.99"]]),
    ("apiServer", "extraArgs"): arguments("v", "2", "4"),
    ("controllerManager", "extraArgs"): arguments("node-monitor-period", "4s"),
    ("scheduler", "extraArgs"): arguments("v", "3"),
    ("etcd", "extraArgs"): arguments("snapshot-count", "6000"),
    ("controlPlaneEndpoint",): st.sampled_from(["k8s.example.org:8443", "192.0.2.11:8443"]),
    ("kubelet", "maxPods"): st.sampled_from([50, 110]),
    ("kubelet", "imageGCHighThresholdPercent"): st.sampled_from([86, 90]),
    ("kubeProxy", "metricsBindAddress"): st.just("0.0.0.0:10249"),
    ("dns", "replicas"): st.sampled_from([1, 3]),
    ("node", "labels"): st.sampled_from([{}, {"rack": "a"}, {"disk": "hdd"}]),
    ("node", "taints"): st.sampled_from([[], [{"key": "b", "value": "x", "effect": "NoExecute"}]]),
    ("node", "kubeletExtraArgs"): arguments("v", "3"),
    ("single",): st.booleans(),
}
"""The settings that an existing cluster can change, by their path in the configuration."""


@st.composite
def said(draw: st.DrawFn, most: int = 4) -> Said:
    """Draw a configuration with some of the changeable settings."""
    fields = draw(st.lists(st.sampled_from(sorted(CHANGES)), max_size=most, unique=True))
    whole: Said = {}
    for path in fields:
        value = draw(CHANGES[path])
        for name in reversed(path):
            value = {name: value}
        whole = together(whole, value)
    return whole


COMMANDS = ("init", "etcd", "worker", "control_plane", "load_balancer")
HAPPENED: tuple[Callable[[World], None], ...] = (sound, silent, stopped, renamed)
SCALES = pytest.mark.parametrize(
    "scale", [1, pytest.param(30, marks=pytest.mark.chaos)], ids=["some", "many"]
)


def drawn(examples: int, scale: int) -> Callable[[Callable[..., None]], Callable[..., None]]:
    return settings(max_examples=examples * scale, phases=(Phase.explicit, Phase.generate))


def refused(world: World, type_it: Callable[[], object], *reasons: str) -> None:
    """Assert that the command is refused with one of these reasons and changes nothing."""
    before = essence(world)
    with pytest.raises(errors.KubebootError) as caught:
        type_it()
    assert caught.value.reason in reasons
    assert differing(before, essence(world)) == {}


@SCALES
def test_a_second_init_changes_only_the_given_settings(scale: int) -> None:
    @drawn(6, scale)
    @given(st.sampled_from(FIRST), st.sampled_from(HAPPENED), said())
    def check(first: Said, happened: Callable[[World], None], second: Said) -> None:
        world = made_with(first)
        happened(world)
        type_init(world, text(second))
        assert differing(essence(made_with(together(first, second))), essence(world)) == {}

    check()


@SCALES
def test_an_init_that_changes_an_immutable_setting_is_refused(scale: int) -> None:
    @drawn(16, scale)
    @given(st.sampled_from(FIRST), st.sampled_from(HAPPENED), said(), st.sampled_from(KEPT))
    def check(first: Said, happened: Callable[[World], None], second: Said, kept: Said) -> None:
        world = made_with(first)
        happened(world)
        refused(world, lambda: type_init(world, text(together(second, kept))), "KB_IMMUTABLE")

    check()


@pytest.mark.parametrize("examples", [1, long(3), pytest.param(90, marks=pytest.mark.chaos)])
def test_after_a_killed_init_its_settings_are_kept_or_none_of_them_was_used(examples: int) -> None:
    first = {name: value for name, value in OWN.items() if name != "node"}

    @drawn(examples, 1)
    @given(st.sampled_from(places(first)))
    @example(("etcd/data-dir", "after-1"))
    def check(place: Place) -> None:
        world = killed_at(first, place)
        type_init(world)
        now = essence(world)
        assert any(differing(essence(made_with(each)), now) == {} for each in (first, {})), place

    check()


@SCALES
def test_the_command_of_another_role_changes_nothing(scale: int) -> None:
    worker = a_worker()
    worker.api.objects |= made_with(OWN).api.objects
    type_join(worker)
    joined = worker.save()

    @drawn(16, scale)
    @given(st.booleans(), st.sampled_from(COMMANDS), said())
    def check(founder: bool, command: str, second: Said) -> None:
        world = made_with(OWN) if founder else worker
        if not founder:
            world.restore(joined)
        if command == "init" and not founder:
            refused(world, lambda: type_init(world, text(second)), "KB_MEMBER")
        elif command == "etcd":
            refused(world, lambda: type_etcd(world, text(second)), "KB_MEMBER")
        elif command == "load_balancer" or (founder and command != "init"):
            refused(world, lambda: type_join(world, text(second), command), "KB_MEMBER")  # type: ignore[arg-type]

    check()


@SCALES
def test_a_worker_that_joins_again_keeps_the_omitted_settings(scale: int) -> None:
    cluster, labels = made_with(OWN), {"disk": "ssd"}
    worker = a_worker()
    worker.api.objects |= cluster.api.objects
    before = worker.save()

    def joined(first: Said, *then: Said) -> Any:
        worker.restore(before)
        for each in (first, *then):
            type_join(worker, text(each))
        return essence(worker)

    @drawn(3, scale)
    @given(said())
    def check(second: Said) -> None:
        own = {"node": dict(second.get("node", {}))}
        first = {"node": {"labels": labels, "kubeletExtraArgs": [{"name": "v", "value": "4"}]}}
        assert differing(joined(together(first, own)), joined(first, own)) == {}

    check()
