"""kube-flannel.yml as published in flannel's releases, where kustomize builds it with `commonLabels`."""

from __future__ import annotations

from typing import Any

from kubeboot.base import yaml_text


def build(manifest: str) -> list[dict[str, Any]]:
    """Return the objects of a flannel source manifest, with the common label and nftables turned off."""
    objects = list(yaml_text.load_all(manifest.replace('"EnableNFTables": true', '"EnableNFTables": false')))
    spec = next(obj["spec"] for obj in objects if obj["kind"] == "DaemonSet")
    for labels in (spec["selector"]["matchLabels"], spec["template"]["metadata"]["labels"]):
        labels["k8s-app"] = "flannel"
    return objects
