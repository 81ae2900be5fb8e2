"""The step that corrects SELinux labels."""

from __future__ import annotations

from typing import ClassVar

from kubeboot.engine import journal
from kubeboot.engine import undo as engine_undo
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView

_SHOWN = 3


class EnsureLabels(Step):
    """Every path in the journal, and each of `directories`, has the label of SELinux's policy.

    Each write labels its own path. This step corrects what a killed run left, and directories that existed
    before, such as mount points. The content of directories is left alone: it includes the volumes of pods.
    """

    directories: tuple[str, ...]
    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        wrong = self._find_mislabelled(view.host)
        if not wrong:
            return Ok()
        more = f" and {len(wrong) - _SHOWN} more" if len(wrong) > _SHOWN else ""
        return Drift(
            f"restore the SELinux labels of {', '.join(wrong[:_SHOWN])}{more}", "change", no_impact=True
        )

    def apply(self, target: Target, values: Values) -> None:
        if wrong := self._find_mislabelled(target.host):
            target.host.restore_labels(wrong)

    def _find_mislabelled(self, host: HostView) -> tuple[str, ...]:
        subjects = (engine_undo.subject(undo).partition(":") for _, undo in journal.read_intact_undos(host))
        recorded = (path for kind, _, path in subjects if kind in ("path", "mode"))
        return host.mislabelled(tuple(sorted({*self.directories, *recorded})))


def labels_step(host: str, directories: tuple[str, ...]) -> Step:
    """Return the step. It belongs to `trees/`, so it finishes before any unit is started."""
    return EnsureLabels(id="trees/labels", title="Restore SELinux labels", on=host, directories=directories)
