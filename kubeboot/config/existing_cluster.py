"""Applies a configuration to an existing cluster: unset fields keep their value, fixed ones cannot change."""

from __future__ import annotations

import dataclasses
import functools
import ipaddress
import json
from collections.abc import Mapping, Sequence
from typing import Any, TypeVar

from kubeboot.base import errors
from kubeboot.config import addons, derived, new_cluster, removals, versions
from kubeboot.config.problems import ConfigProblems, Problem
from kubeboot.config.rules import all_rules
from kubeboot.config.security import NEW_CLUSTER_PROFILE
from kubeboot.config.spec import Artifacts, ClusterSpec, Model, Networking

M = TypeVar("M", bound=Model)


@dataclasses.dataclass(frozen=True)
class Fixed:
    """A field that cannot change in an existing cluster. `instead` gives the reason or an alternative."""

    field: str
    attribute: str
    instead: str
    flag: str = ""
    needs_new_cluster: bool = True

    def value(self, spec: ClusterSpec) -> str:
        """Return the value as text, in a canonical notation."""
        return _format(self.field, functools.reduce(getattr, self.attribute.split("."), spec))

    def __str__(self) -> str:
        return f"{self.field} ({self.flag})" if self.flag else self.field


RECREATE = (
    "create the cluster again: run `kubeboot down` with the current settings and `kubeboot up` with the new "
    "ones, or run `sudo kubeboot reset` on every machine, control planes last, and then `init` and `join`. "
    "That permanently deletes all workloads, Secrets and other objects of the cluster"
)
"""The only way to change a permanent choice."""
_NEW = "a different value requires a new cluster"
_RANGE = "the only possible change is to add an IPv6 range to an IPv4 range, with `kubeboot up`"
_SWITCH = "all Nodes must switch together, which `kubeboot up --network-encryption NAME` does"


def _format(field: str, value: object) -> str:
    if field == "etcd.external":
        return "on the control planes" if value is None else "external"
    if isinstance(value, bool):
        return str(value).lower()
    text = str(value)
    if field.endswith("Subnet"):
        return ",".join(_network(part) for part in text.split(",")) or "none"
    return text.rstrip("/") if field == "etcd.dataDir" else text


FIXED = (
    Fixed(
        "kubernetesVersion",
        "kubernetes_version",
        "use `kubeboot upgrade apply` to change it",
        "--kubernetes-version",
        needs_new_cluster=False,
    ),
    Fixed("clusterName", "cluster_name", _NEW),
    Fixed("networking.podNetwork", "networking.pod_network", _NEW, "--pod-network"),
    Fixed("networking.kubeProxy", "networking.kube_proxy", _NEW, "--kube-proxy"),
    Fixed("networking.flannelMode", "networking.flannel_mode", _NEW),
    Fixed(
        "networking.encryption",
        "networking.encryption",
        _SWITCH,
        "--network-encryption",
        needs_new_cluster=False,
    ),
    Fixed("networking.podSubnet", "networking.pod_subnet", _RANGE, "--pod-network-cidr"),
    Fixed("networking.serviceSubnet", "networking.service_subnet", _RANGE, "--service-cidr"),
    Fixed("networking.dnsDomain", "networking.dns_domain", _NEW, "--service-dns-domain"),
    Fixed("dns.managed", "dns.managed", _NEW),
    Fixed("etcd.external", "etcd.external", "it is chosen when the cluster is created"),
    Fixed(
        "etcd.dataDir", "etcd.data_dir", "to use another disk, mount it at this path", needs_new_cluster=False
    ),
    Fixed("loadBalancer.mode", "load_balancer.mode", _NEW, "--load-balancer"),
    Fixed("loadBalancer.port", "load_balancer.port", "every machine and kubeconfig uses this port"),
    Fixed("apiServer.bindPort", "api_server.bind_port", "every machine uses it", "--apiserver-bind-port"),
    Fixed("apiServer.encryptSecrets", "api_server.encrypt_secrets", "stored Secrets would become unreadable"),
)
"""These fields are immutable, because machines that the current command does not change depend on them."""

_LOCAL = ("node", "ssh", "hosts", "hooks", "cluster_id", "complete")
"""Fields about machines and about the file itself, which the cluster does not store."""
_OVERRIDABLE = ("artifacts", "patches", "containerd", "open_firewall")
"""Fields that a joining machine may set differently."""


def apply_changes(existing: ClusterSpec, requested: ClusterSpec, *, may_recreate: bool = True) -> ClusterSpec:
    """Return the spec with the requested changes. Raise ConfigInvalid (KB_IMMUTABLE) if one is impossible.

    Only fields that were set apply. Mappings are merged and lists replaced, so a setting is undone by `null`,
    not by omitting it. A Kubernetes version without a patch number means the cluster's current patch release.
    `may_recreate` is false if `existing` is a backup's or kubeadm's, which `down` and `reset` cannot replace.
    """
    is_same_minor = not versions.is_other_minor(existing.kubernetes_version, requested.kubernetes_version)
    if requested.leaves_patch_open and is_same_minor:
        requested = without_version(requested)
    merged = _merge_with_local(existing, requested)
    _require_fixed(existing, merged, may_recreate)
    for fixed in FIXED:
        merged = _keep_notation(merged, existing, fixed.attribute)
    return merged


def _merge_with_local(existing: ClusterSpec, requested: ClusterSpec) -> ClusterSpec:
    """Merge the specs. The result still lists the removed settings, so that it can be applied again."""
    merged = merge(without_removed(existing, requested), requested).removing(requested.removed)
    return merged.placed(requested.placement).model_copy(
        update={name: getattr(requested, name) for name in _LOCAL}
    )


def without_removed(existing: ClusterSpec, requested: ClusterSpec) -> ClusterSpec:
    """Return the cluster's spec, with each setting that is `null` in the request reset to its default.

    A removed section keeps its fixed fields. A removed addon is disabled, so that its objects are deleted.
    One that is handed over stays so, and validation then refuses its removal. The pod network's addon only
    loses its options.
    """
    paths = requested.removed
    if not paths:
        return existing
    spec = removals.apply(existing, paths, defaults(existing, requested))
    for fixed in FIXED:
        section = fixed.field.partition(".")[0]
        if section != fixed.field and (section,) in paths:
            name, _, field = fixed.attribute.partition(".")
            kept = {field: getattr(getattr(existing, name), field)}
            spec = spec.model_copy(update={name: getattr(spec, name).model_copy(update=kept)})
    disabled = {
        name: ({} if name == existing.networking.traits.addon else {addons.ENABLED: False})
        | ({} if addons.is_managed(existing, name) else {addons.MANAGED: False})
        for name in existing.addons
        if name not in spec.addons
    }
    taken_back = {
        name: {addons.MANAGED: True, **given}
        for name, given in spec.addons.items()
        if not addons.is_managed(existing, name)
    }
    return spec.model_copy(update={"addons": {**spec.addons, **taken_back, **disabled}})


def defaults(existing: ClusterSpec, requested: ClusterSpec) -> ClusterSpec:
    """Return the values of `null`: a new cluster's, with the profile and the source that the request leaves.

    Kubelets are verified only if they are known to have certificates.
    """
    networking = Networking(pod_network=existing.networking.pod_network)
    spec = ClusterSpec(kubernetes_version=existing.kubernetes_version, networking=networking)
    if "profile" in requested.model_fields_set:
        spec = spec.model_copy(update={"profile": requested.profile})
    elif not removals.covers(requested.removed, "profile"):
        spec = spec.model_copy(update={"profile": existing.profile})
    spec = new_cluster.with_defaults(spec)
    verification = {"verify_kubelets": existing.api_server.verify_kubelets or None}
    return spec.model_copy(
        update={
            "profile": NEW_CLUSTER_PROFILE,
            "api_server": spec.api_server.model_copy(update=verification),
            "artifacts": Artifacts() if requested.artifacts.is_offline else spec.artifacts,
        }
    )


def _keep_notation(spec: M, existing: M, attribute: str) -> M:
    """Keep the cluster's notation of an unchanged value, so that another notation is not a change."""
    name, _, rest = attribute.partition(".")
    value = getattr(existing, name)
    if name == "external":  # only its presence is fixed
        return spec
    return spec.model_copy(update={name: _keep_notation(getattr(spec, name), value, rest) if rest else value})


def with_added_ipv6(existing: ClusterSpec, requested: ClusterSpec) -> ClusterSpec:
    """Return an IPv4 cluster's spec with the additional IPv6 ranges that are requested, if any.

    Only `kubeboot up` can add them, because all machines must change in a specific order.
    """
    own, asked = existing.networking, requested.networking
    pairs = ((own.pod_ranges, asked.pod_ranges), (own.service_ranges, asked.service_ranges))
    if any(len(a) != 1 or len(b) != 2 or _network(a[0]) != _network(b[0]) for a, b in pairs):
        return existing
    return with_networking(existing, pod_subnet=asked.pod_subnet, service_subnet=asked.service_subnet)


def with_requested_encryption(existing: ClusterSpec, requested: ClusterSpec) -> ClusterSpec:
    """Return the cluster's spec with the requested encryption, if any. Only `kubeboot up` can change it."""
    return with_networking(existing, encryption=_merge_with_local(existing, requested).networking.encryption)


def with_networking(spec: ClusterSpec, **fields: object) -> ClusterSpec:
    """Return the spec with other values in its section `networking`."""
    return spec.model_copy(update={"networking": spec.networking.model_copy(update=fields)})


def with_adoption_choices(existing: ClusterSpec, requested: ClusterSpec) -> ClusterSpec:
    """Return a kubeadm cluster's spec with the choices that the user can make until it is adopted.

    The user chooses the load balancer, and whether to keep managing the pod network, kube-proxy or CoreDNS.
    """
    asked = merge(existing.networking, requested.networking)
    kept = {
        **({} if asked.traits.is_managed else {"pod_network": "none"}),
        **({} if asked.kube_proxy else {"kube_proxy": False}),
    }
    return existing.model_copy(
        update={
            "load_balancer": merge(existing.load_balancer, requested.load_balancer),
            "networking": existing.networking.model_copy(update=kept),
            "dns": existing.dns if requested.dns.managed else requested.dns,
            "kube_proxy": existing.kube_proxy if asked.kube_proxy else {},
        }
    )


def without_version(requested: ClusterSpec) -> ClusterSpec:
    """Return the spec as if no Kubernetes version had been set in it."""
    fields = requested.model_fields_set - {"kubernetes_version"}
    spec = ClusterSpec.model_construct(_fields_set=fields, **dict(requested))
    return spec.written_with(requested.notation, minor_only=False)


def with_open_patch(requested: ClusterSpec, version: str) -> ClusterSpec:
    """Return the spec with another patch release for a new cluster. An existing cluster keeps its own."""
    changed = requested.model_copy(update={"kubernetes_version": version})
    return changed if "kubernetes_version" in requested.model_fields_set else without_version(changed)


def require_no_default_conflicts(conflicts: Sequence[Problem]) -> None:
    """Raise ConfigProblems if values conflict with defaults, which a new cluster would get."""
    if conflicts:
        raise ConfigProblems(conflicts)


def require_no_new_problems(existing: ClusterSpec, merged: ClusterSpec) -> None:
    """Raise ConfigProblems for problems that the existing cluster does not have yet."""
    known = {(problem.path, problem.message) for problem in all_rules.check(existing)}
    if new := [
        problem for problem in all_rules.check(merged) if (problem.path, problem.message) not in known
    ]:
        raise ConfigProblems(new)


def joining_spec(existing: ClusterSpec, requested: ClusterSpec) -> ClusterSpec:
    """Return the spec for a joining machine: the cluster's, with the fields that a machine may override."""
    merged = _merge_with_local(existing, requested)
    own = {name: getattr(merged, name) for name in (*_LOCAL, *_OVERRIDABLE)}
    return existing.model_copy(update=own).placed(requested.placement).removing(requested.removed)


def merge(lower: M, upper: M) -> M:
    """Return the lower model with the fields that are set in the upper one."""
    names = sorted(upper.model_fields_set)
    return lower.model_copy(
        update={name: _merge(getattr(lower, name), getattr(upper, name)) for name in names}
    )


def _merge(lower: object, upper: object) -> object:
    if isinstance(lower, Model) and isinstance(upper, Model):
        return merge(lower, upper)
    if isinstance(lower, dict) and isinstance(upper, dict):
        return derived.deep_merge(lower, upper)
    return upper


def _without_null(data: Mapping[str, Any]) -> dict[str, Any]:
    return {
        key: _without_null(value) if isinstance(value, dict) else value
        for key, value in data.items()
        if value is not None
    }


def from_data(data: Mapping[str, Any]) -> ClusterSpec:
    """Build a spec from plain data with the file's field names. None means unknown."""
    return ClusterSpec.model_validate_json(json.dumps(_without_null(data)), by_alias=True, by_name=False)


def _require_fixed(existing: ClusterSpec, merged: ClusterSpec, may_recreate: bool) -> None:
    changed = [fixed for fixed in FIXED if fixed.value(existing) != fixed.value(merged)]
    if not changed:
        return
    hint = f"omit {' and '.join(map(str, changed))}: fields that are not set keep their current value"
    staged = with_added_ipv6(existing, merged)
    if may_recreate and any(f.needs_new_cluster and f.value(staged) != f.value(merged) for f in changed):
        hint += f"; if you need the change, {RECREATE}"
    raise errors.ConfigInvalid(
        "; ".join(
            f"{fixed.field} of an existing cluster cannot be changed: it is {fixed.value(existing)}, "
            f"not {fixed.value(merged)} ({fixed.instead})"
            for fixed in changed
        ),
        hint=hint,
        reason="KB_IMMUTABLE",
    )


def _network(text: str) -> str:
    try:
        return str(ipaddress.ip_network(text.strip(), strict=False))
    except ValueError:
        return text.strip()
