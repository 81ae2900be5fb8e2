"""Tells a configuration from an Ansible inventory, to explain a file that was passed with the wrong flag."""

from __future__ import annotations

import re

_INVENTORY = re.compile(
    rb"\A#!|^\[[\w-]+(:children|:vars)?\][ \t]*([#;].*)?\r?\n\s*\S|^[\w.-]+[ \t].*\bansible_\w+=|^plugin:"
    rb"|(^|\A\{\s*)\"?(all|_meta|kube[_-](control_plane|master|node)|k8s[_-]cluster)\"?:",
    re.MULTILINE,
)
_HEADER = re.compile(rb"^(apiVersion|kind):", re.MULTILINE)
_PREFIX_SIZE = 1 << 16


def is_inventory(data: bytes) -> bool:
    """Return whether a file that is not a valid configuration looks like an inventory or its script."""
    text = _ascii(data[:_PREFIX_SIZE])
    return _INVENTORY.search(text) is not None and _HEADER.search(text) is None


def is_configuration(data: bytes) -> bool:
    """Return whether the file has a document of kubeboot or kubeadm."""
    if b"apiVersion" not in _ascii(data):
        return False
    from kubeboot.config import yaml_document  # imported late, so that it does not delay the start of Ansible

    documents, _ = yaml_document.parse(data, "")
    versions = (each.data.get("apiVersion") for each in documents if isinstance(each.data, dict))
    return any(str(version).startswith(("kubeboot", "kubeadm.k8s.io/")) for version in versions)


def _ascii(data: bytes) -> bytes:
    """Make the ASCII characters searchable in a file with a byte order mark or in UTF-16."""
    return data.replace(b"\0", b"").lstrip(b"\xef\xbb\xbf\xfe\xff")
