"""Helpers to load a configuration from text and to build kubeadm documents."""

from __future__ import annotations

import io
from collections.abc import Sequence
from typing import Any

import yaml

from kubeboot.config import loader
from kubeboot.config.kubeadm import kubeadm_documents
from kubeboot.config.layers import Setting


def load(text: str | bytes, flags: Sequence[Setting] = ()) -> loader.LoadedConfig:
    """Load the text as a configuration that is read from standard input."""
    stdin = io.BytesIO(text.encode() if isinstance(text, str) else text)
    return loader.load(loader.Sources(files=["-"], flags=flags, stdin=stdin))


def kubeadm_document(kind: str, **fields: Any) -> str:
    """Return the YAML of a kubeadm document, or of a kubelet or kube-proxy configuration."""
    version = {
        "KubeletConfiguration": "kubelet.config.k8s.io/v1beta1",
        "KubeProxyConfiguration": "kubeproxy.config.k8s.io/v1alpha1",
    }.get(kind, kubeadm_documents.API_VERSION)
    return yaml.safe_dump({"apiVersion": version, "kind": kind, **fields}, sort_keys=False)
