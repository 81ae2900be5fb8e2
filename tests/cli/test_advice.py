"""A hint is adapted to the command that prints it, and to machines without kubeboot."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.cli.advice import FIELDS, Advice
from kubeboot.cli.commands.init import init
from kubeboot.cli.output import command_output, reporters, results
from kubeboot.cli.runtime import Runtime, Settings
from kubeboot.engine.events import HostFinished, Notice
from kubeboot.preflight.model import Finding
from tests.cli.actions import cluster_file, replaced
from tests.cli.support import run
from tests.every import every
from tests.fakes.datacentre.centre import DataCentre

HINT, ADAPTED = "set --service-cidr", "set networking.serviceSubnet in the Cluster file"


def over_ssh(*, has_kubeboot: bool) -> Advice:
    advice = Advice(["--node-name", "--bundle"])
    advice.note_remote_machine(has_kubeboot=has_kubeboot)
    return advice


def test_each_field_is_the_one_that_its_flag_sets() -> None:
    fields = {param.opts[0]: ".".join(getattr(param, "field", ())) for param in init.params}
    assert FIELDS.items() <= fields.items()


@every(
    ("hint", "adapted"),
    [
        (f"{HINT} to another range", f"{ADAPTED} to another range"),
        (
            "set --node-name a",
            "set `hosts[].name: a` in the Cluster file (or the host's name in the inventory)",
        ),
        ("add a Node, or pass --no-drain; then wait", "add a Node; then wait"),
        ("use --bundle", None),
        ("run `kubeboot join --node-name a`", None),
        ("wait, or run `kubeboot upgrade apply` or `upgrade node` with --no-drain", None),
        ("wait, or run kubectl --kubeconfig FILE get nodes", None),
    ],
)
def test_only_a_bare_flag_that_the_command_lacks_is_replaced(hint: str, adapted: str | None) -> None:
    assert over_ssh(has_kubeboot=True).adapt(hint) == (adapted or hint)


@every(
    ("hint", "note"),
    [
        ("run `sudo kubeboot reset` on it", "sudo install"),
        ("see `kubeboot etcd status`", "sudo install"),
        ("run `sudo kubeboot doctor` on that machine", "`kubeboot doctor` on this computer"),
        ("run `sudo kubeboot init` on a control plane, or `kubeboot up`", ""),
        ("`kubeboot reset` leaves them installed", ""),
    ],
)
def test_a_command_for_a_machine_without_kubeboot_gets_a_note(hint: str, note: str) -> None:
    added = over_ssh(has_kubeboot=False).adapt(hint).removeprefix(hint)
    assert note in added and bool(added) == bool(note)
    assert over_ssh(has_kubeboot=True).adapt(hint) == hint


def test_the_hint_and_the_fixes_of_an_error_are_adapted(tmp_path: Path) -> None:
    path = cluster_file(tmp_path / "c.yaml", hosts=[{"name": "a", "role": "control-plane"}])
    hint = f"{HINT}, or pass --kubeconfig"
    with replaced("plan", side_effect=errors.PreflightFailed("failed", hint=hint, output=f"    fix: {hint}")):
        error = json.loads(run("plan", "--config", str(path), "-o", "json").out)
    assert (error["hint"], error["output"]) == (HINT, f"    fix: {HINT}")


@every("settings", (Settings(), Settings(output="json")))
def test_events_and_findings_are_adapted(settings: Settings, capsys: pytest.CaptureFixture[str]) -> None:
    runtime, finding = Runtime(), Finding("Overlap", "the ranges overlap", HINT)
    runtime.settings, runtime.advice = settings, Advice(())
    with reporters.open_feed(runtime) as emit:
        emit(Notice("warning", HINT))
        emit(HostFinished("a", "failed", message="failed", hint=HINT))
    data = {"findings": [results.finding_data(finding)]}
    command_output.print_output(runtime, "Diagnosis", data, lambda: results.format_findings([finding], 1))
    assert "".join(capsys.readouterr()).count(ADAPTED) == 3


@pytest.mark.sim
@pytest.mark.slow
def test_a_command_over_ssh_notices_that_the_machines_have_no_kubeboot() -> None:
    centre = DataCentre()
    centre.run(f"up --config {centre.config('cp-1 w-1')}").require_success()
    done = centre.run(f"doctor --config {centre.config('cp-1')}")
    assert "`sudo kubeboot doctor` on it (if that machine has no kubeboot, copy kubeboot.pyz" in done.text
