"""Converts the Cluster files of versions before 1.3, which lack `clusterID` or have `clusterState`."""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kubeboot.base import user_files, yaml_text
from kubeboot.config import yaml_document
from kubeboot.migrations import documents
from kubeboot.operations.up import saved_identity

_NO_ID = "unknown"
_HEADER = "# Apply changes with `kubeboot up --config "
"""How the files began that versions before 1.2 saved without an ID."""
_STATE_LINE = re.compile(r"(?m)^clusterState: \w+ *(\r?\n|\Z)")
_KIND_LINE = re.compile(r"(?m)^kind: Cluster\b.*?(\r?\n)")


def read_identity(path: Path, document: Mapping[str, Any]) -> tuple[str, str]:
    """Return a file's cluster ID, and a state that allows `up` to create that cluster, if it has one."""
    cluster_id = str(document.get("clusterID") or "")
    with contextlib.suppress(OSError, ValueError):
        if not cluster_id and path.is_file() and _HEADER in _read(path)[0].partition("\n")[0]:
            links = [each.link for each in saved_identity.find_kubeconfigs(path)]
            if linked := [link.id for link in links if saved_identity.is_linked(link, path)]:
                return linked[-1], _NO_ID
    return cluster_id, documents.cluster_file(document)[1]


def describe_conversion(state: str, cluster_id: str) -> str:
    """Return the change that the user must make to a file that `convert` cannot edit."""
    return f"add `clusterID: {cluster_id}`" if state == _NO_ID else "remove clusterState"


def convert(path: Path, cluster_id: str) -> bool:
    """Add a missing `clusterID`, and remove `clusterState`. Return False unless nothing else would change."""
    with contextlib.suppress(OSError, ValueError, TypeError):
        text, encoding = _read(path)
        saved = yaml_text.load_untrusted(text)
        wanted = {**saved, "clusterID": saved.get("clusterID", cluster_id)}
        wanted.pop("clusterState", None)
        edited = _STATE_LINE.sub("", text).replace(_HEADER, saved_identity.HEADER, 1)
        if text.startswith("{") and json.loads(text):
            edited = json.dumps(wanted, indent=2) + "\n"
        elif "clusterID" not in saved:
            edited = _KIND_LINE.sub(lambda kind: f"{kind[0]}clusterID: {cluster_id}{kind[1]}", edited, 1)
        if yaml_text.load_untrusted(edited) == wanted:
            user_files.replace(path, edited.encode(encoding), path.stat().st_mode & 0o777)
            return True
    return False


def _read(path: Path) -> tuple[str, str]:
    """Return the text and its encoding."""
    data = user_files.read(path, yaml_document.MAX_BYTES)
    return user_files.decode(data), json.detect_encoding(data)
