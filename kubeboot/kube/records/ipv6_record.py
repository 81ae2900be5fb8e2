"""The record of IPv6 being added to an IPv4 cluster: an annotation that workstations and machines read."""

from __future__ import annotations

import dataclasses
from typing import ClassVar

from kubeboot.kube.records.change_record import ChangeKind, ChangeRecord, describe_start


@dataclasses.dataclass(frozen=True)
class Ipv6Addition(ChangeRecord):
    """The addition of IPv6, with the new dual-stack ranges. The record is kept when it is `finished`."""

    ANNOTATION: ClassVar[str] = "kubeboot.io/ipv6"
    REASON: ClassVar[str] = "KB_IPV6"

    pods: str
    services: str
    started_by: str = ""
    started_at: str = ""

    @property
    def sentence(self) -> str:
        """`the addition of IPv6 to this cluster, which alice@ws1 started at …`."""
        return f"the addition of IPv6 to this cluster{describe_start(self.started_by, self.started_at)}"

    @property
    def kind(self) -> ChangeKind:
        return "IPv6"

    @property
    def resume_command(self) -> str:
        return "kubeboot up"
