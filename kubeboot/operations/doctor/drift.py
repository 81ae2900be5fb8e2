"""Detects drift of a machine and its cluster from their configuration, by a dry run or from the journal."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from kubeboot.base import errors
from kubeboot.base.paths import SUPER_ADMIN_CONF
from kubeboot.cluster.machine.run_plan import ClusterAccess, dry_run
from kubeboot.components.control_plane import controller_certificates
from kubeboot.components.etcd import data
from kubeboot.components.network import coredns_resolver, pod_addresses
from kubeboot.components.node import pool_undo
from kubeboot.components.runtime import containerd, crictl
from kubeboot.components.runtime.external_runtime.images import RUNTIME
from kubeboot.engine import journal
from kubeboot.engine.dry_run import TRIGGERED
from kubeboot.engine.edits import detect, fingerprints
from kubeboot.engine.events import Decision, Event, StepFinished
from kubeboot.engine.plan import Plan
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import ApiAccessDenied, ApiUnavailable, ApiView
from kubeboot.migrations import steps as migrations
from kubeboot.preflight.model import Finding, Level
from kubeboot.steps.pool_files import KeptFile

_IGNORED_STEPS = (
    data.SEALED,
    "token/",
    "artifacts/verify",
    pod_addresses.STEP_ID,
    coredns_resolver.STEP_ID,
    *(f"images/{name}" for name in containerd.EXTRA_IMAGES),
)
"""Steps whose drift is not reported: join tokens expire, a source is verified during installation, and
the kubelet may remove images that are not pinned. Pod addresses, name servers and the marker of etcd's data
have separate findings."""


def by_plan(
    make_plan: Callable[[], tuple[Plan, ClusterAccess]], name: str, host: HostView, api: ApiView, rerun: str
) -> Iterator[Finding]:
    """Report each step that a dry run of the plan would change, and any error that stops the dry run.

    Nothing is reported while the etcd data is missing: no command may be repeated until it is restored.
    """
    if data.find_missing(host) is not None:
        return
    events: list[Event] = []
    try:
        plan, access = make_plan()
        dry_run(plan, name, host, api, events.append, cluster=access)
        yield from _edited_files(plan, host)
    except errors.KubebootError as error:
        hint = error.hint or f"to see which step fails: {rerun}"
        level: Level = "error" if host.facts().uid == 0 else "warning"
        yield Finding("Drift", f"drift cannot be checked: {error.message}", hint, level)
        yield from by_journal(host, rerun)
    for each in (event for event in events if isinstance(event, Decision)):
        if not each.step.startswith(pool_undo.FILE):  # Preflight reports a missing file.
            yield Finding(f"Unprotected-{each.step}", each.message, each.hint)
    steps = (event for event in events if isinstance(event, StepFinished) and event.state != "ok")
    unread = None
    for step in (step for step in steps if not step.step.startswith(_IGNORED_STEPS)):
        if step.reason in (ApiAccessDenied.reason, ApiUnavailable.reason):
            unread = step
        elif not (_is_reported_elsewhere(step) or _is_harmless(step, host)):
            hint = step.hint or f"{rerun}: this changes only what is reported here as Drift"
            yield Finding(f"Drift-{step.step}", f"{step.title}: {step.summary}", hint)
    if unread is not None:
        yield Finding(
            "Drift", f"the cluster's objects cannot be read: {unread.summary}", unread.hint or rerun
        )


def _edited_files(plan: Plan, host: HostView) -> Iterator[Finding]:
    """Compare the declared files whose content is unknown with what kubeboot last wrote."""
    steps = [step for step in plan.steps if isinstance(step, KeptFile)]
    written = journal.read_written(host) if steps else {}
    for step in (step for step in steps if written.get(step.path)):
        if edit := detect.in_file(host, step.path, written[step.path]):
            hint = "run `kubeboot up` with the Cluster file and this file's source"
            yield Finding(f"Drift-{step.id}", edit.description, hint)


def _is_reported_elsewhere(step: StepFinished) -> bool:
    """Preflight reports a failed external runtime. A triggered restart belongs to another step's repair."""
    return step.reason == "KB_RUNTIME" or step.summary.startswith((f"after {RUNTIME}", TRIGGERED))


def _is_harmless(step: StepFinished, host: HostView) -> bool:
    return controller_certificates.is_unused(step.step, host) or migrations.converts_settings(step, host)


def by_journal(host: HostView, rerun: str) -> Iterator[Finding]:
    """Report files that differ from what kubeboot wrote. This needs neither the API nor the configuration."""
    if host.facts().uid != 0 or data.find_missing(host) is not None:
        return
    for path, versions in sorted(journal.read_written(host).items()):
        # An administrator may move super-admin.conf off the machine.
        if path == SUPER_ADMIN_CONF or not (
            path.startswith("/") and versions and fingerprints.is_tracked(path)
        ):
            continue
        name, stat = f"File{path.replace('/', '-')}", host.stat(path)
        had_content = versions[-1].fingerprint != fingerprints.of_content(path, b"")
        if stat is None or (stat.kind == "file" and had_content and not stat.size):
            yield Finding(name, f"{path} is {'empty' if stat else 'missing'}", rerun)
        elif path != crictl.CONFIG and (edit := detect.in_file(host, path, versions)):
            yield Finding(name, edit.description, f"to restore it, {rerun}; {edit.advice}", "warning")
