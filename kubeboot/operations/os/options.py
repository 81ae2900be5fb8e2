"""The options of `os upgrade` and `os reboot`."""

from __future__ import annotations

import dataclasses
from typing import Literal

from kubeboot.base.quoting import arg
from kubeboot.fleet.options import UpgradeOptions
from kubeboot.fleet.runs.purpose import Purpose


@dataclasses.dataclass(frozen=True)
class MaintenanceOptions(UpgradeOptions):
    """The options of an upgrade, plus the actions to take on each machine."""

    updates_packages: bool = True
    reboot: Literal["if-needed", "always", "never"] = "if-needed"
    reboot_seconds: float = 600.0
    """How long to wait for a rebooted machine to respond, before --timeout-scale is applied."""

    @property
    def purpose(self) -> Purpose:
        command = "os upgrade" if self.updates_packages else "os reboot"
        return Purpose(command, command)

    @property
    def command_line(self) -> str:
        """The command that continues this run."""
        words = ["kubeboot", *self.purpose.command.split()]
        if self.updates_packages and self.reboot != "if-needed":
            words += ("--reboot", self.reboot)
        if not self.updates_packages and self.reboot == "if-needed":
            words.append("--if-needed")
        if self.fleet.limit:
            words += ("--limit", ",".join(self.fleet.limit))
        return arg(*words, own=True)
