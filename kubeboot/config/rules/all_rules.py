"""Rules that a spec with valid types must meet: syntax of names and ranges, and consistency of fields.

Each rule is a pure function from the spec to its problems.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from kubeboot.config import syntax, versions
from kubeboot.config.problems import Problem, quote_value
from kubeboot.config.rules import cilium, files, pool_maintenance, pool_members, pool_system
from kubeboot.config.rules.addons import ADDON_RULES
from kubeboot.config.rules.artifacts import ARTIFACT_RULES
from kubeboot.config.rules.control_plane import CONTROL_PLANE_RULES, FLAG_RULES
from kubeboot.config.rules.dns import DNS_RULES
from kubeboot.config.rules.etcd import ETCD_RULES
from kubeboot.config.rules.features import FEATURE_RULES
from kubeboot.config.rules.kubelet_and_proxy import KUBELET_AND_PROXY_RULES
from kubeboot.config.rules.load_balancer import LOAD_BALANCER_RULES
from kubeboot.config.rules.networking import NETWORK_RULES
from kubeboot.config.rules.node import NODE_RULES, outside_subnets
from kubeboot.config.rules.oidc import OIDC_RULES
from kubeboot.config.rules.pool_nodes import POOL_NODE_RULES
from kubeboot.config.rules.ports import PORT_RULES
from kubeboot.config.rules.snapshots import SNAPSHOT_RULES
from kubeboot.config.spec import ClusterSpec


def check(spec: ClusterSpec) -> list[Problem]:
    """Return all problems of a spec whose fields have the right types."""
    return [problem for rule in _RULES for problem in rule(spec)]


def _cluster_name(spec: ClusterSpec) -> Iterator[Problem]:
    if wrong := syntax.check_subdomain(spec.cluster_name):
        yield Problem(("clusterName",), f"{quote_value(spec.cluster_name)} {wrong}")


def _version(spec: ClusterSpec) -> Iterator[Problem]:
    text = spec.kubernetes_version
    version = versions.parse(text)
    default = versions.RELEASES[versions.DEFAULT].version
    if version is None:
        yield Problem(
            ("kubernetesVersion",), f"{quote_value(text)} is not a version", f"write it like {default}"
        )
    elif not versions.is_supported(version):
        yield Problem(
            ("kubernetesVersion",),
            f"`{text}` is not supported by this kubeboot, which supports {versions.list_supported()}",
            f"default: {default}",
        )


def _dns_domain(spec: ClusterSpec) -> Iterator[Problem]:
    domain = spec.networking.dns_domain
    path = ("networking", "dnsDomain")
    if wrong := syntax.check_subdomain(domain):
        fix = (
            f"write it as {domain.strip('.').lower()}"
            if syntax.check_subdomain(domain.strip(".").lower()) is None
            else None
        )
        yield Problem(path, f"{quote_value(domain)} {wrong}", fix)
    elif len(domain) > 180:
        yield Problem(path, "is too long for the DNS names of Services", "use at most 180 characters")


def _endpoint(spec: ClusterSpec) -> Iterator[Problem]:
    path = ("controlPlaneEndpoint",)
    if spec.control_plane_endpoint is None:
        return
    try:
        host, _ = syntax.split_endpoint(spec.control_plane_endpoint)
    except ValueError as wrong:
        fix = None if isinstance(wrong, syntax.Corrected) else "write it like k8s.example.org:8443"
        yield Problem(path, f"{quote_value(spec.control_plane_endpoint)} {wrong}", fix)
        return
    address = syntax.parse_ip(host)
    if address is not None and (address.is_loopback or address.is_unspecified or address.is_multicast):
        yield Problem(
            path,
            f"`{host}` cannot be reached from other machines",
            "specify a DNS name or an address that they can reach",
        )
    if address is not None:
        yield from outside_subnets(spec, path, address)


def _validity(spec: ClusterSpec) -> Iterator[Problem]:
    leaf, authority = spec.certificates.validity_days, spec.certificates.ca_validity_days
    if leaf > authority:
        path, other = ("certificates", "validityDays"), ("certificates", "caValidityDays")
        message = f"certificates are valid for {leaf} days, but their CA for only {authority} days"
        yield Problem(
            path, message, "make certificates.caValidityDays at least as long", related_paths=(other,)
        )


Rule = Callable[[ClusterSpec], Iterable[Problem]]
_RULES: tuple[Rule, ...] = (
    _cluster_name,
    _version,
    *NETWORK_RULES,
    _dns_domain,
    _endpoint,
    _validity,
    *PORT_RULES,
    *DNS_RULES,
    *CONTROL_PLANE_RULES,
    *ARTIFACT_RULES,
    *NODE_RULES,
    pool_members.check_names,
    pool_maintenance.check,
    *KUBELET_AND_PROXY_RULES,
    *POOL_NODE_RULES,
    *FEATURE_RULES,
    *OIDC_RULES,
    *FLAG_RULES,
    *ETCD_RULES,
    *SNAPSHOT_RULES,
    *LOAD_BALANCER_RULES,
    *ADDON_RULES,
    cilium.check,
    pool_system.check,
    files.check,
)
