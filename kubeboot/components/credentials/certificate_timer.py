"""The timer that renews a machine's certificates with the CA keys on that machine."""

from __future__ import annotations

from kubeboot import render
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step
from kubeboot.steps import units
from kubeboot.steps.node_service import NodeService

SCRIPT = "/usr/local/lib/kubeboot/renew-certificates"
TIMER = "kubeboot-certificates.timer"
SERVICE = "kubeboot-certificates.service"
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


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the script and its units. The timer starts once the certificates exist."""
    days = spec.certificates.validity_days
    script = render.template("certificates/renew.sh")
    values = {"validity": days * _DAY, "hours": min(24, 2 * days)}
    return _RENEWAL.triggered_steps(node.name, script, values, requires={"pki/"}, kind=units.EnsureTimer)
