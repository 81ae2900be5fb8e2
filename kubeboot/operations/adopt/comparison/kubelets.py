"""One machine's kubelet before and after the adoption, with the drop-ins that keep its own settings."""

from __future__ import annotations

import dataclasses
import posixpath
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from kubeboot.base.paths import KUBELET_CONF, KUBELET_DIR
from kubeboot.base.quoting import arg
from kubeboot.components.effective.kubelet import Kubelet, find_files, read_planned, read_running
from kubeboot.components.kubelet import kubelet_service
from kubeboot.config import containerd
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.migrations import former_wording
from kubeboot.operations.adopt.comparison import intended, kubelet_config, kubelet_unit
from kubeboot.operations.adopt.comparison.differences import Difference, Rule
from kubeboot.operations.adopt.steps import adopted_machine
from kubeboot.operations.adopt.steps.adopted_machine import KeptKubelet
from kubeboot.preflight.model import Finding
from kubeboot.steps.files import EnsureFile

_DATA_PATHS = {
    "--kubeconfig": KUBELET_CONF,
    "--root-dir": KUBELET_DIR,
    "--cert-dir": f"{KUBELET_DIR}/pki",
}
_CONFIG_PATHS = {"--config": kubelet_service.CONFIG, "--config-dir": kubelet_service.CONFIG_DIR}
"""Settings in other places are copied, but the future kubelet must read these."""


@dataclasses.dataclass(frozen=True)
class KubeletChange:
    """The preserved settings of a kubelet, and the differences that remain."""

    kept: KeptKubelet = dataclasses.field(default_factory=KeptKubelet)
    differences: tuple[Difference, ...] = ()
    findings: tuple[Finding, ...] = ()
    flags: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    """The flags that the kubelet will have."""


def read(
    task: Task, spec: ClusterSpec, shared: Mapping[str, Any], requested: Sequence[Rule]
) -> KubeletChange:
    """Compare the kubelet with that of the machine's plan. `shared`: the cluster's stored configuration."""
    host, version, files = task.machine.view(), spec.kubernetes_version, _files(task.plan.steps)
    unit = host.read(kubelet_service.UNIT_FILE)
    if former_wording.is_same(unit, files.get(kubelet_service.UNIT_FILE, b"")):
        return KubeletChange()  # An interrupted run has written the drop-ins, and begun to replace the files.
    before, plain = read_running(host, version), read_planned(host, version, files)
    old = kubelet_config.read(host, before, version, {})
    changed = kubelet_config.compare(old, kubelet_config.read(host, plain, version, files), version)
    kept = KeptKubelet(
        kubelet_config.keeping_settings(changed, before, shared, requested),
        kubelet_unit.keeping_drop_in(before, plain, (*requested, *intended.CHANGES)),
    )
    files |= _files(adopted_machine.file_steps(task.on, kept, has_kubeadm=False))
    after = read_planned(host, version, files)
    new = kubelet_config.read(host, after, version, files)
    edited = _find_edited(host, before)
    harmless = set() if edited else kubelet_config.find_invalid(old, before, spec)
    invalid = kubelet_config.find_invalid(new, after, spec) - harmless
    return KubeletChange(
        kept,
        (*kubelet_unit.compare(before, after), *kubelet_config.compare(old, new, version)),
        (*_check_command(before, after), *_check_config(edited, invalid)),
        after.flags,
    )


def read_runtime_endpoint(host: HostView, version: str) -> str:
    """The endpoint of the container runtime that the running kubelet uses."""
    kubelet = read_running(host, version)
    configured = kubelet_config.read(host, kubelet, version, {}).get("containerRuntimeEndpoint")
    return str(kubelet.flags.get("--container-runtime-endpoint") or configured or containerd.ENDPOINT)


def _files(steps: Iterable[Step]) -> dict[str, bytes]:
    return {step.path: step.data for step in steps if isinstance(step, EnsureFile)}


def _find_edited(host: HostView, kubelet: Kubelet) -> tuple[str, ...]:
    """Return the configuration files that have changed since the running kubelet read them."""
    paths = tuple(find_files(host, kubelet))
    pid = host.unit(kubelet_service.UNIT).pid
    return batch_reads.fetch_and_read(host, lambda: host.changed_since_start(pid, paths)) if pid else ()


def _check_command(before: Kubelet, after: Kubelet) -> Iterator[Finding]:
    for line in after.unit.directives.get(("Service", "ExecStart"), ()):
        if line.path not in (kubelet_service.KUBEADM_FILE, kubelet_service.ADOPTED_UNIT):
            yield Finding(
                "KubeletCommand",
                f"{line.path} sets ExecStart, so kubeboot's kubelet would not run",
                f"remove these lines, and add their flags to {kubelet_service.EXTRA_FLAGS_VARIABLE}",
            )
            return
    program = next(before.unit.command_words(), None)
    if program and not posixpath.basename(program.value).startswith("kubelet"):
        yield Finding(
            "KubeletCommand",
            f"{program.path} starts the kubelet through {program.value}, which kubeboot's unit does not do",
            "start the kubelet directly, and use directives such as ExecStartPre or CPUAffinity instead",
        )
    for kubelet, paths in ((before, _DATA_PATHS), (after, _CONFIG_PATHS)):
        for flag, path in paths.items():
            value = kubelet.flags.get(flag, path if kubelet is before else "")
            if value.rstrip("/") != path:
                has = f"has {flag}={value}" if value else f"would lack {flag}"
                where = kubelet.origin(flag if value else "--config") or "its unit"
                yield Finding(
                    "KubeletPath",
                    f"the kubelet {has}, but kubeboot requires {path}",
                    f"move or mount the files there, set {flag}={arg(path)} in {where}, "
                    "and restart the kubelet",
                )


def _check_config(edited: Sequence[str], invalid: Iterable[str]) -> Iterator[Finding]:
    if edited:
        yield Finding(
            "KubeletEdited",
            f"{', '.join(edited)} changed after the kubelet started, and the adoption will apply that change",
            "no action is needed if this is intended; to test it first, run `systemctl restart kubelet`",
            "warning",
        )
    for problem in sorted(invalid):
        yield Finding(
            "KubeletSetting",
            f"the kubelet would not start with its future configuration: {problem}",
            "correct the kubelet's configuration file or its flags, then: systemctl restart kubelet",
        )
