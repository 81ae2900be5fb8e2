"""The units that run kubeboot's scripts: systemd starts each script through the shell."""

from __future__ import annotations

import pytest

from kubeboot.components.credentials import certificate_approver, certificate_timer
from kubeboot.components.etcd import data, snapshots
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.network import firewall
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Ok, Step, Target
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import NoApi
from kubeboot.steps import files
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

SPEC = ClusterSpec(open_firewall=True)
NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
APPROVER = certificate_approver.steps(SPEC, NODE)
MADE: tuple[Step, ...] = (
    *APPROVER,
    *certificate_timer.steps(SPEC, NODE),
    *firewall.steps(SPEC, NODE),
    *haproxy.updater_steps(SPEC, NODE),
    *snapshots.steps(SPEC, NODE, ()),
    *data.watch_steps(NODE),
)


def test_scripts_are_started_through_the_shell_so_that_selinux_allows_them() -> None:
    """systemd may execute the shell and systemctl, but not files below /usr/local/lib."""
    texts = [step.data.decode() for step in MADE if isinstance(step, files.EnsureFile)]
    commands = [
        line.partition("=")[2].removeprefix("-")
        for text in texts
        for line in text.splitlines()
        if line.startswith("Exec")
    ]
    commands.remove(f"/bin/systemctl --no-block try-reload-or-restart {firewall.UNIT}")
    assert len(commands) == 11
    assert {command.partition(" /usr/local/lib/kubeboot/")[0] for command in commands} == {"/bin/sh"}


def test_certificates_are_checked_again_when_the_clock_has_jumped() -> None:
    [timer] = [
        step for step in MADE if step.id == "renewal/timer-unit" and isinstance(step, files.EnsureFile)
    ]
    assert b"\nOnClockChange=true\n" in timer.data


def test_a_running_service_is_not_restarted_when_its_unit_switches_to_the_shell() -> None:
    unit, *scripts, service = APPROVER
    host = FakeHost()
    target = Target(host, NoApi())
    for step in (unit, *scripts):
        step.apply(target, Values())
    before = (host.read(certificate_approver.UNIT_FILE) or b"").replace(b"=/bin/sh /", b"=/")
    host.write(certificate_approver.UNIT_FILE, before)
    service.apply(target, Values())
    process = host.unit(certificate_approver.UNIT).pid
    assert process and unit.check(target.view, Values()) != Ok()
    for step in APPROVER:
        if step.check(target.view, Values()) != Ok():
            step.apply(target, Values())
        assert step.check(target.view, Values()) == Ok()
    assert host.unit(certificate_approver.UNIT).pid == process
