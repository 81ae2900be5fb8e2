"""The record of an upgrade: an annotation that workstations and joining machines read."""

from __future__ import annotations

import dataclasses
from typing import ClassVar

from kubeboot.kube.api import Object
from kubeboot.kube.change_record import ChangeKind, ChangeRecord, describe_start


@dataclasses.dataclass(frozen=True)
class Upgrade(ChangeRecord):
    """From `source` to `target`, or back if `aborted`. It stays after its end, when it is `finished`."""

    ANNOTATION: ClassVar[str] = "kubeboot.io/upgrade"
    REASON: ClassVar[str] = "KB_UPGRADE"

    source: str
    target: str
    started_by: str = ""
    started_at: str = ""
    aborted: bool = False

    @property
    def destination(self) -> str:
        """The version that the cluster has in the end."""
        return self.source if self.aborted else self.target

    @property
    def sentence(self) -> str:
        """`the upgrade from v1.36.8 to v1.37.3, which alice@ws1 started at …`."""
        way = f"from {self.source} to {self.target}"
        what = f"the way back from the upgrade {way}" if self.aborted else f"the upgrade {way}"
        return what + describe_start(self.started_by, self.started_at)

    @property
    def kind(self) -> ChangeKind:
        return "upgrade rollback" if self.aborted else "upgrade"

    @property
    def resume_command(self) -> str:
        return "kubeboot upgrade abort" if self.aborted else f"kubeboot upgrade apply {self.target}"

    @property
    def rollback_command(self) -> str | None:
        return None if self.aborted else "kubeboot upgrade abort"


CORDONED = "kubeboot.io/cordoned-by-upgrade"
"""The annotation of a Node that an upgrade cordoned: `true` while its pods move, or a version."""


def held_until(node: Object) -> str:
    """The version without which the Node takes no pods: its machine was off. Empty for any other Node."""
    mark = (node["metadata"].get("annotations") or {}).get(CORDONED, "")
    return "" if mark == "true" else str(mark)
