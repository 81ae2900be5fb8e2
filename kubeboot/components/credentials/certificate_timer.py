"""The timer that renews a machine's certificates with the CA keys on that machine."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

from kubeboot import render
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step, View
from kubeboot.engine.undo import Undo
from kubeboot.steps import files, units

SCRIPT = "/usr/local/lib/kubeboot/renew-certificates"
TIMER = "kubeboot-certificates.timer"
SERVICE = "kubeboot-certificates.service"
_UNITS = "/etc/systemd/system"
_DAY = 86400
OVERDUE = 0.27
"""The fraction of a certificate's lifetime that remains when its renewal has been failing for days. The
script renews a certificate when a third remains, or up to a tenth of that later."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class EnsureTimer(units.EnsureActive):
    """The timer is active. `reset` also stops a renewal that is in progress."""

    def undo(self, view: View) -> Sequence[Undo]:
        return (*units.undo_unit(view, self.triggers), *super().undo(view))


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the script and its units. The timer starts once the certificates exist."""
    days = spec.certificates.validity_days
    table = (
        ("renewal/script", "Install the certificate renewal script", SCRIPT,
         render.template("certificates/renew.sh"), 0o755),
        ("renewal/service", "Write the service that renews certificates", f"{_UNITS}/{SERVICE}",
         render.template("systemd/kubeboot-certificates.service.j2", script=SCRIPT, validity=days * _DAY),
         0o644),
        ("renewal/timer-unit", "Write the timer that renews certificates", f"{_UNITS}/{TIMER}",
         render.template("systemd/kubeboot-certificates.timer.j2", hours=min(24, 2 * days)), 0o644),
    )  # fmt: skip
    written = files.file_steps(node.name, table)
    timer = EnsureTimer(
        id="renewal/timer",
        title="Start the timer that renews certificates",
        on=node.name,
        requires=frozenset({"pki/", *(step.id for step in written)}),
        triggered_by=frozenset({"renewal/service", "renewal/timer-unit"}),
        unit=TIMER,
        triggers=SERVICE,
    )
    return (*written, timer)
