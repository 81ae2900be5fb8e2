"""What tests/bench/idle reads on a machine and prints."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from tests.bench import idle_main, idle_usage
from tests.bench.idle_usage import SHORT_LIVED, WHOLE, WITHOUT_FILES, Moment, Process, Usage
from tests.bench.machines import Failed, Machine

TICKS = os.sysconf("SC_CLK_TCK")
V1 = {
    "cpuacct/cpuacct.usage": "12500000000\n",
    "memory/memory.usage_in_bytes": f"{900 << 20}\n",
    "memory/memory.stat": f"cache 1\ntotal_inactive_file {300 << 20}\ntotal_active_file {200 << 20}\n",
}
V2 = {
    "cpu.stat": "usage_usec 12500000\nuser_usec 1\n",
    "memory.current": f"{900 << 20}\n",
    "memory.stat": f"anon 1\ninactive_file {300 << 20}\nactive_file {200 << 20}\n",
}
PROCESSES = {
    1: ("systemd", 0, ("/sbin/init",)),
    7: ("kube-controller", 1, ("kube-controller-manager", "--v=0")),
    8: ("sh", 1, ("/bin/sh", "/usr/local/lib/kubeboot/approve-certificates")),
    9: ("a) b (c", 1, ("/pause",)),
}


@pytest.fixture(autouse=True)
def signals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the benchmark from replacing the test run's signal handlers."""
    monkeypatch.setattr("signal.signal", lambda *_: None)


@pytest.fixture(params=[V1, V2], ids=["cgroup-v1", "cgroup-v2"])
def machine(request: pytest.FixtureRequest, tmp_path: Path) -> Machine:
    for name, text in request.param.items():
        path = tmp_path / "sys/fs/cgroup" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    (tmp_path / "proc/sys").mkdir(parents=True)
    for pid, (name, parent, command) in PROCESSES.items():
        directory = tmp_path / "proc" / str(pid)
        directory.mkdir()
        times = f"{TICKS} {2 * TICKS} {3 * TICKS} 0"
        (directory / "stat").write_text(
            f"{pid} ({name}) S {parent} 1 1 0 -1 0 0 0 0 0 {times} 20 0 1 0 55{pid} 0"
        )
        (directory / "cmdline").write_bytes("\0".join((*command, "")).encode())
        (directory / "smaps_rollup").write_text("00-ff ---p 0 0 0 [rollup]\nRss:  4096 kB\nPss:  2048 kB\n")
    return Machine("cp-1", "none", "10.0.0.1", tmp_path)


def test_a_machine_is_read_from_its_control_groups_and_processes(machine: Machine) -> None:
    seen = idle_usage.look(machine)
    assert seen.total == 12.5
    names = ["systemd", "kube-controller-manager", "approve-certificates", "a) b (c"]
    assert [process.name for _, process in sorted(seen.processes.items())] == names
    assert seen.processes[7] == Process(names[1], 1, "557", own=3.0, children=3.0)
    assert idle_usage.memory(machine) == {WHOLE: 600, WITHOUT_FILES: 400, **dict.fromkeys(names, 2.0)}


def test_unobserved_processes_are_counted_and_attributed_to_an_ancestor() -> None:
    before = Moment(0.0, 100.0, {
        1: Process("systemd", 0, "1", 10.0, 50.0),
        5: Process("sh", 1, "2", 1.0, 2.0),  # exits soon, as does its child
        6: Process("kubectl", 5, "3", 4.0),
        7: Process("etcd", 1, "4", 20.0),
    })  # fmt: skip
    after = Moment(50.0, 105.0, {
        1: Process("systemd", 0, "1", 10.5, 59.0),  # seven of the nine seconds predate the first snapshot
        6: Process("kubectl", 1, "9", 0.5),  # a different process with the same PID
        7: Process("etcd", 1, "4", 22.0),
    })  # fmt: skip
    cpu, short_lived = idle_usage.processor(before, after)
    assert cpu == {WHOLE: 10.0, SHORT_LIVED: 4.0, "systemd": 1.0, "kubectl": 1.0, "etcd": 4.0}
    assert short_lived == {"systemd": 4.0}


def usage(cpu: float, **processes: float) -> Usage:
    return Usage({WHOLE: cpu, **processes}, {"systemd": 0.01}, {WHOLE: 512.0, WITHOUT_FILES: 400.0})


def test_the_report_shows_the_clusters_side_by_side(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    rounds = {"kubeboot": [5.0, 9.0, 6.0], "kubeadm": [8.0, 8.0, 8.0]}

    def sample(way: str, rest: float, seconds: float) -> tuple[dict[str, Usage], float]:
        assert (rest, seconds) == (300, 60)
        return {"cp-1": usage(rounds[way].pop(), etcd=1.5), "worker-1": usage(2.0, **{way: 1.0})}, 0.2

    monkeypatch.setattr(idle_main, "sample", sample)
    assert idle_main.main(["-n", "3", "--for", "60"]) == 1
    *shown, last = capsys.readouterr().out.splitlines()
    said = json.loads(last)
    assert said["ratio"]["kubeadm"]["cp-1"] == {"cpu": 0.75, "memory": 1.0}
    assert shown[-1] == "FAILED memory of cp-1: the ratio to kubeadm is 1.0, and the bar is 1.0"
    assert said["kubeboot"]["cp-1"]["cpu"] == {WHOLE: 6.0, "etcd": 1.5}
    assert [line.split() for line in shown[:4]] == [
        ["cp-1,", "%", "of", "a", "core"],
        ["kubeboot", "kubeadm"],
        ["whole", "machine", "6.00", "8.00"],
        ["etcd", "1.50", "1.50"],
    ]
    assert ["kubeadm", "0.00", "1.00"] in [line.split() for line in shown]
    assert not any("systemd" in line for line in shown)


def test_measuring_only_one_cluster_succeeds_without_a_comparison(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idle_main, "sample", lambda *_: ({"cp-1": usage(9.0)}, 0.2))
    assert idle_main.main(["--only", "kubeboot"]) == 0


def test_results_measured_before_a_failure_are_printed(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def sample(way: str, *_: float) -> tuple[dict[str, Usage], float]:
        if way == "kubeadm":
            raise Failed("kubeadm init")
        return {"cp-1": usage(9.0)}, 0.2

    monkeypatch.setattr(idle_main, "sample", sample)
    for only, measured in (["kubeboot", "kubeadm"], {"kubeboot"}), (["kubeadm"], set()):
        with pytest.raises(Failed):
            idle_main.main(["--only", *only])
        assert {*json.loads(capsys.readouterr().out.splitlines()[-1])} & {*idle_main.WAYS} == measured
