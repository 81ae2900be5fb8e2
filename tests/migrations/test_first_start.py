"""What version 1.2 leaves if its `init` or `join` is interrupted while it opens the pod network early.

The files, the table and the journal's entry are those that 1.2.0 wrote.
"""

from __future__ import annotations

import functools
import json

import pytest

from kubeboot.engine import plan as engine_plan
from kubeboot.engine.step import Ok
from kubeboot.engine.values import Values
from kubeboot.migrations import steps
from kubeboot.plans import node_settings
from tests.fakes import commands
from tests.fakes.datacentre.centre import KILLED, DataCentre, Result
from tests.fakes.datacentre.copies import built_once
from tests.fakes.datacentre.machine import Machine
from tests.migrations import unnumbered
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

TABLE = ("ip", "kubeboot-first-start")
SUBNET_FILE, CONFIG = "/run/flannel/subnet.env", "/etc/cni/net.d/10-flannel.conflist"
SUBNET = "FLANNEL_NETWORK=10.244.0.0/16\nFLANNEL_SUBNET={}\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=true\n"
GATE_FILE = "/run/kubeboot-pod-gate/subnet.env"
ENTRY = {
    "at": "2027-01-04T01:09:06.504+00:00",
    "step": "network/first-pods",
    "undo": [{"undo": "RemovePath", "path": path} for path in (SUBNET_FILE, CONFIG)],
}


@functools.cache
def founded() -> tuple[DataCentre, Result]:
    centre = DataCentre()
    return centre, centre.run("init", on="cp-1").require_success()


def position(result: Result, op: str, subject: str) -> int:
    return next(n for n, each in enumerate(result.changes, 1) if each.op == op and subject in each.subject)


def add_entry(machine: Machine) -> None:
    unnumbered.forget_machine(machine)
    machine.append("/var/lib/kubeboot/journal.jsonl", f"{json.dumps(ENTRY)}\n".encode())


@built_once
def interrupted_init(manifest: str, subnet: str = "10.244.0.1/24") -> DataCentre:
    centre = DataCentre()
    assert centre.run("init", on="cp-1", kill_after=position(founded()[1], "write", manifest)).code == KILLED
    machine = centre["cp-1"]
    add_entry(machine)
    machine.leave(SUBNET_FILE, SUBNET.format(subnet).encode())
    machine.leave(CONFIG, founded()[0]["cp-1"].content(CONFIG))
    machine.nft.append(TABLE)
    return centre


@functools.cache
def interrupted_join() -> tuple[DataCentre, str]:
    """The gate's service has ended by itself, and has left its link without a target."""
    centre = founded()[0].fork()
    line = centre.run("token create --print-join-command", on="cp-1").out.partition("kubeboot ")[2].strip()
    point = position(centre.fork().run(line, on="w-1"), "write", "haproxy.yaml")
    assert centre.run(line, on="w-1", kill_after=point).code == KILLED
    add_entry(centre["w-1"])
    centre["w-1"].mkdir("/run/flannel")
    centre["w-1"].symlinks[SUBNET_FILE] = GATE_FILE
    return centre, line


@pytest.mark.parametrize("manifest", ["kube-scheduler.yaml", long("etcd.yaml")])
@pytest.mark.parametrize("line", ["init", "reset --yes", "up"])
def test_the_next_command_removes_the_table(line: str, manifest: str) -> None:
    centre = interrupted_init(manifest)
    if line == "up":
        centre.run(f"up --config {centre.config('cp-1')}").require_success()
    else:
        centre.run(line, on="cp-1").require_success()
    assert TABLE not in centre["cp-1"].nft
    assert [path in centre["cp-1"].files for path in (SUBNET_FILE, CONFIG)] == [line != "reset --yes"] * 2


def test_init_replaces_files_for_a_range_that_the_node_does_not_get() -> None:
    centre = interrupted_init("etcd.yaml", "10.244.0.1/26")
    assert "migrate/first-range" in centre.run("init -o json", on="cp-1").require_success().out
    assert b"=10.244.0.1/24" in centre["cp-1"].content(SUBNET_FILE)
    assert centre["cp-1"].link_table["cni0"].addresses == ("10.244.0.1/24",)
    assert "migrate/first-range" not in centre.run("init -o json", on="cp-1").require_success().out


def test_the_range_is_checked_after_its_assignment_and_before_the_files() -> None:
    host = interrupted_init("etcd.yaml")["cp-1"]
    machine = steps.Machine(
        host, commands.SPEC, node_settings.derive(commands.SPEC, host.facts(), "control_plane")
    )
    order = engine_plan.predecessors(steps.add_to(commands.INIT.steps, machine))
    before = {step: {name for _, name in earlier} for (_, step), earlier in order.items()}
    assert "network/pod-cidr" in before["migrate/first-range"]
    assert "migrate/first-range" in before["network/first-pods"] & before["node/ready"]


@pytest.mark.parametrize("is_reset", [False, True])
def test_join_or_reset_leaves_no_link(is_reset: bool) -> None:
    centre, line = interrupted_join()[0].fork(), interrupted_join()[1]
    centre.run("reset --yes" if is_reset else line, on="w-1").require_success()
    assert SUBNET_FILE not in centre["w-1"].symlinks
    assert [path in centre["w-1"].files for path in (SUBNET_FILE, CONFIG)] == [not is_reset] * 2


def test_the_link_is_not_taken_for_a_working_flannel() -> None:
    world = commands.after(commands.JOIN)()
    del world.host.files[SUBNET_FILE], world.host.files[CONFIG]
    world.host.symlinks[SUBNET_FILE] = GATE_FILE
    step = next(step for step in commands.JOIN.steps.steps if step.id == "node/cni-config")
    assert step.check(world.target("worker-1").view, Values()) == Ok()
