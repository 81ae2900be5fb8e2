"""Automatic defragmentation of etcd: a systemd timer and a script on each machine with a member."""

from __future__ import annotations

import shlex
from collections.abc import Iterable

from kubeboot import render
from kubeboot.components.credentials.certificate_timer import EnsureTimer
from kubeboot.config import cron
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.step import Step, StepRef
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT
from kubeboot.pki import addresses
from kubeboot.steps import files, units

SCRIPT = "/usr/local/lib/kubeboot/etcd-defrag"
SERVICE = "kubeboot-etcd-defrag.service"
TIMER = "kubeboot-etcd-defrag.timer"
TIMER_STEP = "defrag/timer"
_UNITS = "/etc/systemd/system"


def script(spec: ClusterSpec, node: NodeSettings) -> str:
    """Return the script that the timer runs."""
    settings = spec.etcd.defragmentation
    return render.template(
        "etcd/defragment.sh.j2",
        data_dir=shlex.quote(spec.etcd.data_dir.rstrip("/")),
        lock=journal.LOCK,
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
        title = "Stop the timer that defragments etcd"
        return (units.EnsureDisabled(id=TIMER_STEP, title=title, on=node.name, unit=TIMER),)
    times = cron.to_calendar(cron.parse(settings.schedule), 0)
    table = (
        ("defrag/script", "Install the script that defragments etcd", SCRIPT, script(spec, node), 0o755),
        ("defrag/service", "Write the service that defragments etcd", f"{_UNITS}/{SERVICE}",
         render.template(f"systemd/{SERVICE}.j2", script=SCRIPT), 0o644),
        ("defrag/timer-file", "Write the timer that defragments etcd", f"{_UNITS}/{TIMER}",
         render.template(f"systemd/{TIMER}.j2", times=times), 0o644),
    )  # fmt: skip
    written = files.file_steps(node.name, table)
    timer = EnsureTimer(
        id=TIMER_STEP,
        title="Start the timer that defragments etcd",
        on=node.name,
        requires=frozenset(step.id for step in written),
        after=frozenset(after),
        triggered_by=frozenset({"defrag/service", "defrag/timer-file"}),
        unit=TIMER,
        triggers=SERVICE,
    )
    return (*written, timer)
