"""Decodes Kubernetes objects as they are stored in etcd, and reads a cluster's identity from them.

API servers store protobuf after a short magic prefix. An encrypted value begins with its key's name instead.
"""

from __future__ import annotations

import contextlib
import dataclasses
import re
from collections.abc import Iterable, Iterator, Mapping

from kubeboot.base import clocks
from kubeboot.base.protobuf import field, repeated_field, with_field
from kubeboot.kube.bootstrap import uploaded_certs
from kubeboot.kube.bootstrap.rbac import KUBE_PUBLIC, KUBE_SYSTEM
from kubeboot.kube.objects import configmaps, personal_access
from kubeboot.kube.objects.personal_access import Holder
from kubeboot.pki import kubeconfig, tokens

NODES = "minions/"
NAMESPACE = f"namespaces/{KUBE_SYSTEM}"
"""The Namespace whose UID identifies a cluster."""
TOKENS = f"secrets/{KUBE_SYSTEM}/{tokens.SECRET_PREFIX}"
UPLOAD = f"secrets/{KUBE_SYSTEM}/{uploaded_certs.NAME}"
POLICIES = "validatingadmissionpolicies/"
PROTECTIONS = (
    TOKENS, UPLOAD, POLICIES, f"configmaps/{KUBE_SYSTEM}/kubeboot-", f"secrets/{KUBE_SYSTEM}/kubeboot-",
    "clusterrolebindings/", "rolebindings/", "clusterroles/", "roles/", "serviceaccounts/", "namespaces/",
    "networkpolicies/", "validatingadmissionpolicybindings/", "validatingwebhookconfigurations/",
)  # fmt: skip
"""The starts of the keys that `cluster/protections` compares."""
_PROTECTION_KEYS = re.compile(f"/({'|'.join(PROTECTIONS)})")
TRUSTED_AUTHORITIES = "extension-apiserver-authentication"
BINDING_KEYS = re.compile("/(cluster)?rolebindings/")
_MARK = b"k8s\0"
_ENCRYPTED = b"k8s:enc:"
_CLUSTER_INFO = f"configmaps/{KUBE_PUBLIC}/{configmaps.CLUSTER_INFO}"
_SETTINGS = f"configmaps/{KUBE_SYSTEM}/{configmaps.KUBEBOOT}"
_AUTHENTICATION = f"configmaps/{KUBE_SYSTEM}/{TRUSTED_AUTHORITIES}"
KEYS = (NODES, _CLUSTER_INFO, _AUTHENTICATION, *PROTECTIONS)
"""The starts of all keys that `read_cluster` needs."""
_SINGLE = tuple(f"/{key}" for key in (NAMESPACE, _CLUSTER_INFO, _SETTINGS, _AUTHENTICATION))


@dataclasses.dataclass(frozen=True)
class StoredCluster:
    """The facts about a cluster that its stored objects contain. Unknown fields are empty."""

    prefix: str = ""
    """The key prefix of all objects, usually `/registry/`."""
    uid: str = ""
    authorities: bytes = b""
    """The certificates (PEM) of the cluster CA and the front-proxy CA."""
    settings: str = ""
    """The Cluster document of ConfigMap kubeboot-config."""
    nodes: Mapping[str, bytes] = dataclasses.field(default_factory=dict, repr=False)
    """The stored Nodes by their names."""
    encrypted: tuple[bytes, ...] = dataclasses.field(default=(), repr=False)
    """One sample value for each encryption key that is in use."""
    holders: frozenset[Holder] = frozenset()
    """The personal kubeconfigs that have a binding, and are not known to have expired."""
    protections: Mapping[str, bytes] = dataclasses.field(default_factory=dict, repr=False)
    """The values for `PROTECTIONS`, by key."""
    annotations: Mapping[str, str] = dataclasses.field(default_factory=dict, repr=False)
    """Those of ConfigMap kubeboot-config."""


def read_cluster(values: Iterable[tuple[str, bytes]]) -> StoredCluster:
    """Read the facts about a cluster from its keys and values. Most keys are skipped."""
    objects: dict[str, bytes] = {}
    encrypted: dict[bytes, bytes] = {}
    holders: set[Holder] = set()
    protections: dict[str, bytes] = {}
    for key, value in values:
        if _PROTECTION_KEYS.search(key):
            protections[key] = value
        if BINDING_KEYS.search(key):
            with contextlib.suppress(ValueError):  # another kind, in a namespace with the resource's name
                holders.update(_holders(key, value))
        if name := encryption_key(value):
            encrypted.setdefault(name, value)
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
        frozenset(holders),
        protections,
        _annotations(unwrap(objects.get(f"{prefix}{_SETTINGS}", b""))),
    )


def _annotations(obj: bytes) -> dict[str, str]:
    return {
        field(each, 1).decode(): field(each, 2).decode(errors="replace")
        for each in repeated_field(field(obj, 1), 12)
    }


def _holders(key: str, value: bytes) -> Iterator[Holder]:
    """Yield the unexpired holders among a binding's subjects. Of an encrypted one, only the name is known."""
    binding = unwrap(value)
    chain = personal_access.parse_certificates(_annotations(binding).get(personal_access.CERTIFICATE, ""))
    if not chain or chain[0].not_valid_after_utc > clocks.utc_now():
        subjects = (field(subject, 3).decode() for subject in repeated_field(binding, 2))
        yield from filter(None, map(personal_access.parse_user, subjects if binding else key.split("/")[-1:]))


def with_subjects(binding: bytes, subjects: Iterable[bytes]) -> bytes:
    """Return a stored binding, which must not be encrypted, with these encoded subjects."""
    return _MARK + with_field(binding.removeprefix(_MARK), 2, [with_field(unwrap(binding), 2, subjects)])


def node_of(pod: bytes) -> str:
    """Return the Node to which a stored pod is bound; empty if it has none, or is encrypted."""
    return field(unwrap(pod), 2, 10).decode()


def encryption_key(value: bytes) -> bytes:
    """Return the provider and the name of the key that a value is encrypted with; empty if it is plain."""
    return b":".join(value.split(b":", 5)[:5]) if value.startswith(_ENCRYPTED) else b""


def static_pod(value: bytes) -> tuple[str, str] | None:
    """Return the Node and the manifest's name of a stored mirror pod, or None for any other pod."""
    pod = unwrap(value)
    if all(field(entry, 1) != b"kubernetes.io/config.mirror" for entry in repeated_field(field(pod, 1), 12)):
        return None
    node = node_of(value)
    return node, field(pod, 1, 1).decode().removesuffix(f"-{node}")


def _authorities(objects: Mapping[str, bytes], prefix: str) -> bytes:
    info = config_map_text(objects.get(f"{prefix}{_CLUSTER_INFO}", b""), configmaps.CLUSTER_INFO_KEY)
    front_proxy = config_map_text(
        objects.get(f"{prefix}{_AUTHENTICATION}", b""), "requestheader-client-ca-file"
    )
    with contextlib.suppress(ValueError):
        return kubeconfig.decode(info).authority + front_proxy.encode()
    return front_proxy.encode()


def pod_range(node: bytes) -> str:
    """Return the pod range (spec.podCIDR) of a stored Node; empty if it has none."""
    return field(unwrap(node), 2, 1).decode()


def config_map_text(config_map: bytes, key: str) -> str:
    """Return the text under this key in a stored ConfigMap; empty if there is none."""
    entries = repeated_field(unwrap(config_map), 2)
    return next((field(entry, 2).decode() for entry in entries if field(entry, 1) == key.encode()), "")


def unwrap(value: bytes) -> bytes:
    """Return the message in a stored value (runtime.Unknown.raw); empty if the value is not protobuf."""
    return field(value.removeprefix(_MARK), 2) if value.startswith(_MARK) else b""
