"""Finds workloads, claims and Services that wait for something that the cluster lacks or refuses."""

from __future__ import annotations

import dataclasses
import functools
import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Executor
from typing import Any, NamedTuple

from kubeboot.base import clocks, read_only, unknown
from kubeboot.base.quoting import arg
from kubeboot.components.node.placement import NodeState
from kubeboot.components.workloads import replicas
from kubeboot.components.workloads.replicas import Replica, Workload
from kubeboot.config import addons
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.bootstrap.rbac import SYSTEM_NAMESPACES
from kubeboot.kube.clients.api import ApiAccessDenied, ApiView, Object, WatchableApi
from kubeboot.kube.objects import object_status, service_addresses
from kubeboot.preflight import admission
from kubeboot.preflight.model import Finding

YOUNG = 60.0
"""For this many seconds after its creation, an object may wait: what it needs may still be on its way."""
_MOST_READ = 50
"""The number of controllers that are read because of their events."""
_DEFAULT_CLASS = "storageclass.kubernetes.io/is-default-class"
_ADMISSION = "admissionregistration.k8s.io/v1"
GATEWAY_API = "gateway.networking.k8s.io/v1"
_AUTOSCALERS = ("autoscaling/v2", "HorizontalPodAutoscaler")
_INGRESSES = ("networking.k8s.io/v1", "Ingress")
_GATEWAYS = (GATEWAY_API, "Gateway")
_LOCAL_PATH = "local-path"
_PROVISIONER = "volume.kubernetes.io/storage-provisioner"
_WITH_EVENTS = (("apps/v1", "StatefulSet"), ("apps/v1", "DaemonSet"), ("batch/v1", "Job"))
"""A worker can write any Event, so an Event selects only among these kinds."""
_FIXES = {
    r"(exceeded|failed) quota: |insufficient quota": "raise the quota, or adapt the pods' resources to it:"
    " kubectl -n {} describe resourcequota",
    r"violates PodSecurity ": "adapt the pods' securityContext, or choose a level that admits them: kubectl"
    " label --overwrite namespace {} pod-security.kubernetes.io/enforce=LEVEL",
}


class Refusal(NamedTuple):
    """A workload that lacks pods, with the API server's last answer and the template of its pods."""

    workload: Workload
    message: str
    template: Mapping[str, Any]


@dataclasses.dataclass(frozen=True, kw_only=True)
class Survey:
    """The objects that may be waiting. An object that was created after `young_since` is left alone."""

    api: ApiView
    young_since: float
    pods: Sequence[Replica]
    services: Mapping[tuple[str, str], Object]
    configurations: Sequence[Object]
    pending_claims: Sequence[Object]
    failing_deployments: Sequence[Object]
    failed_creations: Sequence[Object]
    pod_warnings: Sequence[Object]
    autoscalers: Sequence[Object]
    ingresses: Sequence[Object]
    gateways: Sequence[Object]

    def is_young(self, obj: Object) -> bool:
        created = clocks.seconds_of(obj["metadata"].get("creationTimestamp"))
        return created is not None and created > self.young_since

    def settled(self, objects: Iterable[Object]) -> Iterator[Object]:
        """Yield the objects that are neither young nor being deleted."""
        return (o for o in objects if not self.is_young(o) and "deletionTimestamp" not in o["metadata"])


def request_webhooks(api: ApiView) -> None:
    """Let the client learn the paths of the webhooks and other kinds, which saves a round trip."""
    for version, kind in (_AUTOSCALERS, _INGRESSES, _GATEWAYS):
        read_only.ahead(functools.partial(api.list, version, kind, keep=bool))
    api.list(_ADMISSION, admission.KINDS[0], keep=bool)


def begin_survey(api: WatchableApi, pool: Executor) -> Callable[[Sequence[Replica]], Survey]:
    """Start all lists together. The result completes the survey with the pods, which the caller reads."""

    def start(
        version: str, kind: str, wanted: Callable[[Object], object] = bool, fields: str | None = None
    ) -> Callable[[], list[Object]]:
        def keep(obj: Object) -> Object | None:
            return obj if wanted(obj) else None

        listed = pool.submit(api.list, version, kind, None, None, fields, keep=keep)
        return lambda: [each for each in listed.result() if each]

    clock = pool.submit(api.clock)
    services = start("v1", "Service")
    hooks = [start(_ADMISSION, kind) for kind in admission.KINDS]
    claims = start("v1", "PersistentVolumeClaim", lambda o: o.get("status", {}).get("phase") == "Pending")
    deployments = start(
        "apps/v1", "Deployment", lambda o: object_status.condition_message(o, "ReplicaFailure")
    )
    events = start("v1", "Event", fields="reason=FailedCreate")
    warnings = start("v1", "Event", lambda o: o["involvedObject"].get("kind") == "Pod", "type=Warning")
    autoscalers, ingresses, gateways = start(*_AUTOSCALERS), start(*_INGRESSES), start(*_GATEWAYS)
    return lambda pods: Survey(
        api=api,
        young_since=(clock.result() or time.time()) - YOUNG,
        pods=pods,
        services={(each["metadata"]["namespace"], each["metadata"]["name"]): each for each in services()},
        configurations=[each for read in hooks for each in read()],
        pending_claims=claims(),
        failing_deployments=deployments(),
        failed_creations=events(),
        pod_warnings=warnings(),
        autoscalers=autoscalers(),
        ingresses=ingresses(),
        gateways=gateways(),
    )


def read_refusals(survey: Survey) -> Iterator[Refusal]:
    """Only a Deployment has a condition for a refusal. Other controllers have events, which outlast it."""
    for obj in survey.settled(survey.failing_deployments):
        workload = Workload(obj["metadata"]["namespace"], obj["metadata"]["name"], "Deployment", "apps/v1")
        yield Refusal(
            workload, object_status.condition_message(obj, "ReplicaFailure") or "", obj["spec"]["template"]
        )
    messages = {
        Workload(about["namespace"], about["name"], about["kind"], about["apiVersion"]): event["message"]
        for event in sorted(survey.failed_creations, key=lambda each: each.get("lastTimestamp") or "")
        if ((about := event["involvedObject"]).get("apiVersion"), about.get("kind")) in _WITH_EVENTS
        if about.get("namespace") and about.get("name") and event.get("message")
    }
    for workload in sorted(messages)[:_MOST_READ]:
        found = unknown.attempt(lambda: workload.get(survey.api), ApiAccessDenied)  # noqa: B023 - called at once
        if not isinstance(found, unknown.Unknown) and found and _lacks_pods(found):
            for obj in survey.settled([found]):
                yield Refusal(workload, messages[workload], obj["spec"]["template"])


def _lacks_pods(obj: Object) -> bool:
    status = obj.get("status") or {}
    if obj["kind"] == "Job":  # Its conditions say that it is suspended or has ended.
        return not status.get("active") and all(
            each["status"] != "True" for each in object_status.conditions(obj)
        )
    if obj["kind"] == "DaemonSet":
        return bool(status.get("currentNumberScheduled", 0) < status.get("desiredNumberScheduled", 1))
    return bool(status.get("replicas", 0) < obj["spec"].get("replicas", 1))


def refused_workloads(refusals: Iterable[Refusal]) -> Iterator[Finding]:
    """Report refusals, except those of system workloads and of failed webhooks, which have other checks."""
    for workload, message, _ in refusals:
        if workload.namespace not in SYSTEM_NAMESPACES and "failed calling webhook" not in message:
            fixes = (
                fix.format(arg(workload.namespace))
                for text, fix in _FIXES.items()
                if re.search(text, message)
            )
            yield Finding(
                f"WorkloadRefused-{workload.namespace}/{workload.name}",
                f"{workload} lacks pods, because its last attempt to create one was refused: {message}",
                next(
                    fixes, f"change the workload, or the rule that refuses it: {workload.kubectl('describe')}"
                ),
                "warning",
            )


def pods_without_worker(survey: Survey, nodes: Sequence[NodeState]) -> Iterator[Finding]:
    """Report unschedulable pods if every Node is a control plane whose taint they do not tolerate."""
    taints = [node.control_plane_taint for node in nodes]
    if not nodes or None in taints:
        return
    workloads = {
        pod.workload
        for pod in survey.pods
        if pod.reason == replicas.UNSCHEDULABLE and pod.since <= survey.young_since
        if not any(taint and pod.constraints.tolerates(taint) for taint in taints)
    }
    if workloads:
        hint = "add a worker: `sudo kubeboot token create --print-join-command` prints the command for it"
        if len(nodes) == 1:
            hint += f"; or let {nodes[0].name} run workloads: `sudo kubeboot init --single` there"
            hint += ", or `single: true` in your Cluster file"
        names = ", ".join(map(str, sorted(workloads)))
        message = f"no Node accepts the pods of {names}: there is no worker, and control planes are tainted"
        yield Finding("NoWorker", message, hint, "warning")


def claims_without_class(survey: Survey) -> Iterator[Finding]:
    """A claim that names a volume, or the empty class, asks for no provisioner."""
    claims = [each for each in survey.settled(survey.pending_claims) if not each["spec"].get("volumeName")]
    listed = survey.api.list("storage.k8s.io/v1", "StorageClass") if claims else ()
    classes = {each["metadata"]["name"]: each["metadata"].get("annotations") or {} for each in listed}
    has_default = any(each.get(_DEFAULT_CLASS) == "true" for each in classes.values())
    waiting: dict[str | None, list[str]] = {}
    for claim in claims:
        meta = claim["metadata"]
        legacy = (meta.get("annotations") or {}).get("volume.beta.kubernetes.io/storage-class")
        wanted = legacy or claim["spec"].get("storageClassName")
        if not (has_default if wanted is None else wanted in ("", *classes)):
            waiting.setdefault(wanted, []).append(f"{meta['namespace']}/{meta['name']}")
    for wanted, names in waiting.items():
        lack = f"the StorageClass {wanted} does not exist" if wanted else "there is no default StorageClass"
        message = f"{lack}, so these PersistentVolumeClaims get no volume: {', '.join(names)}"
        yield Finding(f"StorageClass-{wanted or 'default'}", message, _class_hint(wanted, classes), "warning")


def claims_without_provisioner(survey: Survey) -> Iterator[Finding]:
    """Kubernetes annotates a claim as soon as it has asked the provisioner of its class for a volume."""
    waiting: dict[str, list[str]] = {}
    for claim in survey.settled(survey.pending_claims):
        meta = claim["metadata"]
        if provisioner := (meta.get("annotations") or {}).get(_PROVISIONER):
            waiting.setdefault(provisioner, []).append(f"{meta['namespace']}/{meta['name']}")
    for provisioner, names in waiting.items():
        namespace, _, name = names[0].partition("/")
        fix = "install or repair it"
        if provisioner == f"rancher.io/{_LOCAL_PATH}":
            fix = f"unless it runs, run `kubeboot addon enable {_LOCAL_PATH}`"
        message = f"the provisioner {provisioner} has created no volume for these claims: {', '.join(names)}"
        hint = (
            f"{fix}; `kubectl -n {arg(namespace)} describe persistentvolumeclaim {arg(name)}` shows "
            "its errors"
        )
        yield Finding(f"Provisioner-{provisioner}", message, hint, "warning")


def _class_hint(wanted: str | None, classes: Iterable[str]) -> str:
    enable, existing = f"kubeboot addon enable {_LOCAL_PATH}", sorted(classes)
    if wanted == _LOCAL_PATH or not (wanted or existing):
        return f"for volumes on the Nodes' own disks: {enable}"
    if wanted is None:
        return (
            f"choose a default: kubectl annotate --overwrite storageclass {arg(existing[0])} "
            f"{_DEFAULT_CLASS}=true"
        )
    others = " or ".join(existing) or f"{_LOCAL_PATH}, after `{enable}`"
    return f"install what provides {wanted}, or create the claims again with the storageClassName {others}"


def services_without_address(survey: Survey, spec: ClusterSpec) -> Iterator[Finding]:
    """Report Services of type LoadBalancer that are pending."""
    services = survey.services.values()
    has_provider = any(map(service_addresses.is_balanced, services))
    for namespace, name in service_addresses.pending(survey.settled(services), spec):
        describe = f"kubectl -n {arg(namespace)} describe service {arg(name)}"
        if addons.is_enabled(spec, "metallb"):
            hint = (
                f"`{describe}` gives MetalLB's reason; if it lacks this address or a free one, list its"
                " present and further ranges: kubeboot addon enable metallb"
                " --set addresses=FIRST-LAST,FIRST-LAST"
            )
        elif has_provider:
            hint = f"its provider may have no free address: {describe}"
        else:
            hint = service_addresses.PROVIDE_ADDRESSES
        message = f"the Service {namespace}/{name} of type LoadBalancer has no external address"
        yield Finding(f"ServicePending-{namespace}/{name}", message, hint, "warning")
