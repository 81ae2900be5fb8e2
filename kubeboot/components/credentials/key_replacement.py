"""Replaces the shared files of a machine that are damaged or outdated, and keeps what they held."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from pathlib import PurePosixPath

from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.control_plane.static_pod import EnsureStaticPod, PodReader, StaticPod
from kubeboot.components.credentials.certificates import (
    CERTIFICATE_MODE,
    KEY_MODE,
    EnsureCertificate,
    pair_files,
)
from kubeboot.engine import journal
from kubeboot.engine.edits import guard
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Secret, Values
from kubeboot.host.api import HostView
from kubeboot.pki import profiles
from kubeboot.steps import restarts

ID = "pki/replace"
_RESTART = "pki/restart"
_PENDING = "replacing"
"""Marks a manifest before its files change, so that the next run restarts the pod if this one is killed."""


class ReplaceSharedFiles(Step):
    """Installs the valid `files`, by path, in place of others. The journal gets no copy of a key.

    Of the `pods`, those restart that have read a replaced file. A process that is older than the damage has
    the valid key, and may be all that keeps the cluster running.
    """

    files: Secret[Mapping[str, bytes]]
    pods: tuple[StaticPod, ...] = ()

    def check(self, view: View, values: Values) -> Check:
        if not (replaced := self._replaced(view.host)):
            return Ok()
        kept = (
            f"{path} is replaced by the cluster's; its content is kept as {guard.copy_path(path, data)}"
            for path, data in replaced.items()
        )
        return Drift(f"replace {', '.join(replaced)}", "change", warning="; ".join(kept))

    def apply(self, target: Target, values: Values) -> None:
        host, replaced = target.host, self._replaced(target.host)
        readers = [PodReader(pod.path) for pod in self.pods if _has_read(host, pod, replaced)]
        host.mkdir(guard.COPIES_DIR, journal.DIR_MODE)
        for path, data in replaced.items():
            host.write(guard.copy_path(path, data), data, KEY_MODE)
        for reader in readers:
            reader.prepare_restart(target, _PENDING)
        for path, data in self.files.reveal().items():
            if (host.read(path) or b"").strip() != data.strip():
                host.write(path, data, CERTIFICATE_MODE if path.endswith(".crt") else KEY_MODE)

    def _replaced(self, host: HostView) -> dict[str, bytes]:
        present = {path: host.read(path) or b"" for path in self.files.reveal()}
        valid = self.files.reveal()
        return {
            path: data for path, data in present.items() if data.strip() not in (b"", valid[path].strip())
        }


class RestartReaders(Step):
    """Restarts the marked pods, once the certificates that depend on the replaced files are in place."""

    manifests: tuple[str, ...]

    def check(self, view: View, values: Values) -> Check:
        names = ", ".join(PurePosixPath(path).stem for path in self._pending(view.host))
        return Drift(f"restart {names}", "change") if names else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for path in self._pending(target.host):
            PodReader(path).prepare_restart(target)

    def _pending(self, host: HostView) -> list[str]:
        return [path for path in self.manifests if is_pending(host.read(path))]


def is_pending(manifest: bytes | None) -> bool:
    """Return whether the pod may run with a key that an interrupted run has replaced."""
    return f'{restarts.INPUTS_ANNOTATION}: "{_PENDING}+'.encode() in (manifest or b"")


def put_first(plan: Plan, whole: Plan, node: str, files: Mapping[str, bytes]) -> Plan:
    """Return the plan that begins with installing these files. `whole` has all of the machine's pods."""
    if not files:
        return plan
    pods = tuple(step.pod for step in whole.steps if isinstance(step, EnsureStaticPod))
    title = "Replace damaged or outdated keys"
    first = ReplaceSharedFiles(id=ID, title=title, on=node, files=Secret(files), pods=pods)
    issuing = [step for step in plan.steps if step.id.startswith("pki/")]
    early = {ref for step in issuing for ref in (step.id, *step.requires)}
    restart = RestartReaders(
        id=_RESTART,
        title="Restart the components that have read the replaced keys",
        on=node,
        requires=frozenset({ID, *(step.id for step in issuing)}),
        manifests=tuple(pod.path for pod in pods),
    )
    others = (
        dataclasses.replace(step, requires=step.requires | {ID if step.id in early else _RESTART})
        for step in plan.steps
    )
    return dataclasses.replace(plan, steps=(first, restart, *others))


def dependants(whole: Plan, files: Mapping[str, bytes]) -> frozenset[str]:
    """Return the steps for the certificates and kubeconfigs that a replaced CA may have signed."""
    signers = {row.name for row in profiles.AUTHORITIES if pair_files(row.file).certificate in files}
    return frozenset(
        step.id
        for step in whole.steps
        if (isinstance(step, EnsureCertificate) and step.row.signer in signers)
        or (step.id.startswith("kubeconfig/") and "ca" in signers)
    )


def _has_read(host: HostView, pod: StaticPod, replaced: Mapping[str, bytes]) -> bool:
    """A pod that is not running may be waiting for its next try, which a new manifest brings forward."""
    inputs = pod.inputs
    if pod.name == api_server_pause.NAME:
        inputs = tuple(path for path in replaced if not path.endswith("ca.key"))
    elif any(path.endswith("/pki/ca.crt") for path in inputs):  # The controller manager also signs.
        inputs += (pair_files("ca").key,)
    if not (paths := tuple(path for path in replaced if path in inputs)):
        return False
    pids = api_server_pause.static_pod_pids(host, {pod.name})
    return not pids or {*host.changed_since_start(pids[0], paths)} != {*paths}
