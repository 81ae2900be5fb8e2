"""Tells a configuration from an Ansible inventory, to explain a file that was passed with the wrong flag."""

from __future__ import annotations

import re

_INVENTORY = re.compile(
    r"\A#!|^\[[\w-]+(:children|:vars)?\][ \t]*([#;].*)?\r?\n\s*\S|^[\w.-]+[ \t].*\bansible_\w+=|^plugin:"
    r"|(^|\A\{\s*)\"?(all|_meta|kube[_-](control_plane|master|node)|k8s[_-]cluster)\"?:",
    re.MULTILINE | re.ASCII,
)
_HEADER = re.compile(r"^(apiVersion|kind):", re.MULTILINE)
_PREFIX_SIZE = 1 << 16


def is_inventory(text: str) -> bool:
    """Return whether a file that is not a valid configuration looks like an inventory or its script."""
    start = text[:_PREFIX_SIZE]
    return _INVENTORY.search(start) is not None and _HEADER.search(start) is None


def is_configuration(text: str) -> bool:
    """Return whether the file has a document of kubeboot or kubeadm."""
    if "apiVersion" not in text:
        return False
    from kubeboot.config import yaml_document  # imported late, so that it does not delay the start of Ansible

    documents, _ = yaml_document.parse(text, "")
    versions = (each.data.get("apiVersion") for each in documents if isinstance(each.data, dict))
    return any(str(version).startswith(("kubeboot", "kubeadm.k8s.io/")) for version in versions)
