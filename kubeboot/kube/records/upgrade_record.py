"""The record of an upgrade: an annotation that workstations and joining machines read."""

from __future__ import annotations

import dataclasses
from typing import ClassVar

from kubeboot.base.quoting import arg
from kubeboot.config import versions
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.change_record import ChangeKind, ChangeRecord, describe_start


@dataclasses.dataclass(frozen=True)
class Upgrade(ChangeRecord):
    """An upgrade from `source` to `target`, or its rollback if `aborted`. It is kept when `finished`."""

    ANNOTATION: ClassVar[str] = "kubeboot.io/upgrade"
    REASON: ClassVar[str] = "KB_UPGRADE"

    source: str
    target: str
    started_by: str = ""
    started_at: str = ""
    aborted: bool = False
    kubelet_source: str = ""
    """The version that kubelets and kube-proxy had when this minor began, if it is older than `source`."""
    kubelet_target: str = ""
    """The version that kubelets and kube-proxy get next, if it is newer than `target`."""

    @property
    def defers_kubelets(self) -> bool:
        """Whether only the control plane's components get the target, on their way to a later minor."""
        return not self.aborted and versions.is_other_minor(self.target, self.kubelet_target)

    def followed_by(self, version: str) -> Upgrade:
        """Return the record of the next minor, after one that has deferred the kubelets."""
        return dataclasses.replace(
            self,
            source=self.target,
            target=version,
            kubelet_source=self.kubelet_source or self.source,
            kubelet_target=self.kubelet_target
            if versions.is_other_minor(version, self.kubelet_target)
            else "",
        )

    @property
    def destination(self) -> str:
        """The version that the cluster has in the end."""
        return self.source if self.aborted else self.target

    @property
    def sentence(self) -> str:
        """`the upgrade from v1.36.8 to v1.37.3, which alice@ws1 started at …`."""
        way = f"from {self.source} to {self.target}"
        what = f"the rollback of the upgrade {way}" if self.aborted else f"the upgrade {way}"
        return what + describe_start(self.started_by, self.started_at)

    @property
    def kind(self) -> ChangeKind:
        return "upgrade rollback" if self.aborted else "upgrade"

    @property
    def resume_command(self) -> str:
        version = self.kubelet_target or self.target
        return "kubeboot upgrade abort" if self.aborted else f"kubeboot upgrade apply {arg(version)}"

    @property
    def rollback_command(self) -> str | None:
        return None if self.aborted else "kubeboot upgrade abort"


CORDONED = "kubeboot.io/cordoned-by-upgrade"
"""The annotation of a Node that an upgrade cordoned: `true` while its pods move, or a version."""


def held_until(node: Object) -> str:
    """Return the version that a Node needs before it is uncordoned, if its machine was off; else empty."""
    mark = (node["metadata"].get("annotations") or {}).get(CORDONED, "")
    return "" if mark == "true" else str(mark)
