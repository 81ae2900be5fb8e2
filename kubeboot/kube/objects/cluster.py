"""A cluster's settings and Nodes, as read from its API server."""

from __future__ import annotations

import dataclasses
import ipaddress
import json
import re
import time
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from typing import Any, Protocol, TypeVar, runtime_checkable

import pydantic

from kubeboot.base import clocks, errors, malformed, read_only, yaml_text
from kubeboot.config import stored_pools
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.bootstrap import administrators, rbac
from kubeboot.kube.clients.api import ApiAccessDenied, ApiView, Object
from kubeboot.kube.objects import configmaps, environment, object_status
from kubeboot.kube.records import addon_records, unfinished_changes
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.kube.records.change_record import ChangeRecord
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.kube.records.upgrade_record import Upgrade
from kubeboot.migrations import documents, formats

NOT_KUBEBOOT = "KB_NOT_KUBEBOOT"
"""The reason id when a command finds a cluster that kubeboot did not create."""
IDENTITY_ANNOTATION = "kubeboot.io/cluster-id"
DROPPED_DOMAINS_ANNOTATION = "kubeboot.io/dropped-search-domains"
"""On ConfigMap kubelet-config. It is no setting, because an earlier release refuses unknown settings."""
_NEVER_READ = (
    "apiVersion", "kind", "clusterID", "complete", "node", "ssh", "hosts", "hooks", "addons", "pools",
)  # fmt: skip
_PARTLY_READ: Mapping[str, Callable[[str, object], bool]] = {
    "artifacts": lambda key, value: (
        key in ("imageRepository", "versions") or (key, value) == ("delivery", "auto")
    ),
    "addonTemplates": lambda key, value: key == "directory",  # --from refuses it; nothing else reads it.
}
R = TypeVar("R", bound=ChangeRecord)


@dataclasses.dataclass(frozen=True)
class ClusterFacts:
    """Settings of a cluster. `control_planes`: address and port of each API server in Service `kubernetes`.

    `unavailable`: addresses of control planes that are not in it, if the Nodes can be read.
    """

    authority: bytes
    """PEM."""
    spec: ClusterSpec
    kubelet_config: str
    """The shared KubeletConfiguration, as YAML."""
    control_planes: tuple[tuple[str, int], ...]
    version: str
    """The version of the API server."""
    unavailable: frozenset[str] = frozenset()
    changes: tuple[ChangeRecord, ...] = ()
    """The latest record of each kind of change, finished or not."""
    identity: str = ""
    """The published cluster ID; empty in a cluster that has none yet."""
    format: int = formats.CURRENT
    administrators: str = ""
    """The group of admin.conf, unless it is still the first one."""
    dropped_domains: tuple[str, ...] | None = None
    """The search domains that the first Node has kept from its pods; None if it has not looked for any."""

    def latest(self, kind: type[R]) -> R | None:
        """Return the latest change of this kind, which may have finished."""
        return next((record for record in self.changes if isinstance(record, kind)), None)

    def unfinished(self, kind: type[R]) -> R | None:
        """Return the change of this kind that is in progress."""
        record = self.latest(kind)
        return record if record and not record.finished else None

    @property
    def upgrade(self) -> Upgrade | None:
        """The latest upgrade, which may have finished."""
        return self.latest(Upgrade)

    @property
    def rotation(self) -> Rotation | None:
        """The latest CA or key rotation, which may have finished."""
        return self.latest(Rotation)

    @property
    def adoption(self) -> Adoption | None:
        """The adoption of the cluster from kubeadm, which may have finished."""
        return self.latest(Adoption)


class ApiWithVersion(ApiView, Protocol):
    """Also reads the server's version."""

    def version(self) -> str: ...


class MadeByKubeadm(errors.Unreachable):
    """The cluster was created by kubeadm and has not been adopted."""

    reason = NOT_KUBEBOOT

    def __init__(self) -> None:
        super().__init__(
            "this cluster was created by kubeadm, not by kubeboot: nothing was changed",
            hint="run `kubeboot adopt` to take it over while its pods keep running; or keep using kubeadm: "
            "`kubeadm token create --print-join-command` lets machines join it, and "
            "`kubeadm upgrade plan` shows newer versions",
        )


def require_own(api: ApiView) -> None:
    """Raise MadeByKubeadm if kubeadm manages this cluster."""
    _read_settings(api)


def request_facts(api: ApiView) -> None:
    """Start the reads of `read_facts` together, if the command is read-only."""
    read_only.ahead(
        lambda: _read_settings(api),
        lambda: addon_records.read_all(api),
        lambda: api.get("v1", "ConfigMap", configmaps.KUBELET, rbac.KUBE_SYSTEM),
        lambda: control_planes(api),
        lambda: api.ask("/version"),
    )


def read_facts(api: ApiWithVersion, authority: bytes) -> ClusterFacts:
    """Read the facts; the permissions of a bootstrap token or a kubelet are enough."""
    settings = _read_settings(api)
    spec = _stored_spec(settings, api)
    shared = api.get("v1", "ConfigMap", configmaps.KUBELET, rbac.KUBE_SYSTEM)
    kubelet = _value(shared, configmaps.KUBELET, configmaps.KUBELET_KEY)
    dropped = _annotations(shared).get(DROPPED_DOMAINS_ANNOTATION)
    return ClusterFacts(
        authority,
        spec,
        kubelet,
        control_planes(api),
        api.version(),
        changes=unfinished_changes.decode_all(settings),
        identity=_annotations(settings).get(IDENTITY_ANNOTATION, ""),
        format=formats.of_cluster(_annotations(settings)).number or formats.CURRENT,
        administrators=_annotations(settings).get(administrators.ANNOTATION, ""),
        dropped_domains=None if dropped is None else tuple(dropped.split()),
    )


def read_identity(api: ApiView) -> str:
    """Return the published cluster ID, or an empty string."""
    return _annotations(_get_settings(api)).get(IDENTITY_ANNOTATION, "")


def read_format(api: ApiView) -> int | None:
    """Return the format of the cluster's state, or None if it has stored none yet. Refuse a newer one."""
    settings = _get_settings(api)
    return formats.of_cluster(_annotations(settings)).known() if settings else None


def _get_settings(api: ApiView) -> Object | None:
    if settings := api.get("v1", "ConfigMap", configmaps.KUBEBOOT, rbac.KUBE_SYSTEM):
        formats.require_known_if_changing(formats.of_cluster(_annotations(settings)))
    return settings


def _annotations(settings: Object | None) -> Mapping[str, str]:
    return (settings["metadata"].get("annotations") if settings else None) or {}


def control_planes(api: ApiView) -> tuple[tuple[str, int], ...]:
    """Address and port of each API server in Service `kubernetes`."""
    endpoint_slice = api.get("discovery.k8s.io/v1", "EndpointSlice", "kubernetes", "default")
    return tuple(sorted(_slice_addresses(endpoint_slice or {})))


def cluster_spec(api: ApiView) -> ClusterSpec:
    """Return the spec in ConfigMap kubeboot-config."""
    return _stored_spec(_read_settings(api), api)


def _read_settings(api: ApiView) -> Object | None:
    """ConfigMap kubeboot-config, which kubeadm's clusters lack, and do not let joining machines read."""
    refused: ApiAccessDenied | None = None
    try:
        settings = _get_settings(api)
    except ApiAccessDenied as error:
        settings, refused = None, error
    if settings is None and configmaps.is_by_kubeadm(
        api.get("v1", "ConfigMap", configmaps.KUBEADM, rbac.KUBE_SYSTEM)
    ):
        raise MadeByKubeadm from refused
    if refused is not None:
        raise refused
    return settings


def _stored_spec(config_map: Object | None, api: ApiView) -> ClusterSpec:
    text = _value(config_map, configmaps.KUBEBOOT, configmaps.KUBEBOOT_KEY)
    pools = (config_map or {})["data"].get(configmaps.POOLS_KEY, "")
    spec = environment.with_values(parse_spec(text, f"ConfigMap {configmaps.KUBEBOOT}", pools), api)
    return addon_records.with_enabled(spec, api)


def _value(config_map: Object | None, name: str, key: str) -> str:
    text = (config_map or {}).get("data", {}).get(key)
    if not text:
        raise errors.Unreachable(
            f"ConfigMap {rbac.KUBE_SYSTEM}/{name} of the cluster does not exist, or has no {key}",
            hint="if kubeboot created this cluster, `kubeboot init` on a control plane restores it",
            reason=NOT_KUBEBOOT,
        )
    return str(text)


def parse_spec(text: str, source: str, pools: str = "") -> ClusterSpec:
    """Parse a stored spec. It was validated when it was written, so the rules for input do not run again."""
    try:
        fields = documents.stored_settings(_without_local_fields(dict(yaml_text.load_untrusted(text))))
        spec = ClusterSpec.model_validate_json(json.dumps(fields), by_alias=True, by_name=False)
        section = stored_pools.parse(yaml_text.load_untrusted(pools)) if pools else None
        return spec.model_copy(update={"pools": section}) if section else spec
    except malformed.SYMPTOMS as error:
        raise errors.ConfigInvalid(
            f"this version of kubeboot cannot read {source}: {_first_problem(error)}",
            hint="use the version of kubeboot that is on the control planes",
            reason="KB_CLUSTER_CONFIG",
        ) from None


def _without_local_fields(document: Mapping[str, Any]) -> dict[str, Any]:
    """Drop what kubeboot never stores: mirrors, hooks and local paths would control the reader's machine."""
    stored = {name: value for name, value in document.items() if name not in _NEVER_READ}
    for section, is_kept in _PARTLY_READ.items():
        if section in stored:
            stored[section] = {
                key: value for key, value in dict(stored[section]).items() if is_kept(key, value)
            }
    return stored


def _first_problem(error: Exception) -> str:
    if not isinstance(error, pydantic.ValidationError):
        return str(error)
    detail = error.errors(include_url=False)[0]
    return f"{'.'.join(map(str, detail['loc']))}: {detail['msg']}"


def _slice_addresses(endpoint_slice: Object) -> Iterator[tuple[str, int]]:
    ports = [int(port["port"]) for port in endpoint_slice.get("ports") or () if port.get("port")]
    for endpoint in endpoint_slice.get("endpoints") or ():
        for address in endpoint.get("addresses") or ():
            yield from ((str(address), port) for port in ports)


def require_free_name(api: ApiView, name: str, own_id: str) -> None:
    """Occupied when another machine's Node has this name and is Ready. `own_id`: this machine's ID."""
    node = api.get("v1", "Node", name)
    if node is not None and machine_id(node) != own_id and _node_info(node).is_ready:
        raise errors.Occupied(
            f"the Node name {name} is already used by another machine, and that Node is Ready",
            hint="choose another name with --node-name, or remove that Node first",
            reason="KB_NODE_NAME_TAKEN",
        )


# Nodes and the server's clock.

CONTROL_PLANE_LABEL = "node-role.kubernetes.io/control-plane"
_NODE_IP = "alpha.kubernetes.io/provided-node-ip"
_CONTROLLERS_TAINTS = "node.kubernetes.io/"


@runtime_checkable
class ApiWithClock(ApiView, Hashable, Protocol):
    """Also reads the server's clock."""

    def clock(self) -> float | None: ...


@dataclasses.dataclass(frozen=True)
class NodeInfo:
    """What a Node claims about its machine. A worker or a join token may have written any of it."""

    name: str
    machine_id: str = ""
    product_uuid: str = ""
    addresses: tuple[str, ...] = ()
    control_plane: bool = False
    """Whether it has the label, which must never decide who gets a key; see `fleet/access/discovered.py`."""
    taints: tuple[tuple[str, str, str], ...] = ()
    """Key, value and effect of the taints that users have set, without those of controllers."""
    labels: Mapping[str, str] = dataclasses.field(default_factory=dict, compare=False)
    pod_ranges: tuple[str, ...] = dataclasses.field(default=(), compare=False)
    is_ready: bool = dataclasses.field(default=False, compare=False)
    uid: str = dataclasses.field(default="", compare=False)
    """The API server sets it, so it shows that a Node was deleted and registered again."""

    @property
    def is_mislabelled(self) -> bool:
        """Whether the Node counts as a worker, although it has the control plane's label."""
        return not self.control_plane and CONTROL_PLANE_LABEL in self.labels


def read_nodes(api: ApiView) -> tuple[NodeInfo, ...]:
    """Return all Nodes. Raise ApiUnavailable if they cannot be read."""
    return tuple(api.list("v1", "Node", keep=_node_info))


def with_unavailable(cluster: ClusterFacts, peers: Iterable[NodeInfo]) -> ClusterFacts:
    """Add the addresses of control planes that have a Node, but no API server in Service `kubernetes`."""
    known = {address for peer in peers if peer.control_plane for address in peer.addresses}
    silent = frozenset(known - {address for address, _ in cluster.control_planes})
    return dataclasses.replace(cluster, unavailable=silent)


def pod_ranges(node: Object) -> tuple[str, ...]:
    """Return the pod ranges of a Node, one for each IP family.

    A kubelet can register its own, and the API server accepts host bits and leading zeros in them.
    """
    spec = node.get("spec", {})
    return tuple(map(_canonical_range, spec.get("podCIDRs") or filter(None, (spec.get("podCIDR"),))))


def _canonical_range(text: str) -> str:
    try:
        return str(ipaddress.ip_network(re.sub(r"\b0+(?=\w)", "", text), strict=False))
    except ValueError:
        return text


def node_addresses(node: Object) -> tuple[str, ...]:
    """Return the addresses at which the cluster reaches a Node.

    A cloud controller decides which are internal, and may name none. So those in the kubelet's --node-ip
    count whatever their type. Without them, external addresses stand in for each IP family that lacks an
    internal one.
    """
    listed = (node.get("status") or {}).get("addresses") or ()
    internal, external = (
        [str(entry["address"]) for entry in listed if entry.get("type") == kind]
        for kind in ("InternalIP", "ExternalIP")
    )
    node_ip = (node["metadata"].get("annotations") or {}).get(_NODE_IP, "")
    given = [each for each in node_ip.split(",") if each in (*internal, *external)]
    families = {":" in each for each in internal}
    return tuple(given or (*internal, *(each for each in external if (":" in each) not in families)))


def machine_id(node: Object) -> str:
    """Return the /etc/machine-id of a Node's machine; empty if its kubelet has not reported."""
    return str(((node.get("status") or {}).get("nodeInfo") or {}).get("machineID", ""))


def without_images(node: Object) -> Object:
    """Return a Node without the list of its images, which is most of it."""
    status = {name: value for name, value in (node.get("status") or {}).items() if name != "images"}
    return {**node, "status": status}


def kubelet_version(node: Object) -> str:
    """Return the version that a Node's kubelet reports; empty if it has not reported."""
    return str(node.get("status", {}).get("nodeInfo", {}).get("kubeletVersion", ""))


def _node_info(node: Object) -> NodeInfo:
    status: Mapping[str, Any] = node.get("status") or {}
    info = status.get("nodeInfo") or {}
    return NodeInfo(
        name=node["metadata"]["name"],
        uid=node["metadata"].get("uid", ""),
        machine_id=machine_id(node),
        product_uuid=info.get("systemUUID", ""),
        addresses=node_addresses(node),
        pod_ranges=pod_ranges(node),
        control_plane=CONTROL_PLANE_LABEL in (node["metadata"].get("labels") or {}),
        labels=node["metadata"].get("labels") or {},
        is_ready=object_status.is_ready(node),
        taints=tuple(
            (taint["key"], taint.get("value") or "", taint["effect"])
            for taint in node.get("spec", {}).get("taints") or ()
            if not taint["key"].startswith(_CONTROLLERS_TAINTS)
        ),
    )


def clock_skew(api: ApiWithClock) -> float | None:
    """Return seconds by which this machine's clock is ahead of the server's, to about one second."""
    return read_only.once((api, clock_skew), lambda: _measure_skew(api))


def _measure_skew(api: ApiWithClock) -> float | None:
    started = time.time()
    server_time = api.clock()
    if server_time is None:
        return None
    return -clocks.least_offset(server_time + 0.5, started, time.time())
