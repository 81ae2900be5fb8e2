"""What a cluster shows about the keys that it uses, besides the shared files themselves."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.components.rotation.rotation_steps import Pairs
from kubeboot.kube.records.rotation_record import Rotation


@dataclasses.dataclass(frozen=True)
class Writes:
    """The fingerprints that one journal has recorded for a file, and when it recorded the `last` ones."""

    at: str
    last: frozenset[str]
    ever: frozenset[str]


@dataclasses.dataclass(frozen=True, repr=False)
class Usage:
    """An empty field is unknown, and proves nothing."""

    has_data: bool = False
    """Whether etcd's data was read, so that no `record` means that there was no rotation."""
    record: Rotation | None = None
    authority: bytes = b""
    """The CA in ConfigMap cluster-info. Unlike kube-root-ca.crt, no controller copies it from a machine."""
    secrets: Mapping[str, bytes] = dataclasses.field(default_factory=dict)
    """Encrypted values, by their keys in etcd."""
    leaves: Mapping[str, tuple[bytes, ...]] = dataclasses.field(default_factory=dict)
    """The certificates of the machines' components, by the CA that should have signed them."""
    tokens: frozenset[str] = frozenset()
    """The IDs of the keys that signed the tokens which the control planes' pods hold."""
    verified: frozenset[str] = frozenset()
    """The IDs of the keys that any API server has loaded, if all of them have answered."""
    accepted: frozenset[str] = frozenset()
    """The control planes with whose client files an external etcd has answered."""
    writes: Mapping[str, tuple[Writes, ...]] = dataclasses.field(default_factory=dict)
    """The history of each shared file in the machines' journals, by path."""
    pairs: tuple[Pairs, ...] = ()
    """The pairs that a rotation has stored on the machines."""
    spares: tuple[bytes, ...] = ()
    """Other copies of certificates, such as the one in admin.conf."""
