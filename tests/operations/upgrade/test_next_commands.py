"""Without an inventory, each step of an upgrade succeeds, and lists the commands that finish it."""

from __future__ import annotations

import re

import pytest

from kubeboot.config.versions import RELEASES
from kubeboot.operations.upgrade import stages
from tests.fakes.datacentre import clusters
from tests.fakes.datacentre.centre import DataCentre, Result
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

HA = "cp-1 cp-2 cp-3 w-1"
NODE = "sudo kubeboot upgrade node"


def created(machines: str, minor: str) -> DataCentre:
    return clusters.created(machines, RELEASES[int(minor.removeprefix("1."))].version).centre


def read_versions(centre: DataCentre) -> set[str]:
    store = centre.cluster_of("cp-1")
    kubelets = {node["status"]["nodeInfo"]["kubeletVersion"] for node in store.list("nodes")}
    return kubelets | {pod["spec"]["containers"][0]["image"] for pod in store.list("pods")}


def follow(centre: DataCentre, machines: str, line: str, on: str = "cp-1") -> Result:
    """Run a command, and then those that it lists. Return the last result."""
    last = centre.run(line, on=on).require_success()
    assert "fix what failed" not in last.text and "not finished" not in last.text
    for where, command in re.findall(r"(?m)^  on (.+): .*?kubeboot (.+)$", last.err):
        if where.startswith("a workstation"):
            last = centre.run(command.replace("cluster.yaml", centre.config(machines))).require_success()
        elif command.startswith("upgrade apply"):
            last = follow(centre, machines, command, where)
        else:
            for name in where.split(", "):
                last = centre.run(command, on=name).require_success()
    return last


@pytest.mark.parametrize(
    ("machines", "version", "first"),
    [
        (HA, "1.36", "cp-1"),
        long(HA, "1.36", "cp-3"),
        long("cp-1", "1.36", "cp-1"),
        long("cp-1 w-1 w-2", "1.35", "cp-1"),
        long("cp-1 cp-2 cp-3", "1.35", "cp-1"),
        long("e-1 cp-1 cp-2", "1.36", "cp-1"),
    ],
)
def test_the_listed_commands_finish_the_upgrade(machines: str, version: str, first: str) -> None:
    centre = created(machines, version)
    assert "next, run" not in follow(centre, machines, "upgrade apply 1.37", first).text
    new = created(re.sub(r" (cp|w)-[23]", "", machines), "1.37")  # One machine of each role has all versions.
    assert read_versions(centre) == read_versions(new)
    centre.run(f"upgrade plan 1.37 --config {centre.config(machines)}").require_success()


@pytest.mark.long
@pytest.mark.parametrize("machines", ["cp-1 w-1", HA])
@pytest.mark.parametrize("is_finished", [False, True])
def test_the_listed_commands_finish_a_rollback(machines: str, is_finished: bool) -> None:
    centre = created(machines, "1.36")
    if is_finished:
        follow(centre, machines, "upgrade apply 1.37")
    else:
        centre.run("upgrade apply 1.37", on="cp-1").require_success()
        if machines == HA:
            centre.run("upgrade node", on="cp-2").require_success()
    assert "next, run" not in follow(centre, machines, "upgrade abort").text
    assert read_versions(centre) == read_versions(created(machines, "1.36"))


@pytest.mark.long
def test_offline_workers_get_their_images_before_the_control_plane_continues(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    centre = created("cp-1 w-1", "1.36")
    # The simulated kubelets do not list their images in the Node's status.
    monkeypatch.setattr(stages, "_images", lambda node: set(centre[node["metadata"]["name"]].image_table))
    bundle = centre.write("site.bundle", "")
    result = centre.run(f"upgrade apply 1.37 --bundle {bundle} -o json", on="cp-1").require_success()
    listed = result.events[-1]["next"]
    assert [each["machines"] for each in listed] == [["w-1"], ["cp-1"]]
    for each in listed:
        assert each["command"].endswith(bundle)
        centre.run(each["command"].partition("kubeboot ")[2], on=each["machines"][0]).require_success()
    assert read_versions(centre) == read_versions(created("cp-1 w-1", "1.37"))


def test_json_lists_the_commands_until_they_have_run() -> None:
    centre = created(HA, "1.36")
    host = centre["cp-1"].hostname
    for state in ("changed", "ok"):
        result = centre.run("upgrade apply 1.37 -o json", on="cp-1").require_success().events[-1]
        assert [(each["host"], each["state"]) for each in result["hosts"]] == [(host, state)]
        assert result["next"] == [
            {"command": NODE, "machines": machines, "workstation": False}
            for machines in (["cp-2", "cp-3"], ["cp-1", "cp-2"], ["w-1"])
        ]
    assert centre.run("upgrade node", on="w-1").code == 7


def test_an_inventory_that_lacks_a_control_plane_does_not_succeed() -> None:
    centre = created(HA, "1.36")
    result = centre.run(f"upgrade apply 1.37 --config {centre.config('cp-1 cp-2 w-1')}")
    assert result.code == 1 and "the API servers on cp-3 are older" in result.text


@pytest.mark.long
def test_an_unhealthy_cluster_still_fails_the_step() -> None:
    centre = created(HA, "1.36")
    centre.run("upgrade apply 1.37", on="cp-1").require_success()
    centre["cp-3"].power_off()
    result = centre.run("upgrade node", on="cp-2")
    assert result.code == 1 and "cp-3" in result.text and "next, run" not in result.text
