"""The `credentialPluginPolicy` in kubectl's preferences, which limits the plugins of a kubeconfig."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping
from typing import Any

import yaml

from kubeboot.base import user_files, yaml_text

_API_VERSIONS = ("kubectl.config.k8s.io/v1beta1", "kubectl.config.k8s.io/v1alpha1")
_MAX_BYTES = 1 << 20


def find_objection(command: str, home: str) -> str | None:
    """Return why kubectl would not run this plugin for the user with this home directory."""
    named = os.environ.get("KUBERC")
    if named == "off" or os.environ.get("KUBECTL_KUBERC", "").lower() == "false":
        return None
    path = named or f"{home}/.kube/kuberc"
    try:
        preferences = _read(path)
    except (OSError, ValueError, yaml.YAMLError):  # kubectl ignores such a file at the default path.
        return f"KUBERC names {path}, which is not a readable kuberc" if named else None
    match preferences.get("credentialPluginPolicy"), preferences.get("credentialPluginAllowlist"):
        case None | "" | "AllowAll", None:
            return None
        case "DenyAll", None:
            return f"credentialPluginPolicy is DenyAll in {path}"
        case "Allowlist", [*entries]:
            is_listed = any(_names(entry, command) for entry in entries)
            return None if is_listed else f"it is not on the credentialPluginAllowlist in {path}"
    return f"credentialPluginPolicy in {path} is invalid, or does not fit credentialPluginAllowlist"


def _read(path: str) -> Mapping[str, Any]:
    """Return the first document that kubectl understands."""
    data = user_files.read_text(path, _MAX_BYTES)
    yaml_text.check_size(data)
    documents = yaml_text.load_all(data)
    for each in documents:
        match each:
            case {"kind": "Preference", "apiVersion": version} if version in _API_VERSIONS:
                return dict(each)
    if documents:
        raise ValueError("no preferences")
    return {}


def _names(entry: object, command: str) -> bool:
    """Compare an entry like kubectl: names are looked up on the PATH, but links are not followed.

    kubectl 1.35 calls the field `name`.
    """
    listed = entry.get("command") or entry.get("name") if isinstance(entry, dict) else None
    return isinstance(listed, str) and _locate(listed) == _locate(os.path.normpath(command))


def _locate(command: str) -> str:
    return shutil.which(command) or command
