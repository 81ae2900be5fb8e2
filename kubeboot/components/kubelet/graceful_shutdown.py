"""The change that the kubelet makes to the machine for graceful node shutdown.

With a grace period, the kubelet raises systemd-logind's InhibitDelayMaxSec in a drop-in and never removes it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from kubeboot.config import syntax
from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import Check, Ok, Step, View
from kubeboot.engine.undo import RemovePath, Undo
from kubeboot.engine.values import Values
from kubeboot.steps import files

LOGIND_DROP_IN = "/etc/systemd/logind.conf.d/99-kubelet.conf"
_HEADER = b"# Kubelet logind override"


class ClaimLogindDropIn(Step):
    """Records the drop-in in the journal before the kubelet writes it, so that `reset` removes it."""

    def check(self, view: View, values: Values) -> Check:
        return Ok()

    def undo_without_change(self, view: View) -> Sequence[Undo]:
        if (view.host.read(LOGIND_DROP_IN) or b"").startswith(_HEADER):
            return (RemovePath(LOGIND_DROP_IN),)
        return files.undo_path(view, LOGIND_DROP_IN)


def period(config: Mapping[str, Any]) -> float:
    """Return the seconds for which a kubelet with this configuration delays a shutdown."""
    groups = config.get("shutdownGracePeriodByPodPriority") or ()
    by_priority = sum(group.get("shutdownGracePeriodSeconds", 0) for group in groups)
    return by_priority or syntax.parse_go_duration(str(config.get("shutdownGracePeriod"))) or 0.0


def steps(node: NodeSettings, config: Mapping[str, Any]) -> tuple[Step, ...]:
    """Return the step if this KubeletConfiguration has a shutdown grace period."""
    if not period(config):
        return ()
    title = "Record the kubelet's drop-in for systemd-logind"
    return (
        ClaimLogindDropIn(id="kubelet/logind", title=title, on=node.name, requires=frozenset({"trees/"})),
    )
