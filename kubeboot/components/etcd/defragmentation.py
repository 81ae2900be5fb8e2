"""Automatic defragmentation of etcd: a systemd timer and a script on each machine with a member."""

from __future__ import annotations

import shlex
from collections.abc import Iterable

from kubeboot.base import templating
from kubeboot.config import cron
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.step import Step, StepRef
from kubeboot.host.shell import lock_files
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT
from kubeboot.pki import addresses
from kubeboot.steps.node_service import NodeService

SCRIPT = "/usr/local/lib/kubeboot/etcd-defrag"
SERVICE = "kubeboot-etcd-defrag.service"
TIMER = "kubeboot-etcd-defrag.timer"
TIMER_STEP = "defrag/timer"
_DEFRAGMENTATION = NodeService(
    purpose="defragments etcd",
    script=SCRIPT,
    service=SERVICE,
    trigger=TIMER,
    script_step="defrag/script",
    service_step="defrag/service",
    trigger_step="defrag/timer-file",
    start_step=TIMER_STEP,
)


def script(spec: ClusterSpec, node: NodeSettings) -> str:
    """Return the script that the timer runs."""
    settings = spec.etcd.defragmentation
    return templating.template(
        "etcd/defragment.sh.j2",
        data_dir=shlex.quote(spec.etcd.data_dir.rstrip("/")),
        lock=journal.LOCK,
        is_held=lock_files.IS_HELD,
        endpoint=shlex.quote(addresses.url(addresses.loopback(node.address), CLIENT_PORT)),
        min_bytes=settings.min_free_megabytes << 20,
        min_percent=settings.min_free_percent,
    )


def steps(spec: ClusterSpec, node: NodeSettings, after: Iterable[StepRef]) -> tuple[Step, ...]:
    """Return the steps for the script and its units. The timer starts after the steps in `after`."""
    settings = spec.etcd.defragmentation
    if spec.etcd.external is not None:
        return ()
    if not settings.enabled:
        return (_DEFRAGMENTATION.disable_step(node.name),)
    times = cron.to_calendar(cron.parse(settings.schedule), 0)
    return _DEFRAGMENTATION.triggered_steps(node.name, script(spec, node), {"times": times}, after=after)
