"""The timer that renews a machine's certificates with the CA keys on that machine."""

from __future__ import annotations

from collections.abc import Sequence

from kubeboot.base import templating
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step, View
from kubeboot.engine.undo import RemovePath, Undo
from kubeboot.host.shell import lock_files
from kubeboot.steps import files
from kubeboot.steps.node_service import NodeService

SCRIPT = "/usr/local/lib/kubeboot/renew-certificates"
TIMER = "kubeboot-certificates.timer"
SERVICE = "kubeboot-certificates.service"
_EXPIRY_SCRIPT = "/usr/local/lib/kubeboot/certificate-expiry"
_METRICS = "/run/kubeboot-certificates.prom"
"""The expiry dates after the timer's last run, which the monitoring addon's node-exporter reads."""
_RENEWAL = NodeService(
    purpose="renews certificates",
    script=SCRIPT,
    service=SERVICE,
    trigger=TIMER,
    script_step="renewal/script",
    service_step="renewal/service",
    trigger_step="renewal/timer-unit",
    start_step="renewal/timer",
)
_DAY = 86400
OVERDUE = 0.27
"""The fraction of a certificate's lifetime that remains when its renewal has been failing for days. The
script renews a certificate when a third remains, or up to a tenth of that later."""


class EnsureExpiryScript(files.EnsureFile):
    """Installs the script that exports expiry dates. Its undo also removes its complete or partial output."""

    def undo(self, view: View) -> Sequence[Undo]:
        return (RemovePath(_METRICS), RemovePath(f"{_METRICS}.new"), *super().undo(view))


def script() -> str:
    """Return the renewal script, which is the same on all machines."""
    return templating.template("certificates/renew.sh.j2", is_held=lock_files.IS_HELD)


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the scripts and their units. The timer starts once the certificates exist."""
    days = spec.certificates.validity_days
    expiry = EnsureExpiryScript(
        id="renewal/expiry-script",
        title="Install the script that exports the certificates' expiry dates",
        on=node.name,
        requires=frozenset({"trees/"}),
        path=_EXPIRY_SCRIPT,
        data=templating.read("certificates/expiry.sh").encode(),
        mode=0o755,
    )
    values = {
        "validity": days * _DAY,
        "hours": min(24, 2 * days),
        "expiry_script": _EXPIRY_SCRIPT,
        "metrics": _METRICS,
    }
    requires = {"pki/", expiry.id}
    renewal = _RENEWAL.triggered_steps(node.name, script(), values, requires=requires)
    return (expiry, *renewal)
