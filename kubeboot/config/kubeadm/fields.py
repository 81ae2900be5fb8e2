"""Tables of all fields in kubeadm's v1beta4 documents, with the way in which each is converted."""

from __future__ import annotations

import dataclasses
import datetime
from collections.abc import Mapping

from kubeboot.config import syntax
from kubeboot.config.kubeadm import arguments, convert
from kubeboot.config.kubeadm.convert import Conversion, Converter
from kubeboot.config.problems import FieldPath


@dataclasses.dataclass(frozen=True)
class CopyTo:
    """Copy the value to this path of the configuration."""

    to: FieldPath


@dataclasses.dataclass(frozen=True)
class Ignore:
    """Ignore the value with a warning, unless it is in `harmless`, which matches kubeboot's behaviour."""

    reason: str
    harmless: tuple[object, ...] = ()


@dataclasses.dataclass(frozen=True)
class Refuse:
    """Reject the value unless it is in `harmless`, because ignoring it would create a different cluster."""

    reason: str
    harmless: tuple[object, ...] = ()


@dataclasses.dataclass(frozen=True)
class ConvertField:
    """Convert the value with a function."""

    function: Converter


@dataclasses.dataclass(frozen=True)
class ConvertSection:
    """Call a function because the section exists; then convert its fields."""

    function: Converter


Action = CopyTo | Ignore | Refuse | ConvertField | ConvertSection
Table = Mapping[str, Action]

_IMAGES = "kubeboot uses the image from its lock file or bundle"
_TIME_LIMITS = "kubeboot has its own timeouts; to extend them, run init or join with --timeout-scale"
_RUNTIME = "kubeboot pulls missing images, several at a time"


def _component(source: str) -> dict[str, Action]:
    return {
        f"{source}.extraArgs": ConvertField(arguments.of_component),
        f"{source}.extraVolumes": ConvertField(convert.volumes),
        f"{source}.extraEnvs": ConvertField(convert.variables),
    }


def _node(prefix: str = "nodeRegistration") -> dict[str, Action]:
    return {
        f"{prefix}.name": CopyTo(("node", "name")),
        f"{prefix}.taints": CopyTo(("node", "taints")),
        f"{prefix}.criSocket": ConvertField(convert.cri_socket),
        f"{prefix}.kubeletExtraArgs": ConvertField(arguments.of_kubelet),
        f"{prefix}.ignorePreflightErrors": ConvertField(convert.ignored_findings),
        f"{prefix}.imagePullPolicy": Ignore(_RUNTIME, harmless=("IfNotPresent",)),
        f"{prefix}.imagePullSerial": Ignore(_RUNTIME, harmless=(True,)),
    }


def _timeout(default_minutes: int) -> Action:
    def warn_unless_default(work: Conversion, path: FieldPath, value: object) -> None:
        if syntax.parse_go_duration(str(value)) != default_minutes * 60:
            work.warn_no_effect(path, _TIME_LIMITS)

    return ConvertField(warn_unless_default)


def _discovery_timeout(work: Conversion, path: FieldPath, value: object) -> None:
    seconds = syntax.parse_go_duration(str(value))
    if seconds is None or not 0 <= seconds <= syntax.LONGEST.total_seconds():
        work.add_problem(path, "is not a duration", "write it like 10m, or 0s to not wait")
    elif seconds != 5 * 60:  # kubeadm writes its default into every file that it prints
        work.set_run(discovery_timeout=datetime.timedelta(seconds=seconds))


_TIMEOUTS = {
    "timeouts.controlPlaneComponentHealthCheck": _timeout(4),
    "timeouts.discovery": _timeout(5),
    "timeouts.etcdAPICall": _timeout(2),
    "timeouts.kubeletHealthCheck": _timeout(4),
    "timeouts.kubernetesAPICall": _timeout(1),
    "timeouts.tlsBootstrap": _timeout(5),
    "timeouts.upgradeManifests": _timeout(5),
}

INIT: Table = {
    "bootstrapTokens": ConvertField(convert.bootstrap_tokens),
    "dryRun": ConvertField(convert.dry_run),
    "localAPIEndpoint.advertiseAddress": ConvertField(convert.address),
    "localAPIEndpoint.bindPort": ConvertField(convert.bind_port),
    "certificateKey": ConvertField(convert.certificate_key),
    "skipPhases": ConvertField(convert.skipped_phases),
    "patches.directory": ConvertField(convert.patch_directory),
    **_node(),
    **_TIMEOUTS,
}

CLUSTER: Table = {
    "networking.serviceSubnet": ConvertField(convert.ranges),
    "networking.podSubnet": ConvertField(convert.ranges),
    "networking.dnsDomain": CopyTo(("networking", "dnsDomain")),
    "kubernetesVersion": ConvertField(convert.version),
    "controlPlaneEndpoint": ConvertField(convert.endpoint),
    "clusterName": CopyTo(("clusterName",)),
    "imageRepository": CopyTo(("artifacts", "imageRepository")),
    "certificatesDir": Refuse(
        "kubeboot keeps certificates in /etc/kubernetes/pki",
        harmless=("/etc/kubernetes/pki", "/etc/kubernetes/pki/"),
    ),
    "featureGates": ConvertField(convert.feature_gates),
    "encryptionAlgorithm": ConvertField(convert.algorithm),
    "certificateValidityPeriod": ConvertField(convert.validity),
    "caCertificateValidityPeriod": ConvertField(convert.ca_validity),
    "apiServer.certSANs": CopyTo(("apiServer", "certSANs")),
    "dns.disabled": ConvertField(convert.dns_disabled),
    "dns.imageRepository": Ignore(_IMAGES),
    "dns.imageTag": Ignore(_IMAGES),
    "proxy.disabled": ConvertField(convert.proxy_disabled),
    "etcd.local.dataDir": CopyTo(("etcd", "dataDir")),
    "etcd.local.imageRepository": Ignore(_IMAGES),
    "etcd.local.imageTag": Ignore(_IMAGES),
    "etcd.local.serverCertSANs": CopyTo(("etcd", "serverCertSANs")),
    "etcd.local.peerCertSANs": CopyTo(("etcd", "peerCertSANs")),
    "etcd.local.extraArgs": ConvertField(arguments.of_component),
    "etcd.local.extraEnvs": ConvertField(convert.variables),
    **{
        f"etcd.external.{field}": CopyTo(("etcd", "external", field))
        for field in ("endpoints", "httpEndpoints", "caFile", "certFile", "keyFile")
    },
    **_component("apiServer"),
    **_component("controllerManager"),
    **_component("scheduler"),
}

CLUSTER_V1BETA3: Table = {**CLUSTER, "apiServer.timeoutForControlPlane": _timeout(4)}

JOIN: Table = {
    "dryRun": ConvertField(convert.dry_run),
    "caCertPath": Refuse(
        "kubeboot keeps the CA in /etc/kubernetes/pki", harmless=("/etc/kubernetes/pki/ca.crt",)
    ),
    "discovery.bootstrapToken.token": ConvertField(convert.join_token),
    "discovery.bootstrapToken.apiServerEndpoint": ConvertField(convert.join_endpoint),
    "discovery.bootstrapToken.caCertHashes": ConvertField(convert.ca_cert_hashes),
    "discovery.bootstrapToken.unsafeSkipCAVerification": Refuse(
        "kubeboot always verifies the cluster's CA; set caCertHashes", harmless=(False,)
    ),
    "discovery.file": Refuse("discovery by file is not supported; use bootstrapToken"),
    "discovery.tlsBootstrapToken": ConvertField(convert.join_token),
    "discovery.timeout": ConvertField(_discovery_timeout),
    "controlPlane": ConvertSection(convert.control_plane),
    "controlPlane.localAPIEndpoint.advertiseAddress": ConvertField(convert.address),
    "controlPlane.localAPIEndpoint.bindPort": Ignore(
        "all API servers of a cluster have the same port", (0, 6443)
    ),
    "controlPlane.certificateKey": ConvertField(convert.certificate_key),
    "skipPhases": ConvertField(convert.skipped_phases),
    "patches.directory": ConvertField(convert.patch_directory),
    **_node(),
    **_TIMEOUTS,
    "timeouts.discovery": ConvertField(_discovery_timeout),
}

KUBELET: Table = {
    "clusterDomain": CopyTo(("networking", "dnsDomain")),
    "containerRuntimeEndpoint": ConvertField(convert.runtime_endpoint),
}
PROXY: Table = {
    "conntrack": ConvertField(convert.conntrack),
    "mode": ConvertField(convert.proxy_mode),
    "clusterCIDR": ConvertField(convert.ranges),
}
COPIED_TO_SECTION: Mapping[str, str] = {
    "KubeletConfiguration": "kubelet",
    "KubeProxyConfiguration": "kubeProxy",
}
"""Kinds whose remaining fields are copied to a section. Empty values in them mean the default."""
