"""The record of an upgrade: an annotation that workstations and joining machines read."""

from __future__ import annotations

import dataclasses
from typing import ClassVar

from kubeboot import errors
from kubeboot.kube.api import Object
from kubeboot.kube.change_record import ChangeRecord, describe_start


@dataclasses.dataclass(frozen=True)
class Upgrade(ChangeRecord):
    """From `source` to `target`, or back if `aborted`. It stays after its end, when it is `finished`."""

    ANNOTATION: ClassVar[str] = "kubeboot.io/upgrade"

    source: str
    target: str
    started_by: str = ""
    started_at: str = ""
    aborted: bool = False
    finished: bool = False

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


def require_none(upgrade: Upgrade | None) -> None:
    """Occupied (KB_UPGRADE) while an upgrade is under way: another command would undo part of it."""
    if upgrade is None or upgrade.finished:
        return
    go_on = "kubeboot upgrade abort" if upgrade.aborted else f"kubeboot upgrade apply {upgrade.target}"
    or_back = "" if upgrade.aborted else "; `kubeboot upgrade abort` goes back"
    raise errors.Occupied(
        f"{upgrade.sentence}, has not ended: nothing was changed",
        hint=f"`{go_on}` continues it, from any workstation{or_back}",
        reason="KB_UPGRADE",
    )


CORDONED = "kubeboot.io/cordoned-by-upgrade"
"""The annotation of a Node that an upgrade cordoned: `true` while its pods move, or a version."""


def held_until(node: Object) -> str:
    """The version without which the Node takes no pods: its machine was off. Empty for any other Node."""
    mark = (node["metadata"].get("annotations") or {}).get(CORDONED, "")
    return "" if mark == "true" else str(mark)
