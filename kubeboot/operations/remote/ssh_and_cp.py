"""`kubeboot ssh` and `kubeboot cp`: access to one machine with the inventory's login settings."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import BinaryIO

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.fleet.access import discovered
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.access.login import MAX_PROMPTS, LoginPrompter
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.interactive import terminal
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.objects import member_names
from kubeboot.kube.objects.names import shortened

_BROKEN_PIPE = 141
"""A shell's exit status for a command that was terminated by SIGPIPE."""


def find(inventory: Inventory, name: str) -> Machine:
    """Return the machine with this name or address, or the only machine in this group."""
    machines = (
        [machine for machine in inventory.machines if machine.name == name]
        or [machine for machine in inventory.machines if name in (machine.address, machine.access.host)]
        or inventory.namesakes(name)
    )
    if len(machines) > 1:
        candidates = {each.name: f"the machine {each.name}" for each in machines}
        raise member_names.ambiguous(name, "kubeboot ssh", candidates)
    machines = machines or inventory.select((name,))
    if len(machines) != 1:
        raise errors.UsageProblem(
            f"`{name}` matches several machines: {shortened([machine.name for machine in machines])}",
            hint=f"specify one of them, or run a command on all with `kubeboot exec --limit {arg(name)}`",
        )
    return machines[0]


@contextlib.contextmanager
def connect(machine: Machine, prompter: LoginPrompter, *, root: bool) -> Iterator[Connection]:
    """Log in, with the user's help if necessary. Unlike other commands, it needs sudo only with `root`."""
    for attempts_left in reversed(range(MAX_PROMPTS)):
        host = prompter(machine)
        if not isinstance(host, SshHost):
            raise errors.UsageProblem(
                f"{machine.name} is this computer: the inventory gives it a local connection",
                hint="use your shell and cp directly",
            )
        with contextlib.closing(host.connection) as connection:
            try:
                connection.host_keys()
                discovered.require_plausible(machine, host)
                if root and isinstance(machine, discovered.OnProbation):
                    discovered.require_proof(ConnectedMachine(machine, host, host.facts()))
                elif root:
                    host.stat("/")
            except errors.KubebootError as error:
                if attempts_left and prompter.ask_about(error, machine, host):
                    continue
                raise
            yield connection
            return


def run(
    connection: Connection,
    words: tuple[str, ...],
    streams: tuple[BinaryIO, BinaryIO, BinaryIO],
    *,
    root: bool,
    has_terminal: bool,
) -> int:
    """Run a command or the login shell and return its exit status. A single word is passed to `sh -c`."""
    argv = ("sh", "-c", *words) if len(words) == 1 else words
    if has_terminal:
        return terminal.run(connection, argv, *streams[:2], root=root)
    try:
        return connection.stream(argv or terminal.LOGIN_SHELL, *streams, root=root)
    except BrokenPipeError:
        return _BROKEN_PIPE
    except OSError as error:
        raise errors.KubebootError(
            f"cannot pass on the command's input or output: {error.strerror}",
            hint="check the files that they are redirected to, and the disk (df -h)",
            reason="KB_OUTPUT",
        ) from error
