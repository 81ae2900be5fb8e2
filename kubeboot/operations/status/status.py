"""`kubeboot status`: the cluster's Nodes and system pods, and this machine's certificates."""

from __future__ import annotations

import dataclasses
import datetime
import functools
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from kubeboot.base import clocks, errors, read_only, waiting
from kubeboot.base.paths import ADMIN_CONF, KUBELET_CLIENT_CERTIFICATE, KUBELET_CONF
from kubeboot.cluster.charts import addon_certificates
from kubeboot.components.cluster import drill_machine
from kubeboot.components.credentials import renewal
from kubeboot.components.etcd import data
from kubeboot.components.etcd.data import MissingData
from kubeboot.components.network import other_pod_network
from kubeboot.config import versions
from kubeboot.host import batch_reads
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM, SYSTEM_NAMESPACES
from kubeboot.kube.clients.api import ApiAccessDenied, ApiView, Object, get_if_allowed
from kubeboot.kube.objects import configmaps, object_status, serving_requests
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL, ApiWithClock, clock_skew, node_addresses
from kubeboot.kube.objects.serving_requests import ServingRequest
from kubeboot.kube.records import maintenance_record, unfinished_changes
from kubeboot.kube.records.upgrade_record import Upgrade
from kubeboot.operations.etcd import scheduled
from kubeboot.operations.etcd.scheduled import SnapshotStatus
from kubeboot.operations.status import missing_parts
from kubeboot.pki import inspect
from kubeboot.preflight.model import Level

_STARTS_WITHIN = datetime.timedelta(minutes=1)
_ENDS_WITHIN = datetime.timedelta(minutes=1)
"""How long a deleted pod may outlast its grace period."""
_STARTING = frozenset(
    {"ContainerCreating", "CreateContainerConfigError", "Pending", "PodInitializing", "Running"}
)
"""States that any new pod may have. A kubelet that has just started needs seconds to learn the Services."""


@dataclasses.dataclass(frozen=True)
class NodeStatus:
    """A Node. `cordoned`: it is marked unschedulable.

    `behind`: the cluster's version, if an upgrade has skipped this machine.
    """

    name: str
    role: str
    ready: bool
    version: str
    address: str
    runtime: str
    cordoned: bool = False
    behind: str = ""
    reboot: tuple[str, ...] = ()
    """The reasons why the Node's machine needs a reboot."""


@dataclasses.dataclass(frozen=True)
class PodStatus:
    """A system pod. `detail`: its phase, or the reason why it is not ready.

    `starting`: it is not ready yet, and started less than a minute ago.
    """

    namespace: str
    name: str
    node: str
    ready: bool
    restarts: int
    detail: str = ""
    starting: bool = False


@dataclasses.dataclass(frozen=True)
class CertificateStatus:
    """A certificate on this machine. `authority`: it is a CA.

    `days_left` is None if the file is damaged. `warning_days` and `error_days` are its alert thresholds.
    """

    path: str
    days_left: float | None
    authority: bool = False
    name: str = ""
    signer: str = ""
    expires: datetime.datetime | None = None
    renewer: renewal.Renewer = "nobody"
    warning_days: float = 60
    error_days: float = 7
    starts: datetime.datetime | None = None
    is_early: bool = False
    """Whether the certificate is not valid yet."""
    addon: str = ""
    """The addon that has it. It is then in the Secret `path`, and not on this machine."""

    @property
    def level(self) -> Level | None:
        """Return how urgent action is; None if no action is needed."""
        if self.days_left is None or self.is_early or self.days_left <= self.error_days:
            return "error"
        return "warning" if self.days_left <= self.warning_days else None


@dataclasses.dataclass(frozen=True)
class UnfinishedChange:
    """A cluster change that is in progress. `hint` is the command that resumes it."""

    sentence: str
    hint: str


@dataclasses.dataclass(frozen=True)
class Status:
    """The status of the cluster and this machine. `problem` explains why the API does not respond."""

    nodes: tuple[NodeStatus, ...] = ()
    pods: tuple[PodStatus, ...] = ()
    certificates: tuple[CertificateStatus, ...] = ()
    problem: str | None = None
    snapshot: SnapshotStatus | None = None
    """The newest scheduled snapshot on this machine; None on machines without etcd."""
    change: UnfinishedChange | None = None
    """An upgrade or a CA rotation that is in progress."""
    requests: tuple[ServingRequest, ...] = ()
    """Kubelets that have no serving certificate yet."""
    missing_data: MissingData | None = None
    """Why etcd does not start on this machine."""
    is_by_kubeadm: bool = False
    """Whether the cluster was created by kubeadm instead of kubeboot."""
    missing: tuple[missing_parts.MissingPart, ...] = ()
    reboot: tuple[str, ...] = ()
    """Why this machine needs a reboot."""
    moving: frozenset[PodStatus] = frozenset()
    """Pods that are being replaced, and their starting replacements, while another replica is ready."""
    skew: datetime.timedelta = datetime.timedelta()
    """How far this computer's clock is ahead of the API server's, by which the age of an object counts."""
    addon_certificates: tuple[CertificateStatus, ...] = ()

    @property
    def unready_pods(self) -> tuple[PodStatus, ...]:
        """The pods that should be ready but are not."""
        return tuple(pod for pod in self.pods if not pod.ready and pod not in self.moving)

    @property
    def healthy(self) -> bool:
        """Nothing is missing, Nodes and pods are ready, certificates are valid, and snapshots are current."""
        parts: Iterable[bool] = (
            *(node.ready for node in self.nodes),
            not self.unready_pods,
            *(certificate.level != "error" for certificate in (*self.certificates, *self.addon_certificates)),
            self.snapshot is None or self.snapshot.problem is None,
            *(not request.refusal for request in self.requests),
            self.missing_data is None,
            not self.missing,
        )
        return self.problem is None and all(parts)


def kubeconfig_paths(host: HostView, path: str) -> tuple[str, ...]:
    """Return the kubeconfigs to try. A user-specified one has no fallback: it may be another cluster's."""
    if path == ADMIN_CONF:
        return (path, KUBELET_CONF)
    if host.read(path) is None:
        raise errors.ConfigInvalid(
            f"there is no {path} on this machine",
            hint="specify an existing kubeconfig, or omit --kubeconfig to use this machine's cluster",
            reason="KB_KUBECONFIG",
        )
    return (path,)


def read_status(host: HostView | None, api: ApiView, at: datetime.datetime) -> Status:
    """Read this machine's certificates, snapshots and etcd data, and the Nodes and pods from the API.

    An unavailable API is reported in `problem`. A workstation has no `host`.
    """
    read_only.ahead(lambda: _request_cluster(api))
    if host is None:
        return _read_cluster(None, api, at)
    batch_reads.prefetch(
        host, host.reboot_reasons, lambda: data.find_missing(host), lambda: scheduled.read_status(host, at)
    )
    return dataclasses.replace(
        _read_cluster(host, api, at), missing_data=_find_missing_data(host), reboot=host.reboot_reasons()
    )


def _request_cluster(api: ApiView) -> None:
    with waiting.probing():  # `_read_cluster` confirms a failure.
        problem = api.readiness_problem()
    if problem is None:
        missing_parts.request(api)
        read_only.ahead(
            lambda: api.list("v1", "Node", keep=bool),
            *(functools.partial(api.list, "v1", "Pod", each, keep=bool) for each in SYSTEM_NAMESPACES),
            lambda: _read_uid(api),
            lambda: _read_skew(api),
            lambda: serving_requests.read(api, ()),
            lambda: tuple(addon_certificates.read(api)),
        )


def _read_skew(api: ApiView) -> datetime.timedelta:
    """An `api` without a clock is that of a machine of the cluster, whose own clock then serves."""
    seconds = clock_skew(api) if isinstance(api, ApiWithClock) else None
    return datetime.timedelta(seconds=seconds or 0.0)


def _find_missing_data(host: HostView) -> MissingData | None:
    """Check for missing etcd data. Return None if the check needs root."""
    try:
        return data.find_missing(host)
    except CommandFailed:
        return None


def _read_cluster(host: HostView | None, api: ApiView, at: datetime.datetime) -> Status:
    """Read the cluster's status. A worker has only kubelet credentials, so it reads only its own Node."""
    certificates = read_certificates(host, at) if host else ()
    problem = api.readiness_problem()
    if problem is not None:
        if host is None:
            return Status(problem=problem)
        drill_machine.refuse_early(host)
        snapshot = scheduled.read_status(host, at)
        return Status(certificates=certificates, problem=problem, snapshot=snapshot)
    settings = get_if_allowed(api, "v1", "ConfigMap", configmaps.KUBEBOOT, KUBE_SYSTEM)
    skew = _read_skew(api)
    try:
        nodes = tuple(api.list("v1", "Node", keep=_node))
        read_pod = functools.partial(_replica, at=at - skew)
        namespaces = _system_namespaces(api, settings)
        found = (pod for namespace in namespaces for pod in api.list("v1", "Pod", namespace, keep=read_pod))
        replicas = tuple(filter(None, found))
        pods = tuple(each.pod for each in replicas)
    except ApiAccessDenied as error:
        if host is None or error.is_personal:
            raise
        own_node = api.get(
            "v1", "Node", inspect.node_name(host.read(KUBELET_CLIENT_CERTIFICATE) or b"") or host.name
        )
        own = (_node(own_node),) if own_node else ()
        return Status(_compare_versions(own, settings), (), certificates)
    change = _read_change(settings)
    is_by_kubeadm = settings is None and configmaps.is_by_kubeadm(
        get_if_allowed(api, "v1", "ConfigMap", configmaps.KUBEADM, KUBE_SYSTEM)
    )
    return Status(
        _compare_versions(nodes, settings),
        pods,
        certificates,
        snapshot=scheduled.read_status(host, at, _read_uid(api)) if host else None,
        change=change or _read_maintenance(settings),
        requests=serving_requests.read(api, {node.name for node in nodes}),
        is_by_kubeadm=is_by_kubeadm,
        moving=_find_moving(replicas),
        missing=() if change or is_by_kubeadm else missing_parts.find(api, {p.name for p in pods}, at - skew),
        skew=skew,
        addon_certificates=read_addon_certificates(api, at),
    )


def _system_namespaces(api: ApiView, settings: Object | None) -> Iterable[str]:
    """Return the system namespaces, including those of a user-managed pod network."""
    text = str(((settings or {}).get("data") or {}).get(configmaps.KUBEBOOT_KEY, ""))
    if "podNetwork: none" not in text:
        return SYSTEM_NAMESPACES
    return dict.fromkeys((*SYSTEM_NAMESPACES, *sorted(other_pod_network.list_namespaces(api))))


def _read_uid(api: ApiView) -> str:
    """Return the UID that identifies this cluster."""
    namespace = api.get("v1", "Namespace", KUBE_SYSTEM)
    return str(namespace["metadata"].get("uid", "")) if namespace else ""


def _compare_versions(nodes: Iterable[NodeStatus], settings: Object | None) -> tuple[NodeStatus, ...]:
    """Return the Nodes, marking those that the last upgrade has skipped."""
    last = Upgrade.decode(settings)
    wanted = versions.parse(last.destination) if last is not None and last.finished else None

    def compare(node: NodeStatus) -> NodeStatus:
        own = versions.parse(node.version)
        return dataclasses.replace(node, behind=str(wanted)) if wanted and own and own < wanted else node

    return tuple(map(compare, nodes))


def _read_change(settings: Object | None) -> UnfinishedChange | None:
    records = unfinished_changes.decode(settings)
    return UnfinishedChange(records[0].progress, records[0].hint) if records else None


def _read_maintenance(settings: Object | None) -> UnfinishedChange | None:
    record = maintenance_record.Maintenance.decode(settings)
    return UnfinishedChange(record.progress, record.hint) if record and not record.finished else None


def read_requests(api: ApiView) -> tuple[ServingRequest, ...]:
    """Return the kubelets that have no serving certificate yet."""
    return serving_requests.read(api, {node.name for node in api.list("v1", "Node", keep=_node)})


def _node(node: Object) -> NodeStatus:
    status: Mapping[str, Any] = node.get("status", {})
    info = status.get("nodeInfo", {})
    return NodeStatus(
        name=node["metadata"]["name"],
        role="control-plane" if CONTROL_PLANE_LABEL in node["metadata"].get("labels", {}) else "worker",
        ready=object_status.is_ready(node),
        version=info.get("kubeletVersion", ""),
        address=next(iter(node_addresses(node)), ""),
        runtime=info.get("containerRuntimeVersion", ""),
        cordoned=bool(node.get("spec", {}).get("unschedulable")),
        reboot=maintenance_record.reboot_reasons(node),
    )


def _is_terminated(pod: Object) -> bool:
    """Return whether a pod has completed, or failed and was replaced. Static pods are never replaced."""
    phase, owners = pod.get("status", {}).get("phase"), pod["metadata"].get("ownerReferences") or ()
    replaced = any(owner.get("controller") and owner.get("kind") != "Node" for owner in owners)
    return phase == "Succeeded" or (phase == "Failed" and replaced)


@dataclasses.dataclass(frozen=True)
class _Replica:
    """A pod, and its Deployment if it has one. `is_leaving`: it is terminating, and not overdue."""

    pod: PodStatus
    deployment: str
    is_leaving: bool


def _replica(pod: Object, at: datetime.datetime) -> _Replica | None:
    status, meta = _pod(pod, at), pod["metadata"]
    sets = (
        each.get("name", "") for each in meta.get("ownerReferences") or () if each.get("kind") == "ReplicaSet"
    )
    deployment = next((f"{meta['namespace']}/{name.rsplit('-', 1)[0]}" for name in sets), "")
    due = clocks.parse(meta.get("deletionTimestamp"))
    is_leaving = due is not None and at - due < _ENDS_WITHIN
    return _Replica(status, deployment, is_leaving) if status else None


def _find_moving(replicas: Sequence[_Replica]) -> frozenset[PodStatus]:
    served = {each.deployment for each in replicas if each.pod.ready and each.pod.detail != "Terminating"}
    moving = served & {each.deployment for each in replicas if each.deployment and each.is_leaving}
    return frozenset(
        each.pod for each in replicas if each.deployment in moving and (each.is_leaving or each.pod.starting)
    )


def _pod(pod: Object, at: datetime.datetime) -> PodStatus | None:
    """Return the pod's status; None if the pod has terminated."""
    if _is_terminated(pod):
        return None
    status: Mapping[str, Any] = pod.get("status", {})
    containers = status.get("containerStatuses", ())
    # A mirror pod has no status for its first seconds, although its static pod runs.
    began = clocks.parse(status.get("startTime") or pod["metadata"].get("creationTimestamp"))
    is_new = began is not None and at - began < _STARTS_WITHIN
    ready, detail = object_status.is_ready(pod), _detail(pod, status)
    return PodStatus(
        namespace=pod["metadata"]["namespace"],
        name=pod["metadata"]["name"],
        node=pod.get("spec", {}).get("nodeName", ""),
        ready=ready,
        restarts=sum(c.get("restartCount", 0) for c in containers),
        detail=detail,
        starting=is_new and not ready and detail in _STARTING,
    )


def _detail(pod: Object, status: Mapping[str, Any]) -> str:
    """Return why the pod is not ready, as kubectl shows it, or else its phase."""
    if "deletionTimestamp" in pod["metadata"]:
        return "Terminating"
    containers = (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ()))
    waiting = [c.get("state", {}).get("waiting", {}).get("reason") for c in containers]
    conditions = {c["type"]: c for c in status.get("conditions", ())}
    scheduled = conditions.get("PodScheduled", {})
    unscheduled = scheduled.get("reason") if scheduled.get("status") == "False" else None
    problems = (reason for reason in waiting if reason != "PodInitializing")
    reasons = (*problems, status.get("reason"), unscheduled, *waiting)
    return next((str(reason) for reason in reasons if reason), str(status.get("phase", "")))


def read_certificates(host: HostView, at: datetime.datetime) -> tuple[CertificateStatus, ...]:
    """Read the certificates on this machine. This does not need the API."""
    return tuple(_certificate(certificate, at) for certificate in renewal.read_certificates(host))


def read_addon_certificates(api: ApiView, at: datetime.datetime) -> tuple[CertificateStatus, ...]:
    """Read the certificates in the addons' Secrets. A chart's are valid from the second of its rendering."""
    found = ((each.addon, _certificate(each.certificate, at)) for each in addon_certificates.read(api))
    limit = addon_certificates.WARNING_DAYS
    return tuple(
        dataclasses.replace(each, addon=addon, warning_days=min(each.warning_days, limit), is_early=False)
        for addon, each in found
    )


def _certificate(certificate: renewal.MachineCertificate, at: datetime.datetime) -> CertificateStatus:
    remaining = renewal.remaining(certificate, at)
    if remaining is None:
        return CertificateStatus(certificate.path, None, certificate.is_authority, certificate.name)
    return CertificateStatus(
        certificate.path,
        remaining.days,
        certificate.is_authority,
        certificate.name,
        certificate.signer,
        remaining.expires,
        certificate.renewer,
        remaining.warning,
        remaining.error,
        remaining.starts,
        at < remaining.starts,
    )
