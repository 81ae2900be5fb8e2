"""kube-flannel.yml as flannel's releases have it: kustomize builds it, with `commonLabels`."""

from __future__ import annotations

from typing import Any

from kubeboot import render


def build(manifest: str) -> list[dict[str, Any]]:
    """The objects of a manifest from flannel's source tree, with that label and the default packet rules."""
    objects = list(render.load_all(manifest.replace('"EnableNFTables": true', '"EnableNFTables": false')))
    spec = next(obj["spec"] for obj in objects if obj["kind"] == "DaemonSet")
    for labels in (spec["selector"]["matchLabels"], spec["template"]["metadata"]["labels"]):
        labels["k8s-app"] = "flannel"
    return objects
