"""The record of an `os upgrade` or `os reboot`, and the annotations that they use on Nodes."""

from __future__ import annotations

import dataclasses
from typing import ClassVar

from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.change_record import ChangeRecord, describe_start

CORDONED = "kubeboot.io/cordoned-by-maintenance"
REBOOT_REQUIRED = "kubeboot.io/reboot-required"
"""Why a Node's machine needs a reboot, separated by semicolons. The machine writes it."""


@dataclasses.dataclass(frozen=True)
class Maintenance(ChangeRecord):
    """The state that a later run cannot read from the machines. It blocks no command, to allow repairs."""

    ANNOTATION: ClassVar[str] = "kubeboot.io/os-maintenance"

    command: str = ""
    started_by: str = ""
    started_at: str = ""
    machines: list[str] = dataclasses.field(default_factory=list)
    """The machines of all unfinished runs."""
    requested: list[str] = dataclasses.field(default_factory=list)
    """The machines that must reboot in any case. A machine that no longer has the request has rebooted."""
    current: list[str] = dataclasses.field(default_factory=list)
    """The machines in progress. They must be healthy before any other machine is changed."""

    @property
    def sentence(self) -> str:
        return f"the maintenance of the operating systems{describe_start(self.started_by, self.started_at)}"

    @property
    def resume_command(self) -> str:
        return self.command

    def only(self, names: set[str]) -> Maintenance:
        """Return the record for these of its machines; it is finished if none remains."""
        return dataclasses.replace(
            self,
            machines=sorted(names.intersection(self.machines)),
            requested=sorted(names.intersection(self.requested)),
            current=sorted(names.intersection(self.current)),
            finished=names.isdisjoint(self.machines),
        )


def reboot_reasons(node: Object) -> tuple[str, ...]:
    """Return why the Node's machine needs a reboot, according to its last report."""
    text = str((node["metadata"].get("annotations") or {}).get(REBOOT_REQUIRED, ""))
    return tuple(filter(None, text.split(";")))
