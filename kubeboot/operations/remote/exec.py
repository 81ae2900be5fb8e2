"""`kubeboot exec`: runs a user's command on many machines in parallel."""

from __future__ import annotations

import io
import threading
from collections.abc import Callable
from typing import BinaryIO, cast

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.engine.events import HostFinished
from kubeboot.fleet.access import connect, login
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.options import ExecOptions
from kubeboot.fleet.runs.results import MachineResults
from kubeboot.host.local import LocalHost, run
from kubeboot.host.ssh.host import SshHost
from kubeboot.inventory.model import Machine

PrintLine = Callable[[str, str, bool], None]
"""(machine, line, whether it is from stderr)."""

COMMAND_NOT_FOUND = 127
"""A shell's exit status for an unknown command."""


_MAX_LINE = 16 << 20


class LineWriter(io.RawIOBase):
    """A binary file that calls a function with each whole line, or with the parts of a very long one."""

    def __init__(self, print_line: Callable[[str], None]) -> None:
        self._print_line = print_line
        self._rest = b""

    def writable(self) -> bool:
        return True

    def write(self, data: object) -> int:
        written = bytes(cast(bytes, data))
        *lines, self._rest = (self._rest + written).split(b"\n")
        for line in lines:
            self._print_line(line.decode(errors="replace"))
        if len(self._rest) > _MAX_LINE:
            self.finish()
        return len(written)

    def finish(self) -> None:
        """Print the last line, if it has no newline."""
        if self._rest:
            self._print_line(self._rest.decode(errors="replace"))
            self._rest = b""


def execute(
    options: ExecOptions, print_line: PrintLine, opener: login.OpenHost = login.open_host
) -> tuple[HostFinished, ...]:
    """Run the command on all selected machines. A machine has failed if the exit status is not 0."""
    machines = options.inventory.select(options.limit)
    lock = threading.Lock()
    results = MachineResults(lambda event: None)
    with connect.Connector(lambda event: None, opener) as connector:

        def execute_on(machine: Machine) -> HostFinished:
            def print_locked(line: str, is_stderr: bool) -> None:
                with lock:
                    print_line(machine.name, line, is_stderr)

            return _execute_on(connector.connect(machine), options, print_locked)

        finished = results.on_each({machine.name: machine for machine in machines}, execute_on)
    for result in finished.values():
        results.add(result)
    return results.in_order(machine.name for machine in machines)


def _execute_on(
    machine: ConnectedMachine, options: ExecOptions, print_line: Callable[[str, bool], None]
) -> HostFinished:
    out, err = (
        LineWriter(lambda line: print_line(line, False)),
        LineWriter(lambda line: print_line(line, True)),
    )
    status = _run(machine, options, cast(BinaryIO, out), cast(BinaryIO, err))
    out.finish()
    err.finish()
    if status == 0:
        return HostFinished(machine.name, "ok")
    message, hint = f"exit status {status}", _hint(options.argv, status)
    return HostFinished(machine.name, "failed", message=message, hint=hint, reason="KB_COMMAND")


def _hint(argv: tuple[str, ...], status: int) -> str | None:
    """Return a hint for a quoted command line, which ssh would have passed to a shell."""
    if status != COMMAND_NOT_FOUND or len(argv) > 1 or len(argv[0].split()) < 2:
        return None
    return f"the command is not run by a shell; use `-- sh -c {arg(argv[0], own=True)}`"


def _run(machine: ConnectedMachine, options: ExecOptions, out: BinaryIO, err: BinaryIO) -> int:
    if isinstance(machine.host, SshHost):
        return machine.host.connection.stream(options.argv, None, out, err, root=options.root)
    if isinstance(machine.host, LocalHost):
        result = run(options.argv, (), options.deadline)
        out.write(result.out)
        err.write(result.err)
        return result.status
    raise errors.UsageProblem(f"{machine.name}: commands can run only over SSH or on the local machine")
