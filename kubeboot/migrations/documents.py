"""Converts the documents and records of earlier versions when they are read."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from kubeboot.config.addon_stores import RESTRICTED
from kubeboot.config.network_traits import Traits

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


def addon_options(options: Mapping[str, Any], traits: Traits) -> dict[str, Any]:
    """Return a store's options without the `restricted: false` that version 1.4 added by itself.

    It did so on every pod network for which it had no policy, and the user could choose nothing else there.
    """
    is_chosen = traits.policies_match_machines
    return {name: value for name, value in options.items() if is_chosen or name != RESTRICTED}


def log(text: str) -> str:
    """Remove diffs that versions before 1.4 logged, which may show an addon's secret option or a patch."""
    return _LOGGED_DIFF.sub(r"\1None", text)
