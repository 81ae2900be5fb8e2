"""The record of a CA or key rotation: an annotation that workstations and machines read."""

from __future__ import annotations

import dataclasses
from typing import ClassVar, Literal

from kubeboot.base.quoting import arg
from kubeboot.kube.records.change_record import ChangeKind, ChangeRecord, describe_start

StageName = Literal["create", "trust", "sign", "distrust", "clean"]
STAGES: tuple[StageName, ...] = ("create", "trust", "sign", "distrust", "clean")
"""The last stage only removes the copies of both key pairs."""


@dataclasses.dataclass(frozen=True)
class Rotation(ChangeRecord):
    """A rotation of `subject`, such as `sa`. `stage` has started, and all earlier stages are complete.

    `old` and `new` are fingerprints. `undone`: the rotation is being rolled back. `signed_at`: since when
    every control plane uses the new key. The record is kept when it is `finished`.
    """

    ANNOTATION: ClassVar[str] = "kubeboot.io/rotation"
    REASON: ClassVar[str] = "KB_ROTATION"

    subject: str
    old: str
    new: str
    stage: StageName = "create"
    started_by: str = ""
    started_at: str = ""
    signed_at: str = ""
    undone: bool = False

    def __post_init__(self) -> None:
        if self.stage not in STAGES:
            raise ValueError(f"{self.stage} is not a valid stage")

    @property
    def sentence(self) -> str:
        """`the rotation of sa, which alice@ws1 started at …, stage trust`."""
        what = "the rollback of the rotation" if self.undone else "the rotation"
        started = describe_start(self.started_by, self.started_at)
        return f"{what} of {self.subject}{started}, stage {self.stage}"

    @property
    def kind(self) -> ChangeKind:
        return "CA rotation" if self.subject == "ca" else "key rotation"

    @property
    def resume_command(self) -> str:
        return f"kubeboot certs rotate-ca {arg(self.subject)}{' --undo' if self.undone else ''}"

    @property
    def rollback_command(self) -> str | None:
        return None if self.undone or self.has_begun("distrust") else f"{self.resume_command} --undo"

    def has_begun(self, stage: StageName) -> bool:
        """Return whether this stage has begun, and so all before it are complete."""
        return STAGES.index(self.stage) >= STAGES.index(stage)
