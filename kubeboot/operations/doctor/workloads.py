"""The checks of all workloads: what they wait for, whether their pods could start again, their addresses."""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base import read_only, unknown
from kubeboot.components.node import placement
from kubeboot.components.workloads import ledger, replicas
from kubeboot.components.workloads.places import Places
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.clients.api import ApiAccessDenied, Object, WatchableApi
from kubeboot.kube.objects import object_status
from kubeboot.operations.doctor import (
    malformed_objects,
    missing_providers,
    registrations,
    waiting_objects,
    waiting_pods,
    webhooks,
)
from kubeboot.preflight import replacements
from kubeboot.preflight.model import Finding

_MOST_TRIED = 500
"""The number of workloads whose pods are created in a dry run, which is work for every webhook."""


def workloads(api: WatchableApi, ranges: Mapping[str, Sequence[str]], spec: ClusterSpec) -> Iterator[Finding]:
    """`ranges` has flannel's pod ranges by Node. Yield nothing if the credentials may not list all pods."""
    read_only.ahead(lambda: placement.read_nodes(api))
    flaws: list[str] = []

    def keep(pod: Object) -> tuple[replicas.Replica, str]:
        flaws.append(malformed_objects.flaw("Pod", pod))
        return _summarize(pod)

    with ThreadPoolExecutor(13, thread_name_prefix="survey") as pool:
        complete_survey = waiting_objects.begin_survey(api, pool)
        pods = unknown.attempt(lambda: api.list("v1", "Pod", keep=keep), ApiAccessDenied)
    if isinstance(pods, unknown.Unknown):
        return
    yield from malformed_objects.findings("Pod", flaws)
    placed = ((pod.node, f"{pod.workload.namespace}/{pod.name}", address) for pod, address in pods if address)
    yield from registrations.foreign_addresses(ranges, placed)
    groups = replicas.by_workload(pod for pod, _ in pods if pod.workload not in ledger.own_workloads())
    nodes = placement.read_nodes(api)
    waiting = unknown.attempt(
        lambda: tuple(_waiting(complete_survey([pod for pod, _ in pods]), nodes, spec)),
        ApiAccessDenied,
    )
    yield from () if isinstance(waiting, unknown.Unknown) else waiting
    places = Places(api, nodes, lambda pod: groups[pod.workload])
    tried = itertools.chain.from_iterable(itertools.islice(groups.values(), _MOST_TRIED))
    scheduled = (pod for each, listed in groups.items() if not each.is_daemon_set for pod in listed)
    for finding in (*replacements.find_obstacles(api, tried), *replacements.find_homeless(places, scheduled)):
        yield dataclasses.replace(finding, level="warning")


def _waiting(
    survey: waiting_objects.Survey, nodes: Sequence[placement.NodeState], spec: ClusterSpec
) -> Iterator[Finding]:
    events = (*survey.failed_creations, *survey.pod_warnings)
    yield from malformed_objects.findings("Event", (malformed_objects.flaw("Event", each) for each in events))
    refusals = tuple(waiting_objects.read_refusals(survey))
    yield from webhooks.unreachable(survey, refusals)
    yield from waiting_objects.refused_workloads(refusals)
    yield from waiting_objects.pods_without_worker(survey, nodes)
    yield from waiting_objects.claims_without_class(survey)
    yield from waiting_objects.claims_without_provisioner(survey)
    yield from waiting_objects.services_without_address(survey, spec)
    yield from missing_providers.autoscalers(survey)
    yield from missing_providers.routes_without_class(survey)
    yield from missing_providers.routes_without_issuer(survey)
    yield from waiting_pods.waiting_pods(survey)


def _summarize(pod: Object) -> tuple[replicas.Replica, str]:
    """Return a pod with its address in the pod network, if it has one."""
    replica = replicas.replica_of(pod)
    has_none = replica.has_ended or pod["spec"].get("hostNetwork")
    return replica, "" if has_none else next(iter(object_status.pod_addresses(pod)), "")
