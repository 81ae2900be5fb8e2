"""A read survives a timeout or a lost connection, and a change is not repeated without a check."""

from __future__ import annotations

import socket
import types
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import paramiko
import pytest

from kubeboot.base import errors, retries, waiting
from kubeboot.host import batch_reads
from kubeboot.host.api import ConnectionLost
from kubeboot.host.command import Result
from kubeboot.host.local import LocalView
from kubeboot.host.ssh import transport
from kubeboot.host.ssh.batch import BatchView
from kubeboot.host.ssh.forward import PortForwarder
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Login

every = pytest.mark.parametrize
UNITS = Result(0, b"kubelet.service loaded active running\n", b"")
DONE = Result(0, b"", b"")


class Clock(waiting.Clock):
    time = 0.0

    def now(self) -> float:
        return self.time

    def pause(self, seconds: float, stop: object) -> bool:
        self.time += seconds
        return False


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    own = Clock()
    monkeypatch.setattr(waiting, "CLOCK", own)
    monkeypatch.setattr(retries, "CLOCK", own)
    return own


class Machine:
    """A connection with these answers, of which the last is repeated. A timeout takes the whole deadline."""

    name = "w-1"

    def __init__(self, *answers: Result | type[errors.KubebootError]) -> None:
        self.answers, self.commands = list(answers), list[tuple[str, ...]]()

    def run(self, argv: tuple[str, ...], stdin: Iterable[bytes], deadline: float, *_: object) -> Result:
        self.commands.append(argv)
        mark = b"".join(stdin).strip()
        answer = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
        if not isinstance(answer, Result):
            retries.CLOCK.pause(deadline if answer is errors.TimedOut else 30.0, None)
            raise answer("no answer")
        return Result(0, b"%s%s0\n" % (answer.out, mark), b"") if "batch" in argv else answer


def alone(machine: Any) -> frozenset[str]:
    return SshHost(machine).active_units()


def batched(machine: Any) -> frozenset[str]:
    view = BatchView(machine)
    return batch_reads.fetch_and_read(view, view.active_units)


def local(machine: Any) -> frozenset[str]:
    view = LocalView()
    view._runner = machine.run
    return view.active_units()


@every("is_brief", [False, True])
@every("fault", [errors.TimedOut, ConnectionLost])
@every("read", [alone, batched, local])
def test_a_read_survives_one_fault(read: Callable[[Machine], object], fault: Any, is_brief: bool) -> None:
    with retries.command(is_brief=is_brief):
        assert read(Machine(fault, UNITS)) == {"kubelet.service"}


def test_a_timeout_of_systemd_is_not_a_machine_without_units() -> None:
    slow = Result(1, b"", b"Failed to list units: Connection timed out\n")
    assert alone(Machine(slow, UNITS)) == {"kubelet.service"}
    assert alone(Machine(Result(1, b"", b"System has not been booted with systemd as init system"))) == set()


def test_a_read_that_stays_slow_fails_and_the_outage_is_waited_for_once() -> None:
    machine: Any = Machine(errors.TimedOut)
    with pytest.raises(errors.TimedOut, match=r"tried for 15\ds"):
        SshHost(machine).read("/etc/kubernetes/admin.conf")
    machine.commands.clear()
    with pytest.raises(errors.TimedOut):
        SshHost(machine).unit("kubelet.service")
    assert len(machine.commands) == 1


@every(
    ("fault", "change"),
    [
        (errors.TimedOut, lambda host: host.write("/a", b"")),
        (ConnectionLost, lambda host: host.copy_tree("/a", "/b")),
        (ConnectionLost, lambda host: host.run_etcd_tool("/db", ("etcdctl", "snapshot", "save"))),
        (errors.TimedOut, lambda host: host.pull_image("unix:///cri.sock", "r.io/a:1", "")),
    ],
)
def test_not_even_a_wait_repeats_a_change_whose_result_is_unknown(fault: Any, change: Any) -> None:
    machine: Any = Machine(fault, DONE)
    with pytest.raises(fault):
        waiting.until(lambda: change(SshHost(machine)), "the change", 9999)
    assert len(machine.commands) == 1


def test_an_upload_is_not_repeated_with_the_rest_of_a_source_that_has_failed() -> None:
    class Busy(errors.Unreachable):
        is_temporary = True

    def source() -> Iterator[bytes]:
        yield b"half"
        raise Busy("the source is busy")

    machine: Any = Machine(DONE)
    with pytest.raises(Busy):
        SshHost(machine).load_into_docker(source())


@every(("pid", "restarts"), [(8, 1), (7, 2)])
def test_a_restart_is_repeated_only_if_the_old_process_still_runs(pid: int, restarts: int) -> None:
    before, after = (Result(0, b"MainPID=%d\nENVIRON\n" % each, b"") for each in (7, pid))
    machine: Any = Machine(before, ConnectionLost, after, DONE)
    SshHost(machine).restart("kubelet.service")
    assert sum("restart" in argv for argv in machine.commands) == restarts


@every(("answer_seconds", "dials"), [(0.05, 1), (6.0, 2)])
def test_a_port_is_silent_only_if_the_machine_is_not(clock: Clock, answer_seconds: float, dials: int) -> None:
    attempts: list[object] = []

    def dial(*arguments: object) -> None:
        attempts.append(arguments)
        raise TimeoutError

    link: Any = types.SimpleNamespace(open=object, require_answer=lambda _: clock.pause(answer_seconds, None))
    forwarder: Any = PortForwarder(Login("w-1"), link, link)
    forwarder.dial = dial
    with pytest.raises(TimeoutError):
        forwarder.dial_and_confirm("192.0.2.1", 443, 2.0)
    assert len(attempts) == dials


@every(
    ("failure", "seconds", "seconds_left", "is_brief", "limits"),
    [
        (TimeoutError, 8.0, None, False, (15, 17)),
        (ConnectionRefusedError, 0.0, None, False, (15, 16)),
        (ConnectionRefusedError, 0.0, None, True, (15, 16)),
        (socket.gaierror, 0.0, None, False, (0, 0)),
        (EOFError, 15.0, None, True, (15, 15)),
        (ConnectionRefusedError, 0.0, 120.0, False, (119, 121)),
        (TimeoutError, 8.0, 120.0, True, (15, 17)),
    ],
)
def test_how_long_a_login_is_tried(
    monkeypatch: pytest.MonkeyPatch,
    failure: type[Exception],
    seconds: float,
    seconds_left: float | None,
    is_brief: bool,
    limits: tuple[float, float],
) -> None:
    def log_in(*_: object) -> None:
        waiting.CLOCK.pause(seconds, None)
        raise failure

    monkeypatch.setattr(transport, "_log_in", log_in)
    login = Login("w-1", "", host="192.0.2.1")
    with retries.command(is_brief=is_brief), pytest.raises(errors.Unreachable) as caught:
        transport.connect(login, login.connection(), seconds_left)
    assert limits[0] <= waiting.CLOCK.now() <= limits[1]
    assert ("tried for" in caught.value.message) == bool(limits[0])


@every(
    "failure",
    [
        paramiko.ssh_exception.NoValidConnectionsError({("192.0.2.1", 22): ConnectionRefusedError()}),
        paramiko.ChannelException(paramiko.common.OPEN_FAILED_CONNECT_FAILED, "Connect failed"),
        TimeoutError(),
    ],
)
def test_an_absent_machine_is_waited_for_once(monkeypatch: pytest.MonkeyPatch, failure: Exception) -> None:
    """Each phase of a command has its own connections."""

    def log_in(*_: object) -> None:
        raise failure

    monkeypatch.setattr(transport, "_log_in", log_in)
    ends = []
    with retries.command():
        for address in ("192.0.2.1", "192.0.2.1", "192.0.2.2"):
            login = Login("w-1", "", host=address)
            with pytest.raises(errors.Unreachable):
                transport.connect(login, login.connection(), None)
            ends.append(round(waiting.CLOCK.now()))
    assert ends == [15, 15, 30]


def test_a_booting_machine_is_reached_once_its_sshd_listens(monkeypatch: pytest.MonkeyPatch) -> None:
    def log_in(*_: object) -> str:
        if waiting.CLOCK.now() < 14:
            raise ConnectionRefusedError
        return "the transport"

    monkeypatch.setattr(transport, "_log_in", log_in)
    login = Login("w-1", "", host="192.0.2.1")
    with retries.command():
        assert transport.connect(login, login.connection(), None) == "the transport"
