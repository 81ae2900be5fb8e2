"""Converts the documents and records of earlier versions when they are read."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Any

from kubeboot.config.addon_stores import RESTRICTED, STORES

_UNSTORED_SETTINGS: Mapping[str, Any] = {
    "profile": "kubeadm",
    "saveMemory": False,
    "tuneResources": False,
    "compatibility": False,
    "apiServer": {"encryptSecrets": False},
    "networking": {"podNetwork": "flannel", "kubeProxy": True, "restrictMetrics": False},
}
"""What a cluster has that was created before a setting existed, or by a version that left it out."""
_STATE = "clusterState"
_LOGGED_DIFF = re.compile(
    r"(StepFinished\(step='(?:addons/|kubelet/config'|cluster/kube\w+-config'|(?=.*/manifests/))"
    r".*?, diff=).*(?=, reason=)"
)


def stored_settings(document: Mapping[str, Any], unstored: Mapping[str, Any] = _UNSTORED_SETTINGS) -> Any:  # noqa: ANN401
    """Return a cluster's stored settings with the fields that it lacks, whatever their defaults are today."""
    sections = {
        name: stored_settings(dict(document.get(name, {})), inner)
        for name, inner in unstored.items()
        if isinstance(inner, Mapping)
    }
    return {**unstored, **document, **sections}


def cluster_file(document: Mapping[str, Any]) -> tuple[dict[str, Any], str]:
    """Split `clusterState` off a Cluster file. Version 1.2 wrote it to allow the creation of the cluster."""
    if (state := document.get(_STATE)) not in ("creating", "removed", None):
        return dict(document), ""
    return {name: value for name, value in document.items() if name != _STATE}, state or ""


def addon_options(name: str, options: Mapping[str, Any], kinds: Collection[str]) -> Mapping[str, Any]:
    """Keep a store open that has no NetworkPolicy, as before version 1.4: it may have the user's clients."""
    is_open = name in STORES and options.get("enabled") is not False and "NetworkPolicy" not in kinds
    return {**options, RESTRICTED: False} if is_open else options


def log(text: str) -> str:
    """Remove diffs that versions before 1.4 logged, which may show an addon's secret option or a patch."""
    return _LOGGED_DIFF.sub(r"\1None", text)
