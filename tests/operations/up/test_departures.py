"""`up` finishes a removal in one run, without a timer, and leaves no machine without a server."""

from __future__ import annotations

import functools
import random
from typing import Any
from unittest import mock

import pytest

from kubeboot.components.load_balancer import haproxy
from tests.fakes.datacentre import clusters
from tests.fakes.datacentre.centre import KILLED, DataCentre, Result
from tests.fakes.datacentre.copies import built_once
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

DEMOTED = {"cp-1": "worker", "cp-2": "control-plane", "w-1": "worker"}


def up(centre: DataCentre, machines: Any, flags: str = "", **settings: object) -> Result:
    return centre.run(f"up --yes {flags} --config {centre.config(machines, **settings)}")


def created(machines: str) -> DataCentre:
    return clusters.created(machines).centre


def finish(centre: DataCentre, machines: Any, flags: str = "", **settings: Any) -> Result:
    """Run `up`, and check that nothing is left for a timer or a second run."""
    result = up(centre, machines, flags, **settings).require_success()
    names = machines.split() if isinstance(machines, str) else machines
    planes = {centre[name].address for name in names if "kube-apiserver" in centre[name].programs}
    for name in names:
        assert {address for address, _ in haproxy.read_api_servers(centre[name])} in (planes, set()), name
        assert name.startswith(("e-", "lb-")) or centre.cluster_of(name), name
    centre.run(f"plan --config {centre.config(machines, **settings)}").require_success()
    return result


@built_once
def with_uninformed_worker() -> DataCentre:
    centre = created("cp-1 w-1")
    up(centre, "cp-1 cp-2 w-1", "--limit cp-2").require_success()
    assert len(haproxy.read_api_servers(centre["w-1"])) == 1
    return centre


@pytest.mark.parametrize(
    "machines",
    [
        "cp-1 cp-2 w-1",
        *map(long, ("cp-1 w-1", "cp-1 w-1 w-2", "cp-1 cp-2", "cp-1 cp-2 cp-3 w-1")),
        *map(long, ("cp-1 lb-1 w-1", "cp-1 lb-1 lb-2", "cp-1 e-1", "cp-1 e-1 w-1", "cp-1 e-1 e-2")),
    ],
)
def test_one_run_creates_a_cluster(machines: str) -> None:
    finish(DataCentre(), machines)


@pytest.mark.long
@pytest.mark.parametrize("others", ["w-1", "lb-1 w-1", "e-1 w-1"])
def test_two_runs_replace_the_only_control_plane(others: str) -> None:
    centre = created(f"cp-1 {others}")
    finish(centre, f"cp-1 cp-2 {others}")
    lines = finish(centre, f"cp-2 {others}").text.splitlines()
    assert [line.split()[0] for line in lines if "leaving the cluster" in line] == ["cp-1"]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        long("cp-1 cp-2 cp-3 w-1", "cp-3 cp-4 w-1 w-2"),
        ("cp-1 lb-1 w-1", "cp-1 lb-2 w-1"),
        long("cp-1 e-1 e-2", "cp-1 cp-2 e-2 e-3"),
        long("cp-1 cp-2 w-1", DEMOTED),
    ],
)
def test_one_run_replaces_the_endpoint(before: str, after: Any) -> None:
    centre = created(before)
    planned = centre.run(f"plan --config {centre.config(after)}")
    assert planned.code == 10 and "would refuse" not in planned.text
    leaving = ",".join(name for name in before.split() if name not in after)
    finish(centre, after, f"--remove {leaving}" if "," in leaving else "")


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_random_replacements_are_complete(seed: int) -> None:
    chance = random.Random(seed)  # noqa: S311 - test data
    kinds = ("cp", "w", *((), ("lb",), ("e",))[seed % 3])
    settings = {"loadBalancer": {"virtualIP": {"address": "192.0.2.200"}}} if seed > 3 else {}
    centre, numbers = DataCentre(), {kind: [1] for kind in kinds}
    for _ in range(4):
        before = {f"{kind}-{n}" for kind in kinds for n in numbers[kind]}
        numbers = {k: sorted({chance.choice(old), chance.randint(1, 4)}) for k, old in numbers.items()}
        after = [f"{kind}-{n}" for kind in kinds for n in numbers[kind]]
        leaving = ",".join(sorted(before - {*after}))
        finish(centre, " ".join(after), leaving and f"--remove {leaving}", **settings)


@pytest.mark.parametrize("after", ["cp-2 w-1", long("cp-1 cp-2 w-1"), long(DEMOTED)])
def test_a_worker_that_an_earlier_run_left_out_is_updated(after: Any) -> None:
    finish(with_uninformed_worker(), after)


@pytest.mark.parametrize(("before", "after"), [(None, DEMOTED), long("cp-1 w-1", "cp-1 cp-2 w-1")])
def test_the_next_run_makes_up_for_a_missed_reload(before: str | None, after: Any) -> None:
    centre = created(before) if before else with_uninformed_worker()
    write = centre["w-1"].write

    def write_and_kill(path: str, *more: Any, **options: Any) -> None:
        write(path, *more, **options)
        if path == haproxy.CONFIG:
            clusters.kill()

    with mock.patch.object(centre["w-1"], "write", write_and_kill):
        assert up(centre, after).code == KILLED
    assert centre["w-1"].stat(haproxy.RELOAD_PENDING)

    def check_worker() -> None:
        assert centre.cluster_of("w-1")

    centre.watch = check_worker
    finish(centre, after)
    assert not centre["w-1"].stat(haproxy.RELOAD_PENDING)


def test_a_worker_outside_of_the_limit_keeps_its_only_server() -> None:
    centre = with_uninformed_worker()
    assert "would refuse" in centre.run(f"plan --limit cp-1 --config {centre.config(DEMOTED)}").text
    result = up(centre, DEMOTED, "--limit cp-1")
    assert result.code == 1 and "w-1 would have no server" in result.text and "without --limit" in result.text
    assert result.disruptions == [] and centre.cluster_of("w-1")


def test_an_unreachable_worker_keeps_its_server() -> None:
    centre = with_uninformed_worker()
    centre["w-1"].power_off()
    centre.wait()
    result = up(centre, "cp-2 w-1")
    assert result.code == 1 and "could not check whether w-1 can do without cp-1" in result.text
    assert centre["cp-1"].is_active("kubelet.service")


@pytest.mark.parametrize("is_reachable", [False, long(True)])
def test_a_broken_endpoint_leaves_before_the_rollout(is_reachable: bool) -> None:
    centre = created("cp-1 cp-2 cp-3 w-1")
    if is_reachable:
        centre["cp-1"].remove("/etc/kubernetes/manifests/etcd.yaml")
    else:
        centre["cp-1"].power_off()
    centre.wait()
    finish(centre, "cp-2 cp-3 cp-4 w-1")


@pytest.mark.parametrize(
    ("before", "after"),
    [("cp-1 lb-1 w-1", "cp-1 w-1 lb-2"), ("cp-1 cp-2", "cp-1 cp-3"), ("cp-1 e-1 e-2", "cp-1 e-1 e-3")],
)
def test_a_server_stays_if_its_replacement_is_unreachable(before: str, after: str) -> None:
    centre, (old,) = created(before), {*before.split()} - {*after.split()}
    centre[after.rsplit(maxsplit=1)[-1]].power_off()
    result = up(centre, after)
    assert result.code == 1 and old not in {each.machine for each in result.disruptions}


def test_an_etcd_machine_stays_while_an_api_server_lists_no_other() -> None:
    centre = created("cp-1 e-1")
    up(centre, "cp-1 e-1 e-2", "--limit e-2").require_success()
    for line, on in (("etcd remove e-1", "e-2"), ("reset --yes", "e-1")):
        result = centre.run(line, on=on)
        assert "KB_ENDPOINT_IN_USE" in result.text and result.disruptions == []
    finish(centre, "cp-1 e-2")


def test_neither_a_configured_endpoint_nor_the_last_load_balancer_is_removed() -> None:
    centre = created("cp-1 lb-1 lb-2")
    for result in (up(centre, "cp-1"), up(centre, "cp-1 lb-2", controlPlaneEndpoint=centre["lb-1"].address)):
        assert "KB_FLEET_ROLE" in result.text and result.changes == []


def test_the_plan_shows_the_operations_of_a_removal() -> None:
    centre = created("cp-1 cp-2 w-1")
    centre["w-1"].power_off()
    centre.wait()
    result = centre.run(f"plan --config {centre.config('cp-2')}")
    assert result.changes == [] and "reset w-1" not in result.text
    for text in ("remove/drain", "etcd member cp-1", "8443 stop working", "reset cp-1", "but not reset"):
        assert text in result.text


@functools.cache
def count_changes(before: str, after: str) -> int:
    return len(up(created(before), after).changes)


@pytest.mark.parametrize("percent", [8, 97, *map(long, (3, 12, 16, 50))])
def test_an_interrupted_replacement_is_finished_by_the_next_run(percent: int) -> None:
    centre, changes = created("cp-1 cp-2 w-1"), count_changes("cp-1 cp-2 w-1", "cp-2 w-1")
    line = f"up --yes --config {centre.config('cp-2 w-1')}"
    assert centre.run(line, kill_after=changes * percent // 100).code == KILLED
    finish(centre, "cp-2 w-1")


def test_a_machine_that_now_serves_another_cluster_is_removed_but_not_reset() -> None:
    centre = created("cp-1 w-1")
    centre.run("reset --yes", on="w-1").require_success()
    up(centre, "b-cp-1 w-1").require_success()
    planned, result = centre.run(f"plan --config {centre.config('cp-1')}"), finish(centre, "cp-1")
    assert all("belongs to another cluster" in each.text for each in (planned, result))
    assert result.disruptions == [] and centre.cluster_of("cp-1").get("nodes", "w-1") is None


def test_the_plan_expects_no_pod_to_move_to_a_node_that_leaves_too() -> None:
    centre = created("cp-1 w-1 w-2")
    spec = {"nodeName": "w-1", "containers": [{"name": "web", "image": "web"}]}
    centre.cluster_of("cp-1").ensure("v1", "Pod", {"name": "web", "namespace": "default"}, spec=spec)
    for machines, is_down in (("cp-1 w-2", False), ("cp-1", True)):
        assert ("no other Node" in centre.run(f"plan --config {centre.config(machines)}").text) == is_down


@pytest.mark.parametrize("line", ["up --limit cp-1", long("upgrade apply 1.37")])
def test_another_run_does_not_forget_a_machine_whose_reset_was_interrupted(line: str) -> None:
    centre = created("cp-1 w-1")
    options = f"--yes --config {centre.config('cp-1')}"
    assert centre.run(f"up {options}", kill_after=40).code == KILLED
    assert not centre.cluster_of("cp-1").get("nodes", "w-1")
    centre.run(f"{line} {options}").require_success()
    finish(centre, "cp-1")
    assert "/var/lib/kubeboot" not in centre["w-1"].dirs
