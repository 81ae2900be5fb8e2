"""The record of a change of `networking.encryption`: an annotation that workstations and machines read."""

from __future__ import annotations

import dataclasses
from typing import ClassVar

from kubeboot.kube.records.change_record import ChangeKind, ChangeRecord, describe_start


@dataclasses.dataclass(frozen=True)
class NetworkSwitch(ChangeRecord):
    """The switch of the pod network to the backend for `encryption`."""

    ANNOTATION: ClassVar[str] = "kubeboot.io/network-encryption"
    REASON: ClassVar[str] = "KB_NETWORK_SWITCH"

    encryption: str
    started_by: str = ""
    started_at: str = ""

    @property
    def sentence(self) -> str:
        start = describe_start(self.started_by, self.started_at)
        return f"the switch of networking.encryption to {self.encryption}{start}"

    @property
    def kind(self) -> ChangeKind:
        return "network switch"

    @property
    def resume_command(self) -> str:
        return "kubeboot up"
