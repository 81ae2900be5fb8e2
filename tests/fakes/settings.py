"""A valid value for every setting that an existing cluster can change, and configurations drawn from them."""

from __future__ import annotations

import functools
import random
import typing
from collections.abc import Iterator, Mapping
from typing import Any

from pydantic import BaseModel

from kubeboot.base import templating, yaml_text
from kubeboot.config.spec import ClusterSpec
from tests.fakes.typed_worlds import together

FILES = {
    "/root/registry.json": b'{"auths": {}}',
    "/etc/kubeboot/s3-credentials": b"aws_access_key_id = a\naws_secret_access_key = b\n",
}
"""Files that the values refer to, which must exist on the machines."""


def _arguments(*flags: str) -> list[dict[str, str]]:
    return [dict(zip(("name", "value"), flag.split("=", 1), strict=True)) for flag in flags]


_COMPONENT = {
    "extraArgs": _arguments("v=3", "log-flush-frequency=9s", "v=2"),
    "extraEnvs": _arguments("GOGC=80"),
    "extraVolumes": [{"name": "own", "hostPath": "/opt/cni", "mountPath": "/own"}],
    "featureGates": {"ContextualLogging": False},
}
_QUOTA = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "ResourceQuotaConfiguration"}
_ADDON = {
    "description": yaml_text.load(templating.template("addons/headlamp/addon.yaml")),
    "objects": "{apiVersion: v1, kind: Namespace, metadata: {name: own}}",
}
_ETCD_PATCH = '[{"op": "add", "path": "/spec/containers/0/command/-", "value": "--log-level=warn"}]'

VALUES: Mapping[str, Any] = {
    **{
        f"{section}.{name}": value
        for section in ("apiServer", "controllerManager", "scheduler", "etcd")
        for name, value in _COMPONENT.items()
    },
    "etcd.extraArgs": _arguments("quota-backend-bytes=4294967296", "max-wals=9", "max-wals=7"),
    "etcd.featureGates": {"CompactHashCheck": True},
    "etcd.serverCertSANs": ["etcd.example.org"],
    "etcd.peerCertSANs": ["peer.example.org"],
    "etcd.snapshots.enabled": False,
    "etcd.snapshots.schedule": "0 3 * * *",
    "etcd.snapshots.recipients": ["age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"],
    "etcd.defragmentation.enabled": False,
    "etcd.defragmentation.schedule": "0 4 * * *",
    "etcd.defragmentation.minFreeMegabytes": 9,
    "etcd.defragmentation.minFreePercent": 9,
    "etcd.snapshots.keep": 9,
    "etcd.snapshots.maxAgeDays": 9,
    "etcd.snapshots.directory": "/var/lib/snapshots",
    "etcd.snapshots.s3": {"endpoint": "https://s3.example.org", "bucket": "snapshots"},
    "etcd.snapshots.command": 'test -s "$1"',
    "controlPlaneEndpoint": "k8s.example.org:8443",
    "profile": "hardened",
    "single": True,
    "openFirewall": True,
    "saveMemory": False,
    "tuneResources": False,
    "compatibility": False,
    "apiServer.certSANs": ["api.example.org"],
    "apiServer.verifyKubelets": False,
    "loadBalancer.virtualIP": {"address": "192.0.2.100"},
    "certificates.algorithm": "ECDSA-P384",
    "certificates.serviceAccountAlgorithm": "ECDSA-P384",
    "certificates.validityDays": 400,
    "certificates.caValidityDays": 4000,
    "artifacts.imageRepository": "images.example.org",
    "artifacts.versions": {"runc": "v1.5.3"},
    "registries": [{"host": "images.example.org:5000", "mirrors": ["https://mirror.example.org"]}],
    "registryCredentialsFile": "/root/registry.json",
    "featureGates": {"LoggingAlphaOptions": True},
    "kubelet": {"maxPods": 60, "shutdownGracePeriod": "60s", "systemReserved": {"memory": "1Gi", "cpu": "1"}},
    "kubeProxy": {"metricsBindAddress": "0.0.0.0:10249"},
    "networking.mtu": 1300,
    "networking.restrictPorts": False,
    "networking.restrictMetrics": False,
    "networking.restrictVxlan": True,
    "networking.blockMetadata": True,
    "networking.metadataAddresses": ["192.0.2.80"],
    "networking.trustedRanges": ["198.51.100.0/24", "2001:db8:5::/64"],
    "addonTemplates.inline": {"own": _ADDON},
    "dns.replicas": 3,
    "dns.wildcardDomains": "drop",
    "dns.upstream": ["192.0.2.53"],
    "dns.extraCorefile": "example.org:53 {\n    forward . 192.0.2.54\n}\n",
    "dns.corefile": ".:53 {\n    health\n    ready\n    kubernetes cluster.local\n}\n",
    "networkPolicies.enforced": False,
    "networkPolicies.whenDown": "allow",
    "audit.policy": {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata"}]},
    "audit.log.path": "/var/log/audit-api/audit.log",
    "audit.log.format": "legacy",
    "audit.log.maxAgeDays": 3,
    "audit.log.maxBackups": 3,
    "audit.log.maxSizeMegabytes": 3,
    "admission.config": {
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AdmissionConfiguration",
        "plugins": [{"name": "ResourceQuota", "configuration": _QUOTA}],
    },
    "oidc": [{"issuerURL": "https://login.example.org", "audiences": ["kubernetes"]}],
    "containerd.httpProxy": "http://proxy.example.org:3128",
    "containerd.httpsProxy": "http://proxy.example.org:3128",
    "containerd.noProxy": ["example.org"],
    "patches.inline": [
        {"target": "etcd", "type": "json", "patch": _ETCD_PATCH},
        {"target": "kube-apiserver", "patch": "metadata: {labels: {team: a}}"},
        {"target": "kubeletconfiguration", "patch": "podPidsLimit: 999"},
        {"target": "corednsdeployment", "patch": "spec: {strategy: {rollingUpdate: {maxUnavailable: 2}}}"},
    ],
    "addons": {"metrics-server": {}},
    "pools": {"spare": {"labels": {"use": "none"}, "kubelet": {"maxPods": 50}, "maxUnavailable": 1}},
    "node.labels": {"rack": "a", "disk": "ssd"},
    "node.taints": [{"key": "team", "value": "a", "effect": "PreferNoSchedule"}],
    "node.kubeletExtraArgs": _arguments("v=3"),
}


RECIPIENTS, DESTINATIONS = "etcd.snapshots.recipients", ("etcd.snapshots.s3", "etcd.snapshots.command")
"""A destination needs recipients."""


def draw(seed: int) -> tuple[list[str], list[str]]:
    """Split the setting names into two random halves. A complete Corefile excludes other DNS settings."""
    chance = random.Random(seed)  # noqa: S311 - test data
    excluded = chance.choice(({"dns.corefile"}, {"dns.upstream", "dns.extraCorefile"}))
    names = [name for name in VALUES if name not in excluded]
    chance.shuffle(names)
    halves = ([name for name in half if name not in DESTINATIONS] for half in (names[::2], names[1::2]))
    first, second = ([*half, *(DESTINATIONS if RECIPIENTS in half else ())] for half in halves)
    return first, second


def fields(model: type[BaseModel] = ClusterSpec) -> Iterator[str]:
    """Yield the dotted names of all settings in the schema. An optional section counts as one setting."""
    for name, field in model.model_fields.items():
        kind, alias = field.annotation, field.alias or name
        if typing.get_origin(kind) is None and isinstance(kind, type) and issubclass(kind, BaseModel):
            yield from (f"{alias}.{inner}" for inner in fields(kind))
        else:
            yield alias


def document(values: Mapping[str, Any]) -> dict[str, Any]:
    """Build a configuration from values that are keyed by dotted name."""

    def nest(name: str, value: Any) -> dict[str, Any]:
        first, _, rest = name.partition(".")
        return {first: nest(rest, value) if rest else value}

    return functools.reduce(together, (nest(name, value) for name, value in values.items()), {})
