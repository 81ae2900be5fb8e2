"""What `upgrade plan` prints in addition to its findings."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from kubeboot.cli.output import upgrade_plan
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.options import UpgradeOptions
from kubeboot.fleet.runs.staged_run import Stage
from kubeboot.kube.records.upgrade_record import Upgrade
from kubeboot.operations.upgrade import preview
from kubeboot.operations.upgrade.begin import NextUpgrade
from kubeboot.operations.upgrade.preview import UpgradePlan, VersionChange
from kubeboot.operations.upgrade.stages import ClusterUpgrade


@pytest.mark.parametrize(("target", "has_notes"), [("v1.37.3", True), ("v1.36.9", False)])
def test_only_a_minor_upgrade_links_to_the_urgent_upgrade_notes(target: str, has_notes: bool) -> None:
    plan = UpgradePlan("v1.36.8", target, (VersionChange("kubelet", ("v1.36.8",), target),), (), ())
    page = "https://github.com/kubernetes/kubernetes/blob/master/CHANGELOG/CHANGELOG-1.37.md#urgent-upgrade-notes"
    assert upgrade_plan.to_data(plan)["notes"] == (page if has_notes else "")
    assert (f"read before you upgrade: {page}" in upgrade_plan.describe(plan)) is has_notes


@pytest.mark.parametrize(("phase", "counts"), [("Running", True), ("Succeeded", False), ("Failed", False)])
def test_the_image_of_a_terminated_pod_is_not_a_running_version(phase: str, counts: bool) -> None:
    pod = {"spec": {"containers": [{"image": "coredns:v1"}]}, "status": {"phase": phase}}
    assert preview._read_images(pod) == ((("coredns", "v1"),) if counts else ())


def test_a_plan_over_two_minors_names_both_and_the_notes_of_both() -> None:
    stage = Stage(lambda: None, "copy images", ("cp-1",))
    change = VersionChange("kubelet", ("v1.35.12",), "v1.37.3")
    plan = UpgradePlan("v1.35.12", "v1.37.3", (change,), (stage,), (), ("v1.36.8",))
    data, text = upgrade_plan.to_data(plan), upgrade_plan.describe(plan)
    assert [step["to"] for step in data["steps"]] == ["v1.36.8", "v1.37.3"]
    assert data["notes"] == data["steps"][-1]["notes"] != data["steps"][0]["notes"]
    assert "stages, for v1.36.8 and then for v1.37.3:\n  1. copy images: cp-1" in text
    assert all(step["notes"] in text for step in data["steps"])


@pytest.mark.parametrize(
    ("source", "roles", "end"),
    [
        ("v1.36.8", ("control_plane",), ["save", "kubelet"]),
        ("v1.37.0", ("control_plane",), ["kubelet", "save", "etcd:"]),
        ("v1.36.8", ("control_plane", "etcd"), ["kubelet", "save", "etcd:"]),
    ],
)
def test_the_etcd_snapshot_is_saved_before_the_stage_that_changes_etcd(
    source: str, roles: tuple[str, ...], end: list[str]
) -> None:
    tasks: dict[str, Any] = {
        role: SimpleNamespace(
            name=role, machine=SimpleNamespace(role=role), is_control_plane=role == "control_plane"
        )
        for role in roles
    }
    cluster = SimpleNamespace(lead=tasks["control_plane"], facts=SimpleNamespace(spec=ClusterSpec()))
    place: Any = SimpleNamespace(task=tasks[roles[-1]], path=lambda version: f"/s/before-{version}.db")
    place.describe = place.path
    run: Any = SimpleNamespace(cluster=cluster)
    upgrade = ClusterUpgrade(run, tasks, NextUpgrade(Upgrade(source, "v1.37.3")), UpgradeOptions(run))
    stages = [stage for stage in upgrade.stages(place) if stage.machines]
    assert [stage.title.split()[0].strip(",") for stage in stages[3:]] == end
    (save,) = (stage for stage in stages if stage.title.startswith("save"))
    assert (save.title, save.machines) == ("save an etcd snapshot to /s/before-v1.37.3.db", (roles[-1],))
