"""The record of an adoption: an annotation that workstations and joining machines read."""

from __future__ import annotations

import dataclasses
from typing import ClassVar

from kubeboot.kube.records.change_record import ChangeKind, ChangeRecord, describe_start


@dataclasses.dataclass(frozen=True)
class Adoption(ChangeRecord):
    """kubeboot takes over a cluster that kubeadm created, or returns it to kubeadm if `undone`.

    Without `started_at` nothing has been changed yet: the cluster has no such record.
    """

    ANNOTATION: ClassVar[str] = "kubeboot.io/adoption"
    REASON: ClassVar[str] = "KB_ADOPTION"

    started_by: str = ""
    started_at: str = ""
    undone: bool = False

    @property
    def is_under_way(self) -> bool:
        """Whether the adoption has started and is still in progress."""
        return bool(self.started_at) and not self.finished

    @property
    def sentence(self) -> str:
        """`the adoption of this cluster, which alice@ws1 started at …`."""
        what = "the return of this cluster to kubeadm" if self.undone else "the adoption of this cluster"
        return what + describe_start(self.started_by, self.started_at)

    @property
    def kind(self) -> ChangeKind:
        return "adoption"

    @property
    def resume_command(self) -> str:
        return "kubeboot adopt --undo" if self.undone else "kubeboot adopt"

    @property
    def rollback_command(self) -> str | None:
        return None if self.undone else "kubeboot adopt --undo"
