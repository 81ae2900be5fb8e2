"""If a component rejects a setting, the run reports its error and restores the previous configuration."""

from __future__ import annotations

import dataclasses
import datetime

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.engine.events import Event, Notice
from kubeboot.steps import restarts
from tests.fakes.entries import File
from tests.fakes.pictures import differing, essence
from tests.fakes.typed import type_init
from tests.fakes.world import World

pytestmark = [pytest.mark.sim, pytest.mark.slow]

CONFIG = "/var/lib/kubelet/config.yaml"
REFUSED = 13
WORDS = "failed to validate kubelet configuration, error: maxPods (MaxPods) 13 brings bad luck"


class Choosy(World):
    """A machine whose kubelet exits at once if maxPods is REFUSED. The Node keeps its last status."""

    def turn(self) -> None:
        super().turn()
        unit = self.host.systemd.units.get(restarts.KUBELET_UNIT)
        if unit is None or unit.active != "active":
            return
        self.host.files["/proc/stat"] = File(b"cpu 1\nbtime 1000\n")
        ticks = str(unit.pid * 1000)
        self.host.files[f"/proc/{unit.pid}/stat"] = File(
            f"{unit.pid} (kubelet) S {'0 ' * 18}{ticks}".encode()
        )
        if self._refuses():
            crashed = dataclasses.replace(unit, active="activating", pid=0, restarts=restarts.MAX_RESTARTS)
            self.host.systemd.units[restarts.KUBELET_UNIT] = crashed
            line = f'E1219 18:00 1 run.go:72] "command failed" err="{WORDS}"'
            self.host.journals[restarts.KUBELET_UNIT] = [line]
        else:
            with self.api.alone():
                self._beat(1000 + unit.pid * 10)

    def _refuses(self) -> bool:
        data = self.host.files.get(CONFIG)
        return data is not None and yaml_text.load(data.data).get("maxPods") == REFUSED

    def _beat(self, started: float) -> None:
        node = self.api.get("v1", "Node", self.host.name) if self.api.unavailable is None else None
        if node is None:
            return
        at = datetime.datetime.fromtimestamp(started + 2, datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        conditions = [{**each, "lastHeartbeatTime": at} for each in node["status"]["conditions"]]
        if conditions != node["status"]["conditions"]:
            self.api.put({**node, "status": {**node["status"], "conditions": conditions}})


@pytest.fixture
def world() -> World:
    made = Choosy("cp-1")
    type_init(made, "kubelet: {maxPods: 60}")
    return made


def test_a_setting_that_the_kubelet_rejects_is_rolled_back(world: World) -> None:
    before, told = essence(world), list[Event]()
    with pytest.raises(errors.KubebootError) as caught:
        type_init(world, f"kubelet: {{maxPods: {REFUSED}}}", told)
    assert WORDS in caught.value.message
    assert "the previous configuration was restored, and works" in caught.value.message
    assert [event.host for event in told if isinstance(event, Notice) and "restoring" in event.message]
    after = differing(before, essence(world))
    assert not {path for path in after.get("files", ()) if path.startswith(("/etc", "/var/lib/kubelet/c"))}
    shared = world.api.get("v1", "ConfigMap", "kubelet-config", "kube-system")
    assert shared is not None and "maxPods: 60" in shared["data"]["kubelet"]
    assert world.runs(restarts.KUBELET_UNIT)


def test_a_corrected_setting_is_applied_after_a_rollback(world: World) -> None:
    with pytest.raises(errors.KubebootError):
        type_init(world, f"kubelet: {{maxPods: {REFUSED}}}")
    type_init(world, "kubelet: {maxPods: 70}")
    assert yaml_text.load(world.host.files[CONFIG].data)["maxPods"] == 70
    assert type_init(world).changed == 0


def test_kubelets_that_an_earlier_run_broke_are_repaired(world: World) -> None:
    """An earlier version could cause this by accepting the kubelet's status from before the restart."""
    file = world.host.files[CONFIG]
    bad = yaml_text.dump({**yaml_text.load(file.data), "maxPods": REFUSED}).encode()
    world.host.write(CONFIG, bad, 0o600)
    world.host.restart(restarts.KUBELET_UNIT)
    assert not world.runs(restarts.KUBELET_UNIT)
    type_init(world, "kubelet: {maxPods: 61}")
    assert world.runs(restarts.KUBELET_UNIT)
    assert yaml_text.load(world.host.files[CONFIG].data)["maxPods"] == 61


def test_a_manifest_whose_pod_crashes_is_rolled_back(world: World) -> None:
    path = f"{MANIFEST_DIR}/kube-scheduler.yaml"
    before = world.host.files[path]
    original = World.turn

    def turn(self: World) -> None:
        original(self)
        manifest = self.host.files.get(path)
        pod = self.api.objects.get(("v1", "Pod", "kube-system", "kube-scheduler-cp-1"))
        if manifest and pod and b"--v=many" in manifest.data:
            log = (
                f"/var/log/pods/kube-system_kube-scheduler-cp-1_1/kube-scheduler/{restarts.MAX_RESTARTS}.log"
            )
            self._leave(log, data=b'2026-12-19T18:00:00Z stderr F Error: invalid argument "many" for "--v"\n')
            self.api.put({**pod, "status": {"containerStatuses": [{"ready": False, "restartCount": 3}]}})

    with pytest.MonkeyPatch.context() as patch, pytest.raises(errors.KubebootError) as caught:
        patch.setattr(World, "turn", turn)
        type_init(world, "scheduler: {extraArgs: [{name: v, value: many}]}")
    assert "kube-scheduler crashes repeatedly" in caught.value.message
    assert 'invalid argument "many" for "--v"' in caught.value.message
    assert world.host.files[path].data == before.data


@pytest.mark.parametrize(
    ("log", "words"),
    [
        ('I1219 1 a.go:1] "fine" err="no"\nE1219 1 run.go:72] "command failed" err="a \\"b\\""', 'a "b"'),
        ("Error: unknown flag: --foo", "unknown flag: --foo"),
        ("I1219 1 a.go:1] started", ""),
    ],
)
def test_the_error_that_made_a_component_exit_is_extracted_from_its_log(log: str, words: str) -> None:
    assert restarts.last_error(log) == words
