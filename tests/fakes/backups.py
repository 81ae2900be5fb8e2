"""Backups of an in-memory cluster. The etcd snapshot is a real bbolt file with the cluster's objects."""

from __future__ import annotations

import base64
import functools
import hashlib
import io
import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from unittest import mock

import nacl.secret
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from kubeboot.base import yaml_text
from kubeboot.components.backup import saved_files
from kubeboot.components.backup.archive import Archive
from kubeboot.components.cluster import cluster_description
from kubeboot.components.credentials.shared_certs import ENCRYPTION_CONFIG
from kubeboot.config import destinations
from kubeboot.config.node import NodeSettings
from kubeboot.kube.clients.api import Object
from kubeboot.kube.etcd import etcd_snapshot
from tests.fakes.site import ADDRESSES, Site
from tests.fakes.stored import Part, message, stored
from tests.fakes.world import State

CREDENTIALS = "/etc/kubeboot/s3-credentials"
SETTINGS = {
    "clusterName": "shop",
    "apiServer": {"extraEnvs": [{"name": "REGION", "value": "value-of-a-variable"}]},
    "etcd": {
        "snapshots": {"s3": {"endpoint": "https://s3.invalid", "bucket": "etcd", "caFile": "/etc/s3.crt"}}
    },
    "node": {"labels": {"example.org/site": "a"}},
}
LEASES = {
    f"/registry/masterleases/{ADDRESSES['cp-1']}": b"1",
    "/registry/leases/kube-system/kube-scheduler": b"2",
}
NODE = NodeSettings("cp-1", ADDRESSES["cp-1"], "control_plane")
_DIRECTORIES = {
    "Node": "minions",
    "ConfigMap": "configmaps",
    "Secret": "secrets",
    "Namespace": "namespaces",
    "Pod": "pods",
}
_PAGE = 4096


def any_destination() -> AbstractContextManager[object]:
    """Accept a destination of snapshots without recipients, as version 1.4 did."""
    return mock.patch.object(destinations, "without_recipients", return_value={})


@functools.cache
def _made() -> tuple[State, State]:
    site = Site()
    site.first.host.write("/etc/s3.crt", b"certificate")
    with any_destination():
        assert not site.up(SETTINGS).failed
    return site.save()


def running_site() -> Site:
    """Return a site on which `up` has set up cp-1 and w-1."""
    return Site(_made())


def archive_of(site: Site) -> Archive:
    host = site.first.host
    spec = cluster_description.read_description(host)
    assert spec is not None
    files = saved_files.read(host, (*saved_files.required(spec), *saved_files.optional(spec, NODE)))
    return Archive("cp-1", files, io.BytesIO(snapshot_of(site)))


def snapshot_of(site: Site) -> bytes:
    spec = cluster_description.read_description(site.first.host)
    config = site.first.host.read(saved_files.encryption_config(spec) if spec else ENCRYPTION_CONFIG)
    values = dict(LEASES)
    for (_, kind, namespace, name), obj in site.api.objects.items():
        if kind in _DIRECTORIES:
            key = "/".join(filter(None, ("/registry", _DIRECTORIES[kind], namespace, name)))
            values[key] = encrypt(config, key, _encode(obj)) if config and kind == "Secret" else _encode(obj)
    return b"".join(database(values.items()))


def encrypt(config: bytes, etcd_key: str, value: bytes) -> bytes:
    """Encrypt a value as an API server does, with the first key of the first provider."""
    ((provider, settings),) = yaml_text.load(config)["resources"][0]["providers"][0].items()
    if provider == "kms":
        return f"k8s:enc:kms:v2:{settings['name']}:".encode() + bytes(len(value))
    key = settings["keys"][0]
    secret, nonce = base64.b64decode(key["secret"]), hashlib.sha256(value).digest()
    if provider == "aescbc":
        count = 16 - len(value) % 16
        cipher = Cipher(algorithms.AES(secret), modes.CBC(nonce[:16])).encryptor()
        data = nonce[:16] + cipher.update(value + bytes([count]) * count)
    elif provider == "aesgcm":
        data = nonce[:12] + AESGCM(secret).encrypt(nonce[:12], value, etcd_key.encode())
    else:
        data = nacl.secret.SecretBox(secret).encrypt(value)
    return f"k8s:enc:{provider}:v1:{key['name']}:".encode() + data


def _encode(obj: Object) -> bytes:
    meta, status = obj["metadata"], obj.get("status", {})
    metadata = message(
        (1, meta["name"].encode()), *_map(11, meta.get("labels")), *_map(12, meta.get("annotations"))
    )
    if obj["kind"] == "Node":
        addresses = _map(5, {each["type"]: each["address"] for each in status["addresses"]})
        info = message((1, status["nodeInfo"]["machineID"].encode()))
        fields = tuple(enumerate(("key", "value", "effect"), 1))
        taints = (
            (5, message(*((number, (taint.get(name) or "").encode()) for number, name in fields)))
            for taint in obj.get("spec", {}).get("taints") or ()
        )
        return stored((1, metadata), (2, message(*taints)), (3, message(*addresses, (7, info))))
    if obj["kind"] == "Pod":
        return stored((1, metadata), (2, message((10, obj.get("spec", {}).get("nodeName", "").encode()))))
    data = _map(2, obj.get("data"), is_base64=obj["kind"] == "Secret")
    return stored((1, metadata), *data, *_map(3, obj.get("binaryData"), is_base64=True))


def _map(number: int, entries: Mapping[str, str] | None, *, is_base64: bool = False) -> Iterator[Part]:
    for key, text in (entries or {}).items():
        yield number, message((1, key.encode()), (2, base64.b64decode(text) if is_base64 else text.encode()))


def database(values: Iterable[tuple[str, bytes]]) -> tuple[bytes, bytes]:
    """Return a database with one revision for each value, and its checksum."""
    entries = [
        (struct.pack(">QcQ", revision, b"_", 0), message((1, key.encode()), (5, value)))
        for revision, (key, value) in enumerate(values, 1)
    ]
    meta = struct.pack("<IIIIQQQQQ", 0xED0CDAED, 2, _PAGE, 0, 2, 0, 0, 0, 1)
    first = (bytes(16) + meta + struct.pack("<Q", etcd_snapshot._fnv1a(meta))).ljust(_PAGE, b"\0")
    data = 2 * first + _leaf([(b"key", struct.pack("<QQ", 3, 0))]) + _leaf(entries)
    return data, hashlib.sha256(data).digest()


def database_without_members() -> bytes:
    """Return the database of a member that has not applied the first entries of its log yet."""
    buckets = [(name, struct.pack("<QQ", 3, 0)) for name in (b"key", b"members", b"members_removed", b"meta")]
    return database(())[0][: 2 * _PAGE] + _leaf(buckets) + _leaf([])


def _leaf(entries: list[tuple[bytes, bytes]]) -> bytes:
    index, content = b"", b""
    for key, value in entries:
        index += struct.pack("<IIII", 0, 16 * len(entries) - len(index) + len(content), len(key), len(value))
        content += key + value
    overflow = (16 + len(index) + len(content)) // _PAGE
    return (struct.pack("<QHHI", 0, 2, len(entries), overflow) + index + content).ljust(
        (overflow + 1) * _PAGE, b"\0"
    )
