"""Kubernetes' objects as they are in etcd, and what those of a cluster say about it.

API servers store protobuf behind a short mark. An encrypted value begins with the name of its key instead.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterable, Iterator, Mapping

from kubeboot.kube.bootstrap.rbac import KUBE_PUBLIC, KUBE_SYSTEM
from kubeboot.kube.objects import configmaps
from kubeboot.pki import kubeconfig

NODES = "minions/"
NAMESPACE = f"namespaces/{KUBE_SYSTEM}"
"""The Namespace whose uid tells clusters apart."""
_MARK = b"k8s\0"
_ENCRYPTED = b"k8s:enc:"
_CLUSTER_INFO = f"configmaps/{KUBE_PUBLIC}/{configmaps.CLUSTER_INFO}"
_SETTINGS = f"configmaps/{KUBE_SYSTEM}/{configmaps.KUBEBOOT}"
_AUTHENTICATION = f"configmaps/{KUBE_SYSTEM}/extension-apiserver-authentication"
_SINGLE = tuple(f"/{key}" for key in (NAMESPACE, _CLUSTER_INFO, _SETTINGS, _AUTHENTICATION))


@dataclasses.dataclass(frozen=True)
class StoredCluster:
    """What a cluster's objects say about it; what is not known is empty."""

    prefix: str = ""
    """How the keys of all objects begin: `/registry/`."""
    uid: str = ""
    authorities: bytes = b""
    """Certificates (PEM) of the cluster's CA, and of that of its front proxy."""
    settings: str = ""
    """The Cluster document of ConfigMap kubeboot-config."""
    nodes: Mapping[str, bytes] = dataclasses.field(default_factory=dict, repr=False)
    """The stored Nodes by their names."""
    encrypted: tuple[bytes, ...] = dataclasses.field(default=(), repr=False)
    """One value for each key that encrypts some."""


def read_cluster(values: Iterable[tuple[str, bytes]]) -> StoredCluster:
    """What the objects with these keys say. Most of them are skipped: a database has many."""
    objects: dict[str, bytes] = {}
    encrypted: dict[bytes, bytes] = {}
    for key, value in values:
        if value.startswith(_ENCRYPTED):
            encrypted.setdefault(b":".join(value.split(b":", 5)[:5]), value)
        elif key.endswith(_SINGLE) or f"/{NODES}" in key:
            objects[key] = value
    prefix = next((key.removesuffix(NAMESPACE) for key in objects if key.endswith(f"/{NAMESPACE}")), "")
    nodes = f"{prefix}{NODES}"
    return StoredCluster(
        prefix,
        field(unwrap(objects.get(f"{prefix}{NAMESPACE}", b"")), 1, 5).decode(),
        _authorities(objects, prefix),
        config_map_text(objects.get(f"{prefix}{_SETTINGS}", b""), configmaps.KUBEBOOT_KEY),
        {key.removeprefix(nodes): value for key, value in objects.items() if key.startswith(nodes)},
        tuple(encrypted.values()),
    )


def _authorities(objects: Mapping[str, bytes], prefix: str) -> bytes:
    info = config_map_text(objects.get(f"{prefix}{_CLUSTER_INFO}", b""), configmaps.CLUSTER_INFO_KEY)
    front_proxy = config_map_text(
        objects.get(f"{prefix}{_AUTHENTICATION}", b""), "requestheader-client-ca-file"
    )
    with contextlib.suppress(ValueError):
        return kubeconfig.decode(info).authority + front_proxy.encode()
    return front_proxy.encode()


def pod_range(node: bytes) -> str:
    """The pod range (spec.podCIDR) of a stored Node; empty if it has none."""
    return field(unwrap(node), 2, 1).decode()


def config_map_text(config_map: bytes, key: str) -> str:
    """The text with this key in a stored ConfigMap; empty if there is none."""
    entries = repeated_field(unwrap(config_map), 2)
    return next((field(entry, 2).decode() for entry in entries if field(entry, 1) == key.encode()), "")


def unwrap(value: bytes) -> bytes:
    """The message in a stored value (apimachinery's runtime.Unknown.raw); empty if it is no protobuf."""
    return field(value.removeprefix(_MARK), 2) if value.startswith(_MARK) else b""


# Protobuf's encoding, as far as texts and embedded messages need it.

_VARINT, _FIXED_64, _BYTES, _FIXED_32 = 0, 1, 2, 5


def field(message: bytes, *path: int) -> bytes:
    """The field with this number, of the embedded message with the one before it; empty if there is none."""
    for number in path:
        message = next((value for found, value in _fields(message) if found == number), b"")
    return message


def repeated_field(message: bytes, number: int) -> Iterator[bytes]:
    """The items of a list, or the entries of a map."""
    return (value for found, value in _fields(message) if found == number)


def first_number(message: bytes) -> int:
    """The value of field 1, if that is a number and comes first; else 0."""
    return _varint(message, 1)[0] if message.startswith(b"\x08") else 0


def _fields(message: bytes) -> Iterator[tuple[int, bytes]]:
    """Number and content of each text and embedded message; ValueError for what is no message."""
    position = 0
    while position < len(message):
        tag, position = _varint(message, position)
        kind = tag & 7
        if kind == _VARINT:
            _, position = _varint(message, position)
        elif kind in (_FIXED_32, _FIXED_64):
            position += 4 if kind == _FIXED_32 else 8
        elif kind == _BYTES:
            size, position = _varint(message, position)
            yield tag >> 3, message[position : position + size]
            position += size
        else:
            raise ValueError("it is not a protobuf message")


def _varint(message: bytes, position: int) -> tuple[int, int]:
    """A number, and the position after it."""
    number = shift = 0
    while position < len(message):
        byte = message[position]
        number |= (byte & 0x7F) << shift
        position, shift = position + 1, shift + 7
        if byte < 0x80:
            return number, position
    raise ValueError("a protobuf message ends within a number")
