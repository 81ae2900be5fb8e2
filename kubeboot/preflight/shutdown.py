"""Checks that systemd-logind lets the kubelet delay a shutdown for its grace period."""

from __future__ import annotations

import math
import posixpath
import re
from collections.abc import Iterable

from kubeboot.base.quoting import arg
from kubeboot.components.effective import kubelet
from kubeboot.components.kubelet import graceful_shutdown, kubelet_service
from kubeboot.config import syntax
from kubeboot.preflight import config_dirs
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member

LOGIND_DIRS = tuple(
    f"{root}/systemd/logind.conf.d" for root in ("/etc", "/run", "/usr/local/lib", "/usr/lib")
)
_DELAY = re.compile(r"^\s*InhibitDelayMaxSec\s*=(.*)", re.MULTILINE)


@on_member("same")
def inhibit_delay(context: PreflightContext) -> Iterable[Finding]:
    """The kubelet raises logind's limit in a drop-in, which that of unattended-upgrades overrides."""
    overrides = {
        posixpath.basename(path): (path, _seconds(value))
        for path, text in config_dirs.read_config_files(context, LOGIND_DIRS)
        for value in _DELAY.findall(text)
        if posixpath.basename(path) > posixpath.basename(graceful_shutdown.LOGIND_DROP_IN)
    }
    if not overrides or not context.node.is_node:
        return
    name = max(overrides)
    (path, limit), period = overrides[name], _grace_period(context)
    if limit is not None and limit < period:
        later = f"{LOGIND_DIRS[0]}/{max(name, 'zz-kubelet.conf')}"
        setting = arg(f"\\n[Login]\\nInhibitDelayMaxSec={period}\\n", own=True)
        yield Finding(
            "ShutdownDelay",
            f"{path} limits the delay of a shutdown to {limit:g} s, but the kubelet's grace period is "
            f"{period} s, so pods are not terminated gracefully at all",
            f"mkdir -p {LOGIND_DIRS[0]} && printf {setting} >> {arg(later)} "
            "(then restart the kubelet if it is running)",
            "warning",
        )


def _grace_period(context: PreflightContext) -> int:
    """Return the period from the machine's drop-ins, or else the configuration, or else the current file."""
    documents = dict(kubelet.read_settings(context.host, context.spec.kubernetes_version).documents)
    configured = {**context.spec.kubelet, **context.node.pools.kubelet}
    fields = {**documents.pop(kubelet_service.CONFIG, {}), **configured}
    for document in documents.values():
        fields.update(document)
    return math.ceil(graceful_shutdown.period(fields))


def _seconds(span: str) -> float | None:
    """Parse a time span of systemd, such as `30` or `1min 30s`. Return None for `infinity`."""
    short = re.sub(r"(?:(s)ec(?:onds?)?|(m)in(?:utes?)?|(h)(?:r|ours?))", r"\1\2\3", "".join(span.split()))
    return syntax.parse_go_duration(f"{short}s" if short[-1:].isdigit() else short)


CHECKS: tuple[Check, ...] = (inhibit_delay,)
