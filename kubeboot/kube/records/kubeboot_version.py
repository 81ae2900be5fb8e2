"""The record of which version of kubeboot last changed a cluster.

It is an annotation of ConfigMap kubeboot-config that is patched, and is not part of the applied object.
Therefore no version of kubeboot reports it as drift or removes it.
"""

from __future__ import annotations

import logging

import kubeboot
from kubeboot.base import unknown
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import Api
from kubeboot.kube.objects.configmaps import KUBEBOOT, annotate_settings

ANNOTATION = "kubeboot.io/last-changed-by-version"

_log = logging.getLogger(__name__)


def record(api: Api) -> None:
    """Record this version after a change. The record is informational, so a failure is only logged."""
    result = unknown.attempt(lambda: _annotate(api))
    if result is not None:
        _log.warning("the version of kubeboot could not be recorded in the cluster: %s", result.why)


def _annotate(api: Api) -> None:
    live = None if api.readiness_problem() else api.get("v1", "ConfigMap", KUBEBOOT, KUBE_SYSTEM)
    if live and (live["metadata"].get("annotations") or {}).get(ANNOTATION) != kubeboot.__version__:
        annotate_settings(api, {ANNOTATION: kubeboot.__version__})
