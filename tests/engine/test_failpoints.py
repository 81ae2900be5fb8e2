"""KUBEBOOT_FAIL: accepted values, rejected values and their effect. Also concurrent runs on one machine."""

from __future__ import annotations

import contextlib
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.cluster.machine.run_plan import describe_lock_holder
from kubeboot.engine import failpoints
from kubeboot.engine.failpoints import Failpoint, FailpointCallback, Failpoints, Recorder
from kubeboot.engine.step import Target
from kubeboot.host import api, locks
from kubeboot.host.local import LocalHost
from kubeboot.kube.clients.api import NoApi
from tests.every import every
from tests.fakes.etcd import FakeEtcd, member
from tests.fakes.host import FakeHost

pytestmark = [pytest.mark.slow, pytest.mark.needs("linux")]

Pair = tuple[subprocess.Popen[str], ...]

ROUNDS = 200
HOLD = """
import sys, time
from kubeboot.host import locks
from kubeboot.host.local import LocalHost
with LocalHost("m").lock(sys.argv[1], "alice@ws1 pid 8 since 14:02:00: kubeboot init"):
    print("held", flush=True)
    time.sleep(60)
"""


@every("mode", failpoints.MODES)
@every("operation", ["journal", "settle", "before-1", "between-12", "after-3"])
@every("step", ["kubelet/config", "cluster/clusterrole-system:coredns"])
def test_a_step_id_may_contain_colons(step: str, operation: str, mode: str) -> None:
    point = Failpoint(step, operation, mode)  # type: ignore[arg-type]
    assert failpoints.parse(f"{step}:{operation}:{mode}") == Failpoints((point,))


def test_failpoints_are_recorded_in_a_file(tmp_path: Path) -> None:
    found = failpoints.parse(f"record:{tmp_path}/places")
    assert found == Recorder(f"{tmp_path}/places")
    found.reach("a/b", "after-1", lambda: None)
    found.reach("a/b", "settle", lambda: None)
    assert (tmp_path / "places").read_text() == "a/b:after-1\na/b:settle\n"


@every(
    "text",
    ["x", ":", "::", "a:b", "a/b:after-1", "a/b:after-0:kill", "a/b:after:kill", "a/b:after-1:die", "record:",
     ":after-1:kill", "a/b::kill", "a/b:after-1:kill,", "a/b:after-1:kill,c",
     "a/b:AFTER-1:kill", "a/b:after-1:kill ", "\0:\0:\0"],
)  # fmt: skip
def test_a_malformed_value_is_rejected(text: str) -> None:
    with pytest.raises(errors.UsageProblem, match="KUBEBOOT_FAIL") as caught:
        failpoints.create_hook({failpoints.VARIABLE: text}, {"a/b"})
    assert caught.value.exit_code == 2
    assert "KUBEBOOT_FAIL=STEP:OPERATION:MODE" in (caught.value.hint or "")


def test_a_step_that_the_plan_does_not_have_is_refused() -> None:
    with pytest.raises(errors.UsageProblem, match="no step c/d"):
        failpoints.create_hook({failpoints.VARIABLE: "c/d:after-1:kill"}, {"a/b"})


@pytest.mark.parametrize("environ", [{}, {failpoints.VARIABLE: ""}])
def test_nothing_is_wrapped_if_the_variable_is_unset_or_empty(environ: dict[str, str]) -> None:
    do = Target(FakeHost(), NoApi())
    assert failpoints.create_hook(environ, ()).wrap("a/b", do) is do


def test_every_write_to_a_machine_or_a_cluster_has_failpoints() -> None:
    assert {"write", "put", "start", "kill", "import_images", "remove_tree"} < api.HOST_WRITES
    assert {"apply", "create", "patch_merge", "delete", "evict"} == failpoints.API_WRITES
    assert {
        "add_learner", "promote", "remove", "move_leader", "downgrade", "set_peer_url", "write_values",
    } == failpoints.ETCD_WRITES  # fmt: skip
    assert not {"read", "stat", "lock", "dial"} & api.HOST_WRITES


def test_an_error_is_raised_at_the_requested_failpoint() -> None:
    host = FakeHost()
    at = failpoints.parse("a/b:after-2:error")
    do = FailpointCallback(at.reach).wrap("a/b", Target(host, NoApi()))
    do.host.write("/etc/one", b"")
    with pytest.raises(errors.KubebootError, match="failing at after-2"):
        do.host.mkdir("/etc/two")
    assert [change.op for change in host.changes] == ["write", "mkdir"]


def test_the_first_of_several_failpoints_to_be_reached_is_triggered(
    capfd: pytest.CaptureFixture[str],
) -> None:
    at = failpoints.parse("a/b:after-2:error,a/b:before-2:error")
    do = FailpointCallback(at.reach).wrap("a/b", Target(FakeHost(), NoApi()))
    do.host.mkdir("/etc/one")
    with pytest.raises(errors.KubebootError, match="failing at before-2"):
        do.host.mkdir("/etc/two")
    assert capfd.readouterr().err == f"{failpoints.MESSAGE_PREFIX}a/b:before-2\n"


def test_etcd_membership_changes_have_failpoints() -> None:
    seen: list[str] = []
    etcd = FakeEtcd(member(1))
    do = FailpointCallback(lambda step, at, leave: seen.append(at)).wrap(
        "a/b", Target(FakeHost(), NoApi(), etcd)
    )
    with do.etcd.exclusively():
        do.etcd.add_learner("https://192.0.2.12:2380")
    assert (len(do.etcd.members()), seen) == (2, ["before-1", "after-1"])


def test_between_a_write_and_its_rename_there_is_a_temporary_file() -> None:
    host = FakeHost()
    at = failpoints.parse("a/b:between-1:error")
    do = FailpointCallback(at.reach).wrap("a/b", Target(host, NoApi()))
    with pytest.raises(errors.KubebootError):
        do.host.write("/etc/one", b"new")
    assert host.read("/etc/one") is None
    assert host.read("/etc/.one.kubeboot-00000000") == b"new"


def test_kill_is_sigkill() -> None:
    reach = "parse('a:settle:kill').reach('a', 'settle', lambda: None)"
    code = f"from kubeboot.engine.failpoints import parse; {reach}"
    assert subprocess.run((sys.executable, "-c", code), check=False).returncode == -signal.SIGKILL


@pytest.fixture
def held(tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    argv = (sys.executable, "-c", HOLD, str(tmp_path / "lock"))
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None and process.stdout.readline() == "held\n"
        yield process
        process.kill()


def test_a_second_run_reports_the_lock_holder_its_start_time_and_its_command(
    held: object, tmp_path: Path
) -> None:
    with (
        pytest.raises(errors.Occupied, match="alice@ws1 pid 8 since 14:02:00: kubeboot init") as caught,
        LocalHost("m").lock(str(tmp_path / "lock"), describe_lock_holder("init")),
    ):
        pytest.fail("two hold the lock")
    assert caught.value.exit_code == 7


def test_the_lock_of_a_killed_run_is_released_automatically(
    held: subprocess.Popen[str], tmp_path: Path
) -> None:
    held.kill()
    held.wait()
    with LocalHost("m").lock(str(tmp_path / "lock"), describe_lock_holder("init")):
        pass


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    argv = (sys.executable, "-m", "tests.engine.race", str(tmp_path / "lock"))
    with contextlib.ExitStack() as stack:
        yield tuple(
            stack.enter_context(
                subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            )
            for _ in range(2)
        )


def said(pair: Pair, first: int = 0) -> list[str]:
    """Signal both processes to continue at once, and return their output lines in the order of `pair`."""
    for process in (pair[first], pair[1 - first]):
        assert process.stdin is not None
        process.stdin.write("\n")
        process.stdin.flush()
    return [process.stdout.readline().strip() for process in pair if process.stdout is not None]


def test_exactly_one_of_two_concurrent_runs_proceeds(pair: Pair) -> None:
    """The order of the signals alternates, because on a busy machine the first process may always win."""
    winners = set()
    for number in range(ROUNDS):
        ended = said(pair, number % 2)
        winner = ended.index("ran")
        told = rf"7 m is being changed by \S+ pid {pair[winner].pid} since [\d:]+: kubeboot init"
        assert re.match(told, ended[1 - winner]), ended
        assert said(pair) == ["left", "left"]
        winners.add(winner)
    assert winners == {0, 1}


def test_the_lock_stays_exclusive_while_reset_removes_the_lock_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locks, "HOLDER_TIMEOUT", 0.0)  # do not wait for the holder's description
    path, host = tmp_path / "lock", LocalHost("m")
    not_ours: list[str] = []

    def reset() -> None:
        for _ in range(ROUNDS):
            try:
                with host.lock(str(path), "reset"):
                    path.unlink()
            except errors.Occupied:
                continue
            except FileNotFoundError:
                not_ours.append("somebody else held the lock, and removed its file")

    threads = [threading.Thread(target=reset) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not_ours == []


def test_a_malformed_value_stops_a_command_before_it_reads_anything() -> None:
    environ = {"PATH": "/usr/bin:/bin", "KUBEBOOT_FAIL": "nonsense", "PYTHONPATH": "."}
    argv = (sys.executable, "-m", "kubeboot", "reset", "--yes", "--dry-run")
    done = subprocess.run(argv, env=environ, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "error: KUBEBOOT_FAIL=nonsense" in done.stderr and "Traceback" not in done.stderr
