"""kubeboot installs and updates crictl, but never replaces or hides someone else's."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.runtime import crictl
from kubeboot.config.node import NodeSettings
from kubeboot.engine.plan import Plan
from kubeboot.plans import node_settings, upgrade
from kubeboot.steps import artifacts
from tests.fakes.commands import INIT, SPEC, a_machine, go, reset_plan
from tests.fakes.drift import rerun
from tests.fakes.source import FakeSource
from tests.fakes.world import World

pytestmark = pytest.mark.sim

BINARY = "/usr/local/bin/crictl"
CRIO = "unix:///run/crio/crio.sock"


def node_of(world: World) -> NodeSettings:
    return node_settings.derive(SPEC, world.host.facts(), "worker")


def plan(world: World, salt: str = "", socket: str = "") -> Plan:
    node, source = dataclasses.replace(node_of(world), cri_socket=socket), FakeSource(salt)
    inputs = (node, source.catalog(), source)
    steps = (*artifacts.verify_steps(*inputs), *crictl.steps(*inputs))
    return Plan("join", "", steps, {node.name: "worker"})


def test_both_files_follow_the_source_and_the_runtime_until_a_reset_removes_them() -> None:
    world = a_machine()
    for salt, socket in (("old", ""), ("new", CRIO), ("old", "")):
        rerun(world, plan(world, salt, socket))
        assert world.host.read(BINARY) == f"crictl 1.0 {salt}".encode()
        endpoint = yaml_text.load(world.host.files[crictl.CONFIG].data)["runtime-endpoint"]
        assert endpoint == (socket or "unix:///run/containerd/containerd.sock")
    go(reset_plan(world), world)
    assert not {BINARY, crictl.CONFIG} & set(world.host.files)


@pytest.mark.parametrize("path", [BINARY, "/usr/bin/crictl", crictl.CONFIG, "/usr/bin/crictl.yaml"])
def test_an_existing_file_is_not_replaced_hidden_or_removed(path: str) -> None:
    world = a_machine()
    world.host.write(path, b"theirs", 0o700)
    for salt, socket in (("old", ""), ("new", CRIO)):
        changed = set(rerun(world, plan(world, salt, socket))) - {artifacts.VERIFY_STEP}
        assert changed == {"crictl/binary" if path.endswith(".yaml") else "crictl/config"}
    go(reset_plan(world), world)
    assert world.host.read(path) == b"theirs"


@pytest.mark.parametrize("path", [BINARY, crictl.CONFIG])
def test_a_damaged_file_is_repaired_but_an_edited_configuration_is_kept(path: str) -> None:
    world = a_machine()
    rerun(world, plan(world))
    ours = world.host.files[path]
    after_edit = b"edited" if path == crictl.CONFIG else ours.data
    for data, expected in ((b"", ours.data), (bytes(9), ours.data), (b"edited", after_edit)):
        world.host.write(path, data, ours.mode)
        rerun(world, plan(world))
        assert world.host.read(path) == expected


@pytest.mark.parametrize("is_packaged", [False, True])
def test_an_upgrade_stages_crictl_only_if_it_will_be_replaced(is_packaged: bool) -> None:
    world, source = a_machine(), FakeSource("new")
    if is_packaged:
        world.host.write("/usr/bin/crictl", b"theirs", 0o755)
    rerun(world, plan(world))
    rerun(world, upgrade.plan_preparation(plan(world, "new"), node_of(world), source))
    assert source.asked == ([] if is_packaged else ["crictl"])


def test_a_source_without_crictl_adds_no_step() -> None:
    source = FakeSource()
    assert (
        crictl.steps(node_of(a_machine()), dataclasses.replace(source.catalog(), binaries=()), source) == ()
    )


def test_no_step_of_init_waits_for_crictl() -> None:
    steps = INIT.steps.steps
    assert "crictl/binary" in {step.id for step in steps}
    assert not [ref for step in steps for ref in step.requires | step.after if ref.startswith("crictl/")]
