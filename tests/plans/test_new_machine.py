"""On a new machine, `init` and `join` enable their units together, with the same result."""

from __future__ import annotations

from unittest import mock

import pytest

from kubeboot.engine.plan import Plan
from kubeboot.plans import new_machine
from tests.fakes import commands
from tests.fakes.commands import Command
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.pictures import bare, essence
from tests.fakes.systemd import FakeSystemd

pytestmark = pytest.mark.slow


def shortened(usual: Command) -> Command:
    return Command(usual.name, usual.make, lambda world: new_machine.shorten(usual.plan(world), world.host))


def before(plan: Plan, step_id: str) -> set[str]:
    return new_machine._earlier_steps(plan, next(step for step in plan.steps if step.id == step_id))


@pytest.mark.sim
def test_systemd_is_reloaded_once_for_containerd_and_once_for_all_other_units() -> None:
    centre = DataCentre()

    def count_reloads(line: str, name: str) -> int:
        centre.install(name)
        with mock.patch.object(
            FakeSystemd, "reload", autospec=True, side_effect=FakeSystemd.reload
        ) as reload:
            centre.run(line, on=name).require_success()
        assert centre[name].unit("kubeboot-cni-config.service").enabled
        return reload.call_count

    assert count_reloads("init", "cp-1") == 2
    join = centre.run("token create --print-join-command", on="cp-1").out.partition("kubeboot ")[2]
    assert count_reloads(join, "w-1") == 2


@pytest.mark.parametrize(
    "usual",
    [
        commands.JOIN,
        *(pytest.param(each, marks=pytest.mark.long) for each in (commands.INIT, commands.FURTHER)),
    ],
    ids=lambda command: command.name,
)
def test_a_run_that_is_killed_while_it_enables_the_units_can_be_finished_or_reset(usual: Command) -> None:
    command = shortened(usual)
    assert command.made == usual.made
    for place in (place for place in command.clean[1] if place[0] == "kubelet/enabled"):
        finished, reset = command.killed(place), command.killed(place)
        assert commands.go(command.plan(finished), finished).failures == ()
        assert essence(finished) == usual.made
        assert commands.go(commands.reset_plan(reset), reset).failures == ()
        assert bare(reset) == usual.before
        assert not any(unit.enabled for name, unit in reset.host.systemd.units.items() if "kube" in name)


def test_a_unit_whose_step_is_skipped_is_not_enabled() -> None:
    world = commands.a_worker()
    plan = commands.join_plan(world).without(["load-balancer/timer"])
    assert commands.go(new_machine.shorten(plan, world.host), world).failures == ()
    assert not world.host.unit("kubeboot-backends.timer").enabled


def test_a_member_keeps_its_plan() -> None:
    assert new_machine.shorten(commands.JOIN.steps, commands.JOIN.clean[0].host) is commands.JOIN.steps


def test_packet_rules_precede_the_first_scheduled_pod() -> None:
    init, join = shortened(commands.INIT).steps, shortened(commands.JOIN).steps
    assert "packet-rules/service" not in before(init, "kubelet/service")
    assert "packet-rules/service" in before(init, "control-plane/kube-scheduler")
    assert "packet-rules/service" in before(join, "kubelet/service")


def test_no_wait_before_dns_is_polled_slowly() -> None:
    plan = shortened(commands.INIT).steps
    background = {step.id for step in plan.steps if not step.is_urgent}
    assert background and background.isdisjoint(before(plan, "dns/answers"))
