"""Settings that keep a control plane running on an emulated CPU, for both kubeboot and kubeadm.

By default, an overloaded component exits or is killed, and each restart adds more load.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

VARIABLES = {"KUBEBOOT_TIMEOUT_SCALE": "30", "KUBEBOOT_IGNORE_PREFLIGHT_ERRORS": "EtcdDisk"}
"""kubeboot's environment.

While a worker imports its images on the same cores, the API server can fail haproxy's checks for minutes.
A synced write can take a tenth of a second of CPU time.
"""


def _flags(values: Mapping[str, str]) -> dict[str, Any]:
    return {"extraArgs": [{"name": name, "value": value} for name, value in values.items()]}


def _container(name: str, probes: Mapping[str, Any]) -> dict[str, Any]:
    return {"spec": {"containers": [{"name": name, **probes}]}}


def _coredns(probes: Mapping[str, Any]) -> dict[str, Any]:
    return {"corednsdeployment": {"spec": {"template": _container("coredns", probes)}}}


_COMPONENTS = {
    # These components exit if a lease renewal takes over ten seconds.
    **dict.fromkeys(("controllerManager", "scheduler"), _flags({"leader-elect": "false"})),
    "apiServer": {
        # haproxy closes all connections if /readyz fails, and /readyz waits only two seconds for etcd.
        **_flags({"etcd-healthcheck-timeout": "30s", "etcd-readycheck-timeout": "30s"}),
        "extraEnvs": [{"name": "GOGC", "value": "300"}],
    },
}
_ETCD = _flags({"log-level": "error"})
"""Otherwise, etcd logs every request as slow."""

_LIVENESS = {"livenessProbe": {"periodSeconds": 60, "failureThreshold": 30}}
_READINESS = {"readinessProbe": {"periodSeconds": 10}}
_DNS_PROBES = {
    f"{kind}Probe": {"periodSeconds": 10, "timeoutSeconds": 10} for kind in ("startup", "readiness")
}
"""kubeadm's CoreDNS has no startup probe, so only kubeboot gets these."""
_PROBES = {
    "etcd": _LIVENESS | _READINESS,
    "kube-apiserver": _LIVENESS | _READINESS,
    "kube-controller-manager": _LIVENESS,
    "kube-scheduler": _LIVENESS | _READINESS,
}
_STATIC_PODS = {name: _container(name, probes) for name, probes in _PROBES.items()}
_PATCHES = _STATIC_PODS | _coredns(_LIVENESS | _DNS_PROBES)

KUBEBOOT_SETTINGS = {
    **_COMPONENTS,
    "etcd": _ETCD,
    "patches": {"inline": [{"target": name, "patch": json.dumps(patch)} for name, patch in _PATCHES.items()]},
}
KUBEADM_SETTINGS = {**_COMPONENTS, "etcd": {"local": _ETCD}, "encryptionAlgorithm": "ECDSA-P256"}
"""A TLS handshake costs the server less than with RSA, and clients repeat each one that times out."""
KUBEADM_PATCHES = _STATIC_PODS | _coredns(_LIVENESS)
"""Strategic merge patches by target."""
