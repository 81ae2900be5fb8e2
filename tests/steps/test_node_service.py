"""The steps that NodeService yields: their ids, edges and files."""

from __future__ import annotations

import dataclasses

from kubeboot.steps import files, units
from kubeboot.steps.node_service import NodeService

TIMED = NodeService(
    purpose="defragments etcd",
    script="/usr/local/lib/kubeboot/example",
    service="kubeboot-etcd-defrag.service",
    trigger="kubeboot-etcd-defrag.timer",
    script_step="example/script",
    service_step="example/service",
    trigger_step="example/timer",
    start_step="example/start",
)
DAEMON = dataclasses.replace(TIMED, service="kubeboot-ports.service", trigger="", trigger_step="")


def test_the_timer_starts_after_its_files_and_restarts_only_for_changed_units() -> None:
    script, service, timer, start = TIMED.triggered_steps(
        "n", "true\n", {"times": ("daily",)}, requires={"pki/"}
    )
    assert isinstance(script, files.EnsureFile) and (script.data, script.mode) == (b"true\n", 0o755)
    assert isinstance(service, files.EnsureFile) and TIMED.script.encode() in service.data
    assert isinstance(timer, files.EnsureFile) and b"OnCalendar=daily" in timer.data
    assert start.requires == {"pki/", script.id, service.id, timer.id}
    assert start.triggered_by == {service.id, timer.id}
    assert TIMED.disable_step("n").id == start.id


def test_a_service_can_use_a_script_that_other_steps_install() -> None:
    steps = dataclasses.replace(TIMED, script_step="").triggered_steps("n", values={"times": ()})
    assert [step.id for step in steps] == ["example/service", "example/timer", "example/start"]


def test_a_daemon_restarts_when_its_script_or_its_inputs_change() -> None:
    digests = set()
    for text, inputs in (("one", ("a",)), ("two", ("a",)), ("one", ("b",))):
        unit, script, start = DAEMON.daemon_steps("n", text, {"note": ""}, inputs=inputs)
        assert isinstance(unit, files.EnsureUnitFile) and isinstance(start, units.EnsureUnit)
        assert start.digest.encode() in unit.data
        assert script.requires == {unit.id} and start.requires == {unit.id, script.id}
        digests.add(start.digest)
    assert len(digests) == 3
