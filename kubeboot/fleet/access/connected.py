"""A machine to which kubeboot has logged in."""

from __future__ import annotations

import contextlib
import dataclasses
from contextlib import AbstractContextManager

from kubeboot.config.node import Role
from kubeboot.host.api import HostTarget, HostView
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.host.model import Facts
from kubeboot.host.ssh.batch import BatchView
from kubeboot.host.ssh.host import SshHost
from kubeboot.inventory.model import Machine


@dataclasses.dataclass(frozen=True)
class ConnectedMachine:
    """A machine to which the connection succeeded."""

    entry: Machine
    """The machine's entry in the inventory."""
    host: HostTarget
    facts: Facts
    clock_offset: float = 0.0
    """The minimum number of seconds by which its clock is ahead of this computer's; negative if behind."""

    @property
    def name(self) -> str:
        """The machine's name in the inventory."""
        return self.entry.name

    @property
    def role(self) -> Role:
        """The machine's main role in the inventory."""
        return self.entry.role

    def view(self) -> HostView:
        """Return a read-only view of the machine. Over SSH, it reads in batches."""
        if isinstance(self.host, SshHost):
            return BatchView(self.host.connection)
        return LocalView(self.host.name) if isinstance(self.host, LocalHost) else self.host

    def spare_view(self) -> HostView:
        """Return a view for background reads, which must not occupy the shell that the others use."""
        if isinstance(self.host, SshHost):
            self.host.connection.add_shell()
        return self.view()

    def keep_connected(self) -> AbstractContextManager[None]:
        """Keep the machine's connection open, even if other machines are waiting for one."""
        return (
            self.host.connection.keep_connected()
            if isinstance(self.host, SshHost)
            else contextlib.nullcontext()
        )
