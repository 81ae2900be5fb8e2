"""The record of a change of an authority or a key: an annotation that workstations and machines read."""

from __future__ import annotations

import dataclasses
from typing import ClassVar, Literal

from kubeboot.kube.records.change_record import ChangeKind, ChangeRecord, describe_start

StageName = Literal["create", "trust", "sign", "distrust", "clean"]
STAGES: tuple[StageName, ...] = ("create", "trust", "sign", "distrust", "clean")
"""In the last one nothing is left to do but to remove the copies of both pairs."""


@dataclasses.dataclass(frozen=True)
class Rotation(ChangeRecord):
    """A change of `subject`, such as `sa`. `stage`: the last one that has begun; before it all are complete.

    `old` and `new` are fingerprints. `undone`: on its way back to the old one. `signed_at`: since when every
    control plane uses the new one. The record stays after the end, when it is `finished`.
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
            raise ValueError(f"{self.stage} is no stage")

    @property
    def sentence(self) -> str:
        """`the change of sa, which alice@ws1 started at …, stage trust`."""
        what = "the way back from the change" if self.undone else "the change"
        started = describe_start(self.started_by, self.started_at)
        return f"{what} of {self.subject}{started}, stage {self.stage}"

    @property
    def kind(self) -> ChangeKind:
        return "CA rotation" if self.subject == "ca" else "key rotation"

    @property
    def resume_command(self) -> str:
        return f"kubeboot certs rotate-ca {self.subject}{' --undo' if self.undone else ''}"

    @property
    def rollback_command(self) -> str | None:
        return None if self.undone or self.has_begun("distrust") else f"{self.resume_command} --undo"

    def has_begun(self, stage: StageName) -> bool:
        """Whether this stage has begun, and so all before it are complete."""
        return STAGES.index(self.stage) >= STAGES.index(stage)
