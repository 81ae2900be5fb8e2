"""The ClusterConfiguration of a running cluster: ConfigMap kubeadm-config, corrected by the manifests.

The validation rules for new clusters are not applied while reading. Violations are reported as findings.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator, Mapping
from typing import Any

from kubeboot.base import errors, yaml_text
from kubeboot.components.etcd import external_etcd, local_member
from kubeboot.config import derived, existing_cluster, syntax, versions, yaml_document
from kubeboot.config.kubeadm import kubeadm_documents
from kubeboot.config.problems import ConfigProblems, Problem, format_path
from kubeboot.config.spec import ClusterSpec
from kubeboot.config.validate import validate
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects import cluster, configmaps
from kubeboot.operations.adopt.installers import certificate_directory
from kubeboot.pki import addresses
from kubeboot.preflight.model import Finding, read_each

RANGES = "AddressRanges"
"""The name of the finding for address ranges that kubeboot does not support."""
_NAME = f"ConfigMap {KUBE_SYSTEM}/{configmaps.KUBEADM}"
_IN_MANIFESTS = frozenset(
    {"certificatesDir", "extraArgs", "extraEnvs", "extraVolumes", "timeoutForControlPlane"}
)
"""Fields that are read from the machines instead. Without them v1beta3 is a subset of v1beta4."""


def read_document(api: ApiView) -> dict[str, Any]:
    """Return the document as kubeadm stored it."""
    found = api.get("v1", "ConfigMap", configmaps.KUBEADM, KUBE_SYSTEM) or {}
    text = str((found.get("data") or {}).get(configmaps.KUBEADM_KEY, ""))
    hint = "recreate it with `kubeadm init phase upload-config all --config FILE`"
    if not text:
        message = f"the cluster has no {_NAME}, from which kubeboot reads its configuration"
        raise errors.Unreachable(message, hint=hint, reason=cluster.NOT_KUBEBOOT)
    try:
        return dict(yaml_text.load_untrusted(text))
    except (ValueError, TypeError) as error:
        message = f"{_NAME} has no valid {configmaps.KUBEADM_KEY}: {error}"
        raise errors.ConfigInvalid(message, hint=hint, reason="KB_CLUSTER_CONFIG") from None


def read_spec(api: ApiView, control_plane: HostView | None) -> ClusterSpec:
    """Return the cluster's settings. Raise ConfigProblems only for fields that kubeadm would reject too."""
    fields = {**_without_manifest_fields(read_document(api)), "apiVersion": kubeadm_documents.API_VERSION}
    [document], _ = yaml_document.parse(yaml_text.dump(fields), _NAME)
    translated = kubeadm_documents.translate(document, configmaps.KUBEADM_KEY)
    spec, problems = validate(translated.layer.data, translated.layer.origins)
    if spec is None or translated.problems:
        raise ConfigProblems(translated.problems or problems)
    if control_plane is not None:
        running = batch_reads.fetch_and_read(control_plane, lambda: _read_manifests(control_plane))
        stored = spec.etcd.external
        if stored and running.etcd.external and stored.http_endpoints == stored.endpoints:
            spec = spec.model_copy(update={"etcd": running.etcd})  # kubeadm's default would go stale.
        spec = existing_cluster.merge(spec, running)
    version = versions.normalize(spec.kubernetes_version)
    return spec.model_copy(update={"kubernetes_version": version, "control_plane_endpoint": _endpoint(spec)})


def _without_manifest_fields(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {
        name: _without_manifest_fields(value) if isinstance(value, Mapping) else value
        for name, value in fields.items()
        if name not in _IN_MANIFESTS
    }


def _read_manifests(host: HostView) -> ClusterSpec:
    """Read settings that the ConfigMap lacks, such as the port, or that users edit only in the manifests."""
    server, manager = read_each(
        lambda name: local_member.manifest_flags(local_member.read_manifest(host, name)),
        ("kube-apiserver", "kube-controller-manager"),
    ).values()
    port = server.get("secure-port", "")
    is_stacked = local_member.read_manifest(host, "etcd") is not None
    external = None if is_stacked else external_etcd.read_manifest(host)
    stored = external.model_dump_json(by_alias=True, exclude_unset=True) if external else "null"
    etcd = json.loads(
        certificate_directory.with_usual_paths(stored.encode(), certificate_directory.find(host))
    )
    return existing_cluster.from_data(
        {
            "apiServer": {"bindPort": int(port) if port.isdecimal() else None},
            "networking": {
                "podSubnet": manager.get("cluster-cidr") or None,
                "serviceSubnet": server.get("service-cluster-ip-range") or None,
            },
            "etcd": {"external": etcd},
        }
    )


def _endpoint(spec: ClusterSpec) -> str | None:
    """Return the endpoint with kubeadm's default port, or None for a proxy that is local to each machine."""
    text = spec.control_plane_endpoint
    if not text or is_loopback(text):
        return None
    return addresses.join(*addresses.split(text, spec.api_server.bind_port))


def is_loopback(endpoint: str) -> bool:
    """Return whether HOST or HOST:PORT refers to the local machine."""
    host = addresses.split(endpoint, 0)[0]
    address = syntax.parse_ip(host)
    return host == "localhost" or (address is not None and address.is_loopback)


def find_replaced_endpoint(api: ApiView) -> Iterator[Finding]:
    """Report an endpoint that `read_spec` has left out."""
    stored = str(derived.value_at(read_document(api), "controlPlaneEndpoint") or "")
    if stored and is_loopback(stored):
        yield Finding(
            "LoopbackEndpoint",
            f"a new machine cannot reach the endpoint {stored}, so the cluster gets another one: by default "
            "haproxy on its first control plane",
            "no action is needed, and your own proxies stay; to choose the endpoint, set "
            "`controlPlaneEndpoint` in --config FILE",
            "warning",
        )


def as_finding(problem: Problem) -> Finding:
    """Convert a violated rule for new clusters into a finding for a running cluster."""
    field = format_path(problem.path)
    finding = Finding(
        "Setting",
        f"{field}, as `adopt --dry-run` prints it: {problem.message}",
        f"{problem.fix or 'set another value'}; change it in the cluster or in --config FILE",
    )
    if field == "clusterName":
        message = f"this name would be invalid for a new cluster: {problem.message}"
        hint = "no action is needed, and the cluster keeps its name; leave it out of Cluster files"
        return Finding("ClusterName", message, hint, "warning")
    if field in ("networking.podSubnet", "networking.serviceSubnet"):
        hint = "keep using kubeadm: this cluster cannot be adopted, because its address ranges cannot change"
        return dataclasses.replace(finding, name=RANGES, hint=hint)
    return finding
