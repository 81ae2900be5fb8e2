"""Reads from a machine's own files and processes what keeps its API server or its etcd member down."""

from __future__ import annotations

import dataclasses
import functools

from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.cluster.state import former_versions
from kubeboot.cluster.state.holding import Holding
from kubeboot.components.control_plane import api_server_pause, static_pod
from kubeboot.components.control_plane.control_plane_pods import API_SERVER
from kubeboot.components.credentials import certificates, key_replacement
from kubeboot.components.etcd import stacked_etcd
from kubeboot.components.load_balancer import haproxy
from kubeboot.engine import journal, last_working
from kubeboot.engine.edits import fingerprints
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Ok, Step, View
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import NoApi
from kubeboot.pki import inspect, profiles
from kubeboot.plans import revival
from kubeboot.plans.revival import Damage
from kubeboot.steps import restarts


def read(
    whole: Plan, host: HostView, own: Holding, data_version: str = "", *, has_moved: bool = False
) -> Damage:
    """Return what the machine's plan, made from the stored settings, must restore.

    `data_version` is that of the other members' data, if this one has none.
    """
    found = batch_reads.fetch_and_read(host, lambda: _read(whole, host, has_moved=has_moved))
    if found.is_stopped and not (found.is_paused or own.rotated_keys):
        unrecorded = batch_reads.fetch_and_read(host, lambda: _find_unrecorded(whole, host))
        found = dataclasses.replace(found, steps=found.steps | unrecorded)
    if not (found.steps or found.is_stopped or data_version):
        return found
    data_version = data_version or former_versions.read_data_version(host, own.data_dir)
    version = own.settings.kubernetes_version if own.settings else ""
    return dataclasses.replace(
        found,
        images=dict(former_versions.find_images(whole, host, version, data_version)),
        binaries=dict(former_versions.find_binaries(whole, host)),
    )


def _read(whole: Plan, host: HostView, *, has_moved: bool) -> Damage:
    written, paths = journal.read_written(host), revival.files(whole)
    checks = {step: functools.partial(_is_damaged, host, path, written) for step, path in paths.items()}
    for each in whole.steps:
        if isinstance(each, certificates.EnsureCertificate):
            checks[each.id] = functools.partial(_is_invalid, host, each)
        elif isinstance(each, haproxy.EnsureServers):  # A timer rewrites it, so no fingerprint counts.
            checks[each.id] = functools.partial(_is_damaged, host, each.path, {})
    results = batch_reads.read_together(checks.values())
    steps = {step for step, is_bad in zip(checks, results, strict=True) if is_bad}
    if has_moved:
        steps |= {API_SERVER, stacked_etcd.MANIFEST, *revival.KUBELET_FILES}
    is_paused = (
        API_SERVER in paths
        and not restarts.has_api_server(host)
        and bool(host.stat(restarts.PAUSED_API_SERVER))
    )
    return Damage(
        frozenset(steps - {API_SERVER} if is_paused else steps), bool(_stopped(whole, host)), is_paused
    )


def _is_damaged(host: HostView, path: str, written: journal.Written) -> bool:
    """A file without a recorded fingerprint counts as intact unless it is empty."""
    if path.startswith(MANIFEST_DIR) and key_replacement.is_pending(host.read(path)):
        return True
    stat, known = host.stat(path), {version.fingerprint for version in written.get(path, ())}
    return stat is None or not stat.size or bool(known and fingerprints.of_file(host, path) not in known)


def _find_unrecorded(whole: Plan, host: HostView) -> set[str]:
    """Return the files that differ from the plan, and whose fingerprints a damaged journal has lost.

    During an upgrade, a file may differ for a good reason.
    """
    if not journal.may_lack_records(host) or host.listdir(last_working.STAGED_DIR):
        return set()
    written = journal.read_written(host)
    unknown = {step for step, path in revival.files(whole).items() if path not in written}
    return {step.id for step in whole.steps if step.id in unknown and _differs(step, host)}


def _differs(step: Step, host: HostView) -> bool:
    return step.check(View(host, NoApi()), Values()) != Ok()


def _is_invalid(host: HostView, step: certificates.EnsureCertificate) -> bool:
    """A certificate that only expires soon is kept, because a rotation may have given it a longer chain."""
    signer = next(row.file for row in profiles.AUTHORITIES if row.name == step.row.signer)
    paths = (step.files.certificate, step.files.key, certificates.pair_files(signer).certificate)
    certificate, key, authority = batch_reads.read_together(
        functools.partial(host.read, path) for path in paths
    )
    return bool(inspect.problems(certificate or b"", key, step.profile, authority or b"", at=step.clock()))


def _stopped(whole: Plan, host: HostView) -> list[static_pod.EnsureStaticPod]:
    """Return the manifests of the API server and the etcd member, if these do not keep running."""
    return [
        step
        for step in whole.steps
        if isinstance(step, static_pod.EnsureStaticPod)
        and step.id in (API_SERVER, stacked_etcd.MANIFEST)
        and (
            not api_server_pause.static_pod_pids(host, {step.pod.name})
            or restarts.pod_crash_error(host, step.on, step.pod.name)
        )
    ]


def read_settings(requested: Plan, host: HostView, own: Holding) -> Damage | None:
    """Return the files to which the request gives other settings, of a component that has failed to start.

    The settings on the machine may be the cause. A pod of another version is left to its unfinished upgrade.
    """
    wanted = set[str]()
    if host.unit(restarts.KUBELET_UNIT).active != "active":
        wanted |= {*revival.KUBELET_FILES, "runtime/config"}
    else:
        for pod in _stopped(requested, host):
            if static_pod.read_container(host.read(pod.pod.path)).get("image") in (None, pod.pod.image):
                wanted |= revival.API_SERVER_FILES if pod.id == API_SERVER else {pod.id}
    if not any(_differs(step, host) for step in requested.steps if step.id in wanted):
        return None
    found = read(requested, host, own)
    return dataclasses.replace(found, steps=found.steps | wanted)
