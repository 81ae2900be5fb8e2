"""A machine with SELinux, whose systemd silently ignores an EnvironmentFile with a wrong label."""

from __future__ import annotations

import pytest

from kubeboot.base import errors
from kubeboot.base.paths import KUBELET_DIR
from kubeboot.components.kubelet.kubelet_service import FLAGS, FLAGS_VARIABLE, UNIT
from kubeboot.engine.events import Event, StepFinished
from tests.fakes.distributions import change_facts
from tests.fakes.typed import type_init
from tests.fakes.world import World

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def enforcing() -> World:
    world = World("cp-1")
    change_facts(world.host, selinux="enforcing")
    world.host.systemd.may_read = lambda path: path not in world.host.wrong_labels
    return world


def running_flags(world: World) -> str:
    return world.host.unit(UNIT).environment.get(FLAGS_VARIABLE, "")


def changes(told: list[Event]) -> dict[str, str]:
    return {
        e.step: e.summary for e in told if isinstance(e, StepFinished) and e.state in ("drift", "changed")
    }


def test_files_of_an_earlier_version_are_relabelled_and_the_kubelet_gets_its_flags() -> None:
    world, planned, done = enforcing(), list[Event](), list[Event]()
    type_init(world)
    volume = f"{KUBELET_DIR}/pods/1/token"
    world.host.wrong_labels = {KUBELET_DIR, FLAGS, "/usr/local/bin/kubelet", volume}
    world.host.restart(UNIT)
    assert running_flags(world) == ""
    type_init(world, told=planned, dry_run=True)
    assert "without the flags of" in changes(planned)["kubelet/service"] and len(world.host.wrong_labels) == 4
    type_init(world, told=done)
    assert changes(planned).keys() == changes(done).keys() == {"trees/labels", "kubelet/service"}
    assert "--hostname-override=cp-1" in running_flags(world)
    assert world.host.wrong_labels == {volume}
    assert type_init(world).changed == 0


def test_a_directory_that_existed_before_is_labelled_by_the_first_run() -> None:
    world = enforcing()
    world.host.wrong_labels = {"/var/lib/containerd"}
    type_init(world)
    assert world.host.wrong_labels == set()


def test_a_machine_without_selinux_has_no_labelling_step() -> None:
    told: list[Event] = []
    type_init(World("cp-1"), told=told, dry_run=True)
    steps = {event.step for event in told if isinstance(event, StepFinished)}
    assert "trees/modes" in steps and "trees/labels" not in steps


def test_a_policy_that_denies_the_file_is_a_clear_error() -> None:
    world = enforcing()
    world.host.systemd.may_read = lambda path: path != FLAGS
    with pytest.raises(errors.KubebootError) as caught:
        type_init(world)
    error = caught.value
    assert (error.reason, error.step) == ("KB_KUBELET_FLAGS", "kubelet/service")
    assert f"without the flags of {FLAGS}: --hostname-override, --node-ip" in error.message
    assert "ausearch" in (error.hint or "")


def test_a_file_that_overrides_the_flags_is_not_blamed_on_selinux() -> None:
    world = World("cp-1")
    world.host.write("/etc/sysconfig/kubelet", f'{FLAGS_VARIABLE}="--v=2"\n'.encode())
    with pytest.raises(errors.KubebootError) as caught:
        type_init(world)
    assert caught.value.reason == "KB_KUBELET_FLAGS"
    assert (caught.value.hint or "").startswith(f"remove {FLAGS_VARIABLE} from the other files")


def test_the_flags_file_of_the_user_is_kept_if_its_step_is_skipped() -> None:
    world = World("cp-1")
    world.host.write(FLAGS, f'{FLAGS_VARIABLE}="--v=2"\n'.encode())
    type_init(world, skip=frozenset({"kubelet/flags"}))
    assert running_flags(world) == "--v=2"


@pytest.mark.parametrize("path", ["/etc/default/kubelet", "/etc/sysconfig/kubelet"])
def test_the_kubelet_gets_the_users_flags_from_either_file(path: str) -> None:
    world = enforcing()
    world.host.write(path, b"KUBELET_EXTRA_ARGS=--max-pods=43\n")
    type_init(world)
    assert world.host.unit(UNIT).environment["KUBELET_EXTRA_ARGS"] == "--max-pods=43"
