"""How tests/bench/init evaluates its samples."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest
from lablib import build

from tests.bench import floor, init_main, init_report, machines, observe, peers
from tests.bench.init_report import Results
from tests.bench.machines import ProcessorTime
from tests.bench.peers import Sample

ENDS = {"kubelet/service": 0.5, "control-plane/ready": 4.0, "dns/answers": 8.0}


def ours(seconds: float, restarts: int = 0, late: float = 0.0) -> Sample:
    steps = {step: {"at": at + late, "seconds": 0.1, "state": "changed"} for step, at in ENDS.items()}
    used = ProcessorTime(busy=seconds * 1.5, stolen=late)
    return Sample("kubeboot", seconds, seconds, 1.0, restarts, {"plan": 0.5, "steps": steps}, used)


def results() -> Results:
    found = Results(floors=[3.0, 3.2, 4.0])
    for sample in (ours(9.0), ours(12.0, restarts=1, late=2.0), ours(10.0, late=1.0)):
        found.add(sample)
    found.add(Sample("kubeadm", 30.0, 7.0, 1.0))
    return found


def test_ratios_use_medians_and_are_none_if_one_side_is_missing() -> None:
    said = init_report.summary(results())
    assert said["kubeboot_seconds"] == 10.0
    assert said["floor_seconds"] == 3.2
    assert said["ratio_documented"] == pytest.approx(0.333)
    assert said["ratio_tuned"] is None
    assert said["restarts"] == {"kubeboot": 1, "kubeadm": 0}
    assert [sample["restarts"] for sample in said["samples"]["kubeboot"]] == [0, 1, 0]
    assert json.loads(json.dumps(said)) == said


def test_the_cost_of_restricted_ports_is_reported_if_both_sides_were_measured() -> None:
    found = results()
    assert init_report.differences(found) == {}
    found.add(Sample("kubeboot-open", 9.75, 9.0, 1.0))
    assert init_report.summary(found)["restrict_ports_init_seconds"] == 0.25
    assert "restrict_ports_init +0.25 s" in init_report.lines(found, 2)


def test_milestones_are_relative_to_the_command_and_shown_with_the_lower_bound() -> None:
    at = init_report.milestones(results().samples["kubeboot"])
    assert [*at.values()] == sorted(at.values())
    assert at["the kubelet runs"] == 2.0
    assert at["the pod has written its answer"] == 10.0
    shown = "\n".join(init_report.lines(results(), 2))
    assert "5.50   +3.50  the API server is ready  (floor 3.20 s)" in shown


def test_the_report_includes_cpu_time_and_stolen_time() -> None:
    shown = "\n".join(init_report.lines(results(), 2))
    assert "15.00 s of processor time  stolen by the hypervisor [0.0, 2.0, 1.0]" in shown
    slowest = init_report.summary(results())["samples"]["kubeboot"][1]
    assert (slowest["processor_seconds"], slowest["stolen_seconds"]) == (18.0, 2.0)


def test_a_join_report_has_its_own_milestones_and_the_cpu_time_of_kubeboot() -> None:
    steps = {"node/ready": {"at": 4.5, "seconds": 3.0, "state": "changed"}}
    found = Results()
    found.add(Sample("kubeboot-join", 6.0, 6.0, 1.0, 0, {"plan": 1.0, "steps": steps, "own": 1.75}))
    shown = "\n".join(init_report.lines(found, 2))
    assert "5.50  flannel runs: the Node is Ready" in shown
    assert "1.75 s of it by kubeboot" in shown


@pytest.mark.needs("linux")
def test_the_shell_reports_the_processor_time_of_the_command(tmp_path: Path) -> None:
    program = tmp_path / "kubeboot"
    program.write_text(f"#!{sys.executable}\nimport time\nwhile time.process_time() < 0.2: pass\n")
    program.chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.defpath}"}
    said = subprocess.check_output(("sh", "-c", peers.TIMED, "sh", "init"), env=environment, text=True)
    assert 0.15 < peers.steps(said.splitlines(), began=0.0)["own"] < 1.0


@pytest.mark.needs("linux")
def test_the_pod_ignores_the_dns_server_address_and_failed_lookups(tmp_path: Path) -> None:
    nslookup = f"""
    nslookup() {{
        echo >>{tmp_path}/asked
        echo 'Server: 10.96.0.10'; echo 'Address: 10.96.0.10'
        case $(wc -l <{tmp_path}/asked) in
            1) ;;
            2) echo 'Address: 10.96.0.1'; return 1 ;;
            *) echo 'Address: 10.96.0.1' ;;
        esac
    }}"""
    script = observe.ASK.replace("/bench", str(tmp_path)).replace("sleep 3600", "wait")
    subprocess.run(("sh", "-c", nslookup + script), check=True, timeout=30)
    assert len((tmp_path / "asked").read_text()) >= 3


def test_a_ratio_to_the_baseline_is_compared_with_its_bar() -> None:
    found = results()
    found.earlier_second["kubeboot-at-a4b2c445"] = [2.0]
    found.add(Sample("kubeboot-at-a4b2c445", 10.0, 11.0, 1.0))
    assert list(init_report.missed(found)) == ["FAILED ratio_a4b2c445: 1.0, the bar is 0.88"]
    assert "11.00 s until the command ended" in "\n".join(init_report.lines(found, 2))


def test_a_failed_sample_is_reported() -> None:
    found = Results(failed=["FAILED kubeadm: no answer"])
    assert "FAILED kubeadm: no answer" in [*init_report.lines(found, 5)]
    assert init_report.summary(found)["failed"] == found.failed


def test_step_times_are_read_from_the_events() -> None:
    events = (
        {"kind": "Notice", "text": "x"},
        {"kind": "RunStarted"},
        {"kind": "StepEvent", "step": "a", "state": "started"},
        {"kind": "StepEvent", "step": "a", "state": "ok", "at": 1.5, "seconds": 0.5, "host": "cp-1"},
    )
    found = peers.steps(map(json.dumps, events), began=0.0)
    assert found["plan"] > 0
    assert found["steps"] == {"a": {"at": 1.5, "seconds": 0.5, "state": "ok"}}


@pytest.fixture
def happened(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Replace the machines and the measurements, and list what a run does with them."""
    log: list[str] = []

    def prepared(name: str, owner: contextlib.ExitStack, workers: int) -> None:
        owner.callback(log.append, f"remove {name}")
        if name == "scripted":
            raise machines.Failed("no machine")

    def one(name: str, lab: None, bundle: Path, found: Results, given: object) -> None:
        if name == "kubeadm-tuned":
            raise KeyboardInterrupt
        log.append(f"measure {name}")
        found.add(dataclasses.replace(ours(9.0), peer=name))

    monkeypatch.setattr(build, "build", mock.create_autospec(build.build, return_value=Path("bundle.tar")))
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr(init_main, "Bundle", lambda path: path)
    monkeypatch.setattr(machines, "executable", Path)
    monkeypatch.setattr(floor, "measure", lambda: 3.0)
    monkeypatch.setattr(init_main, "prepared", prepared)
    monkeypatch.setattr(init_main, "one", one)
    return log


@pytest.mark.needs("linux")
def test_contenders_take_turns_alone_and_json_is_printed_last(
    happened: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert init_main.main(["-n", "2", "--only", "kubeboot", "kubeadm"]) == 0
    turns = ("kubeboot", "kubeadm", "kubeadm", "kubeboot")
    assert happened == [f"{act} {name}" for name in turns for act in ("measure", "remove")]
    assert json.loads(capsys.readouterr().out.splitlines()[-1])["kubeboot_seconds"] == 9.0


@pytest.mark.needs("linux")
def test_an_interrupted_run_removes_all_machines_and_reports_its_samples(
    happened: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    names = ("scripted", "kubeboot", "kubeadm-tuned", "kubeadm")
    with pytest.raises(KeyboardInterrupt):
        init_main.main(["--only", *names])
    assert {f"remove {name}" for name in names} < set(happened)
    said = json.loads(capsys.readouterr().out.splitlines()[-1])
    assert (said["kubeboot_seconds"], said["failed"]) == (9.0, ["FAILED scripted: no machine"])


@pytest.mark.needs("linux")
def test_the_table_has_medians_ranges_and_the_saving() -> None:
    found = results()
    found.add(Sample("kubeboot-at-0123abcd", 12.5, 20.0, 1.0))
    found.add(Sample("kubeadm-join", 19.0, 2.0, 1.0))
    shown = [line.replace("\N{EN DASH}", "-") for line in init_report.table(found)]
    assert shown[3:7] == [
        "| kubeboot | 10.0 (9.0-12.0) | 10.0 (9.0-12.0) | - | - |",
        "| kubeboot-at-0123abcd | 12.5 (12.5-12.5) | 20.0 (20.0-20.0) | - | - |",
        "| kubeadm | 30.0 (30.0-30.0) | 7.0 (7.0-7.0) | 19.0 (19.0-19.0) | 2.0 (2.0-2.0) |",
        "| floor | 3.2 (3.0-4.0) | | | |",
    ]
    assert shown[-1].endswith("kubeboot-at-0123abcd: 20.0%, 50.0%, -, -")


def test_joins_are_kept_while_the_later_rounds_fit_without_them() -> None:
    assert init_main.joins_fit(240, rounds=4, seconds=840)
    assert not init_main.joins_fit(240, rounds=2, seconds=360)
    assert init_main.joins_fit(240, rounds=1, seconds=240)


def test_only_a_missed_limit_is_a_failure() -> None:
    found = init_report.Results()
    for name in ("second init", "second join", "preflight"):
        found.check_limit(name, 4.0)
    assert found.failed == ["FAILED preflight: 4.0 s, the limit is 3 s"]
