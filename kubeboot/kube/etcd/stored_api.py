"""A read-only view of the objects in a snapshot that describe its cluster, as an API server would show them.

It has the Nodes, and kubeboot's own ConfigMaps and Secrets. The field numbers are those of
k8s.io/api/core/v1/generated.proto.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from kubeboot.base.protobuf import field, repeated_field
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import NoApi, Object, whole
from kubeboot.kube.etcd import stored_objects
from kubeboot.pki import stored_secret

KEYS = re.compile(rf"/(minions/|(configmaps|secrets)/{KUBE_SYSTEM}/kubeboot-)")
"""Matches the etcd keys of these objects."""
_DIRECTORIES = {"Node": "minions", "ConfigMap": "configmaps", "Secret": "secrets"}


class StoredApi(NoApi):
    """An API view of stored values. Objects that `encryption` (an EncryptionConfiguration) cannot decrypt
    are treated as missing.
    """

    def __init__(self, values: Mapping[str, bytes], prefix: str, encryption: bytes = b"") -> None:
        self._values, self._prefix, self._encryption = values, prefix, encryption

    def get(self, api_version: str, kind: str, name: str, namespace: str | None = None) -> Object | None:
        return next((obj for obj in self._objects(kind, namespace) if obj["metadata"]["name"] == name), None)

    def list(
        self,
        api_version: str,
        kind: str,
        namespace: str | None = None,
        labels: str | None = None,
        fields: str | None = None,
        *,
        keep: Callable[[Object], Any] = whole,
    ) -> Sequence[Any]:
        """List objects. `labels` supports only the name of one label that must exist."""
        objects = self._objects(kind, namespace)
        return [keep(obj) for obj in objects if labels is None or labels in obj["metadata"]["labels"]]

    def _objects(self, kind: str, namespace: str | None) -> Iterator[Object]:
        directory = f"{self._prefix}{_DIRECTORIES[kind]}/{f'{namespace}/' if namespace else ''}"
        for key in sorted(key for key in self._values if key.startswith(directory)):
            plain = stored_secret.decrypt(self._encryption, self._values[key], key)
            if message := stored_objects.unwrap(plain or b""):
                yield {"metadata": _metadata(field(message, 1)), **_CONTENT[kind](message)}


def _metadata(message: bytes) -> Object:
    return {
        "name": field(message, 1).decode(errors="replace"),
        "labels": _texts(message, 11),
        "annotations": _texts(message, 12),
    }


def _texts(message: bytes, number: int, encode: Callable[[bytes], bytes] = bytes) -> dict[str, str]:
    entries = repeated_field(message, number)
    return {
        field(entry, 1).decode(errors="replace"): encode(field(entry, 2)).decode(errors="replace")
        for entry in entries
    }


def _node(message: bytes) -> Object:
    status = field(message, 3)
    addresses = [
        {
            "type": field(entry, 1).decode(errors="replace"),
            "address": field(entry, 2).decode(errors="replace"),
        }
        for entry in repeated_field(status, 5)
    ]
    taints = [
        {
            name: field(entry, number).decode(errors="replace")
            for number, name in enumerate(("key", "value", "effect"), 1)
        }
        for entry in repeated_field(field(message, 2), 5)
    ]
    return {
        "spec": {"taints": taints},
        "status": {
            "addresses": addresses,
            "nodeInfo": {"machineID": field(status, 7, 1).decode(errors="replace")},
        },
    }


_CONTENT: Mapping[str, Callable[[bytes], Object]] = {
    "Node": _node,
    "ConfigMap": lambda message: {
        "data": _texts(message, 2),
        "binaryData": _texts(message, 3, base64.b64encode),
    },
    "Secret": lambda message: {"data": _texts(message, 2, base64.b64encode)},
}
