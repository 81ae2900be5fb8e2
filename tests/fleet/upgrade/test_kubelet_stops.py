"""Upgrades over several minors: Nodes are drained as rarely as the version skew policy allows."""

from __future__ import annotations

import dataclasses
import itertools
import json
import random
from collections import Counter
from pathlib import Path
from unittest import mock

import pytest

from kubeboot.cli.commands import upgrade as command
from kubeboot.config import versions
from kubeboot.config.spec import Artifacts
from kubeboot.engine.events import HostFinished
from kubeboot.fleet.options import UpgradeOptions
from kubeboot.fleet.runs.tasks import Task
from kubeboot.fleet.upgrade import apply, checks, kubelet_stops, preview
from kubeboot.kube.objects import configmaps
from kubeboot.kube.objects.cluster import cluster_spec
from kubeboot.kube.records import unfinished_changes
from kubeboot.kube.records.upgrade_record import Upgrade
from tests.fakes.source import FakeSource
from tests.fleet.scenario import Scenario
from tests.fleet.upgrade.test_apply import node

pytestmark = [pytest.mark.sim, pytest.mark.slow]

V = {minor: release.version for minor, release in versions.RELEASES.items()}
API_SERVER, KUBELET = "control-plane/kube-apiserver", "kubelet/binary"
SKEW = {
    API_SERVER: (-1, 1),
    "control-plane/kube-controller-manager": (0, 1),
    "control-plane/kube-scheduler": (0, 1),
    "kubelet/kubectl": (-1, 1),
    KUBELET: (0, 3),
    "proxy/daemonset-kube-proxy": (0, 3),
}
"""How many minor versions a component may be behind any API server, keyed by the step that installs it."""


class Versioned(Scenario):
    """Tracks each component's minor version, and checks the version skew policy after every change."""

    def __init__(self, minor: int, names: tuple[str, ...] = ("cp-1", "w-1", "w-2")) -> None:
        super().__init__(names)
        spec = cluster_spec(self.api).model_copy(update={"kubernetes_version": V[minor]})
        self.api.put(configmaps.kubeboot_config(spec, "192.0.2.11:8443"))
        self.minors = {
            (name, step): minor
            for name, step in itertools.product(names, SKEW)
            if name.startswith({"kubelet": "", "control-plane": "cp-", "proxy": "cp-1"}[step.split("/")[0]])
        }
        for name in names:
            self.set_kubelet(name, minor)

    def set_kubelet(self, name: str, minor: int) -> None:
        self.minors[name, KUBELET] = minor
        self.api.patch_merge("v1", "Node", name, {"status": {"nodeInfo": {"kubeletVersion": V[minor]}}})

    def _run(self, task: Task, stage: str) -> HostFinished:
        result, record = super()._run(task, stage), Upgrade.read(self.api)
        if record and result.state == "changed":
            for step in SKEW.keys() & {step.id for step in task.plan.steps}:
                self.minors[task.name, step] = int(record.destination.split(".")[1])
            self.set_kubelet(task.name, self.minors[task.name, KUBELET])
        servers = {minor for (_, step), minor in self.minors.items() if step == API_SERVER}
        for server, ((_, step), minor) in itertools.product(servers, self.minors.items()):
            assert SKEW[step][0] <= server - minor <= SKEW[step][1], self.minors
        return result

    def fail_at(self, number: int) -> None:
        """Upgrade to 1.37, and make the work item with the given number fail."""
        count = itertools.count(1)
        self.fails = lambda work: next(count) == number
        assert self.upgrade().failed

    @property
    def drains(self) -> Counter[str]:
        return Counter(work.machine for work in self.work if work.stage == "draining")

    def has_only(self, minor: int) -> bool:
        is_stored = cluster_spec(self.api).kubernetes_version == V[minor]
        return is_stored and {*self.minors.values()} == {minor} and not unfinished_changes.read(self.api)


def test_each_node_is_drained_once_for_three_minors() -> None:
    cluster = Versioned(34, ("cp-1", "cp-2", "w-1"))
    assert not cluster.upgrade().failed
    assert cluster.has_only(37) and cluster.drains == dict.fromkeys(cluster.names, 1)


def test_a_kubelet_that_is_already_behind_needs_an_extra_intermediate_upgrade() -> None:
    cluster = Versioned(35, ("cp-1", "w-1"))
    cluster.set_kubelet("w-1", 33)
    cluster.upgrade()
    assert cluster.has_only(37) and cluster.drains["w-1"] == 2


def test_four_minors_need_one_intermediate_kubelet_upgrade() -> None:
    way = kubelet_stops.list_upgrades(Upgrade(V[33], V[34], kubelet_target=V[36]), (V[35], V[36], V[37]))
    assert [record.target for record in way if not record.defers_kubelets] == [V[36], V[37]]


@pytest.mark.parametrize("seed", [0, 1, 2, *(pytest.param(n, marks=pytest.mark.chaos) for n in range(3, 60))])
def test_a_failed_upgrade_can_resume_finish_at_an_earlier_minor_or_roll_back(seed: int) -> None:
    draw = random.Random(seed)  # noqa: S311 - repeatable
    cluster = Versioned(35 if seed < 3 else draw.randint(33, 35), ("cp-1", "w-1"))
    cluster.fail_at(draw.randint(4, 20))
    record = Upgrade.read(cluster.api)
    assert record and not record.finished
    end = (record.source, record.target, V[37])[seed % 3]
    assert not (cluster.abort() if end == record.source else cluster.upgrade(end)).failed
    assert cluster.has_only(int(end.split(".")[1]))


@pytest.mark.parametrize("rolls_back", [False, True])
def test_a_record_from_an_earlier_kubeboot_upgrades_kubelets_to_its_target_minor(rolls_back: bool) -> None:
    cluster = Versioned(35, ("cp-1", "w-1"))
    fields = {"source": V[35], "target": V[36], "aborted": False, "finished": False}
    with mock.patch.object(Upgrade, "encode", lambda _: json.dumps(fields)):
        cluster.record(Upgrade("", ""))
    cluster.minors["cp-1", API_SERVER] = 36
    cluster.set_kubelet("w-1", 36)
    assert not (cluster.abort() if rolls_back else cluster.upgrade()).failed
    assert cluster.has_only(35 if rolls_back else 37) and cluster.drains["cp-1"] == (0 if rolls_back else 2)


def test_the_plan_names_the_skipped_minors_and_the_limit_of_a_rollback() -> None:
    cluster = Versioned(34, ("cp-1", "w-1"))
    with (
        mock.patch.object(checks, "find_problems", lambda *_: ()),
        mock.patch.object(preview, "_read_images", lambda pod: ()),
    ):
        plan = cluster.call(preview.plan, UpgradeOptions(cluster.options()), "1.37")
    text, steps = command._plan_text(plan), command._plan_data(plan)["steps"]
    assert [(step["replacesKubelets"], step["rollsBackTo"]) for step in steps] == [
        (False, V[34]), (False, V[35]), (True, V[36]),
    ]  # fmt: skip
    assert text.count("after draining the Node") == 1
    assert f"once the stages for {V[36]} have begun, the cluster cannot return to {V[34]}" in text


def test_an_offline_node_outside_of_the_inventory_passes_once_it_has_the_images(tmp_path: Path) -> None:
    cluster, other = Versioned(36, ("cp-1",)), node("w-9", V[37])
    other["status"]["images"] = [{"names": [image.name]} for image in FakeSource().catalog().images]
    cluster.api.put(other)
    options = cluster.options()
    spec = options.spec.model_copy(update={"artifacts": Artifacts(directory=str(tmp_path))})
    assert not cluster.call(
        apply.apply, UpgradeOptions(dataclasses.replace(options, spec=spec)), V[37]
    ).failed
