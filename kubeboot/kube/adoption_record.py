"""The record of an adoption: an annotation that workstations and joining machines read."""

from __future__ import annotations

import dataclasses
from typing import ClassVar

from kubeboot import errors
from kubeboot.kube.change_record import ChangeRecord, describe_start


@dataclasses.dataclass(frozen=True)
class Adoption(ChangeRecord):
    """kubeboot takes over a cluster that kubeadm made, or gives it back if `undone`.

    Without `started_at` nothing has been changed yet: the cluster has no such record.
    """

    ANNOTATION: ClassVar[str] = "kubeboot.io/adoption"

    started_by: str = ""
    started_at: str = ""
    undone: bool = False
    finished: bool = False

    @property
    def is_under_way(self) -> bool:
        """Whether it has begun, and not ended."""
        return bool(self.started_at) and not self.finished

    @property
    def sentence(self) -> str:
        """`the adoption of this cluster, which alice@ws1 started at …`."""
        what = "the return of this cluster to kubeadm" if self.undone else "the adoption of this cluster"
        return what + describe_start(self.started_by, self.started_at)


def require_none(adoption: Adoption | None) -> None:
    """Occupied (KB_ADOPTION) while an adoption is under way: some machines are still kubeadm's."""
    if adoption is None or adoption.finished:
        return
    go_on = "kubeboot adopt --undo" if adoption.undone else "kubeboot adopt"
    or_back = "" if adoption.undone else "; `kubeboot adopt --undo` goes back"
    raise errors.Occupied(
        f"{adoption.sentence}, has not ended: nothing was changed",
        hint=f"`{go_on}` with the same inventory continues it, from any workstation{or_back}",
        reason="KB_ADOPTION",
    )
