"""The record of the settings that files with `complete: true` have set.

It is an object of its own, which is written before the settings, and which no other command touches. It is a
Secret, because it has the keys of secret options.
"""

from __future__ import annotations

import base64
import json

from kubeboot.base import errors, malformed
from kubeboot.base.yaml_text import to_base64
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import Api, ApiView

Paths = frozenset[tuple[str, ...]]

NAME = "kubeboot-complete"
KEY = ("v1", "Secret", NAME, KUBE_SYSTEM)
_PATHS = "paths.json"


def read(api: ApiView) -> Paths:
    """Return the recorded paths; none if no complete file has been applied."""
    if (secret := api.get(*KEY)) is None:
        return frozenset()
    try:
        paths = json.loads(base64.b64decode(secret["data"][_PATHS]))
        return frozenset((str(first), *map(str, rest)) for first, *rest in paths)
    except malformed.SYMPTOMS:
        raise errors.ConfigInvalid(
            f"Secret {KUBE_SYSTEM}/{NAME}, which lists the settings of complete files, is damaged",
            hint=f"run `kubectl -n kube-system delete secret {NAME}`, and `kubeboot up` writes it again",
            reason="KB_CLUSTER_CONFIG",
        ) from None


def encode(paths: Paths) -> bytes:
    """Return the paths as JSON."""
    return json.dumps(sorted(paths), separators=(",", ":")).encode()


def add(api: Api, paths: Paths, *, without: Paths = frozenset()) -> None:
    """Add paths to the record, and take others out."""
    if not (paths := (read(api) | paths) - without):
        api.delete(*KEY)
        return
    data = {_PATHS: to_base64(encode(paths))}
    metadata = {"name": NAME, "namespace": KUBE_SYSTEM}
    api.apply({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "Opaque", "data": data})
