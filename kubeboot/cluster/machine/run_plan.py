"""Runs a plan on this machine, with lock and journal, or previews it."""

from __future__ import annotations

import dataclasses
import getpass
import os
import platform
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime

from kubeboot.base import errors, waiting
from kubeboot.engine import dry_run as engine_dry_run
from kubeboot.engine import failpoints, journal
from kubeboot.engine.events import STOPPED, STOPPING, Emit, Event, RunFinished, RunStarted, StepStarted
from kubeboot.engine.plan import Plan
from kubeboot.engine.scheduler import HostContext, Outcome, run
from kubeboot.engine.step import CLUSTER, Target, View
from kubeboot.host.api import HostTarget, HostView
from kubeboot.host.batch_reads import BatchedView
from kubeboot.kube.clients.api import Api, ApiView
from kubeboot.kube.clients.cached import CachedApi, CachedEtcd, ClusterReadCache
from kubeboot.kube.etcd.etcd_api import Etcd, NoEtcd


@dataclasses.dataclass(frozen=True)
class ClusterAccess:
    """The clients for cluster-level steps: another machine's API server, and the etcd members."""

    api: Api | None = None
    etcd: Etcd = dataclasses.field(default_factory=NoEtcd)


def dry_run(
    plan: Plan, name: str, host: HostView, api: ApiView, emit: Emit, *, cluster: ClusterAccess | None = None
) -> bool:
    """Report what the plan would change. Return True if it would change nothing."""
    access = cluster or ClusterAccess()
    if isinstance(host, BatchedView):
        with ClusterReadCache() as answers:
            return dry_run_in_batches(
                plan, name, View(host, api, access.etcd), access.api or api, emit, answers
            )
    views = {name: View(host, api, access.etcd), CLUSTER: View(host, access.api or api, access.etcd)}
    return engine_dry_run.preview(plan, views, emit)


def dry_run_in_batches(
    plan: Plan, name: str, machine: View, cluster_api: ApiView, emit: Emit, answers: ClusterReadCache
) -> bool:
    """Like `dry_run`, but send the reads of all checks together."""
    host, etcd = machine.host, CachedEtcd(machine.etcd, answers)
    own, shared = CachedApi(machine.api, answers), CachedApi(cluster_api, answers)

    def fetch() -> None:
        if isinstance(host, BatchedView):
            host.fetch()
        for server in (own, shared, etcd):
            server.reads.wait()

    views = {name: View(host, own, etcd), CLUSTER: View(host, shared, etcd)}
    return engine_dry_run.preview(plan, views, emit, fetch)


def without_frame(emit: Emit) -> Emit:
    """Drop the start and finish events of a plan that is part of a longer run, which reports its own."""

    def emit_others(event: Event) -> None:
        if not isinstance(event, RunStarted | RunFinished):
            emit(event)

    return emit_others


def run_plan(
    plan: Plan,
    host: HostTarget,
    api: Api,
    emit: Emit,
    *,
    cluster: ClusterAccess | None = None,
) -> Outcome:
    """Run the plan on this machine; raise the first failure, or Occupied if another run has the lock."""
    outcome = run_and_report(plan, host, api, emit, cluster=cluster)
    outcome.raise_for_failure()
    return outcome


def run_and_report(
    plan: Plan,
    host: HostTarget,
    api: Api,
    emit: Emit,
    *,
    cluster: ClusterAccess | None = None,
) -> Outcome:
    """Run the plan on this machine and return failures in the outcome. Raise Occupied if it is locked."""
    if not plan.steps:
        return run(plan, {}, emit)
    watch = failpoints.create_hook(os.environ, {step.id for step in plan.steps})
    with host.lock(journal.LOCK, describe_lock_holder(plan.command)), interruptible(emit) as stop:
        host_journal = journal.Journal(host)
        host_journal.begin(plan.command)
        access = cluster or ClusterAccess()
        sites = {
            host.name: HostContext(Target(host, api, access.etcd), host_journal),
            CLUSTER: HostContext(Target(host, access.api or api, access.etcd), host_journal),
        }
        progress = publish_progress(host, emit)
        return run(plan, sites, progress, stop=stop, failpoints=watch)


def describe_lock_holder(command: str) -> str:
    """Describe the user, machine, process and command of this run, for runs that wait for its lock."""
    since = datetime.now().astimezone().strftime("%H:%M:%S")
    return f"{getpass.getuser()}@{platform.node()} pid {os.getpid()} since {since}: kubeboot {command}"


def publish_progress(host: HostTarget, emit: Emit) -> Emit:
    """Emit events, and write the current step into the lock, where a second run reads it."""

    def publish(event: Event) -> None:
        if isinstance(event, StepStarted):
            host.describe_lock_holder(journal.LOCK, f"at step {event.step}")
        emit(event)

    return publish


@contextmanager
def interruptible(emit: Emit) -> Iterator[threading.Event]:
    """The first Ctrl-C or SIGTERM sets the event, which stops a run after its current steps.

    A second signal exits, unless both are SIGTERM: `timeout` sends one to the process and one to its group.
    """
    stop, received = threading.Event(), list[int]()

    def interrupt(number: int, frame: object) -> None:
        received.append(number)
        if len(received) == 1:
            stop.set()
            emit(STOPPING)
        elif signal.SIGINT in received:
            _exit(emit)

    previous = {number: signal.signal(number, interrupt) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        with waiting.interrupted_by(stop):
            yield stop
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


@contextmanager
def cancellable(emit: Emit) -> Iterator[None]:
    """SIGTERM ends a dry run at once, because it has nothing to finish, and waits could delay it."""
    previous = signal.signal(signal.SIGTERM, lambda number, frame: _exit(emit))
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, previous)


def _exit(emit: Emit) -> None:
    emit(STOPPED)
    os._exit(errors.Interrupted.exit_code)
