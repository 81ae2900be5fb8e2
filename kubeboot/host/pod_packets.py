"""The packets that a probe of the pod network sends, and their replies."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping


@dataclasses.dataclass(frozen=True)
class PodProbe:
    """Packets to send from a pod's network namespace, each of which waits `seconds` for its reply."""

    query: bytes
    name_servers: tuple[str, ...]
    seconds: float
    plugin: str = ""
    """The CNI plugin that attaches a temporary namespace with `config`. If empty, a running pod's is used."""
    config: str = ""
    process: str = ""
    """Without a plugin, the name of the process whose namespace is used instead of a running pod's."""
    kubelets: tuple[str, ...] = ()
    """Addresses at which to connect to the kubelet's port."""
    neighbour: bool = False
    """Whether to connect to a second temporary namespace, or with `process` to the namespace's routers."""


@dataclasses.dataclass(frozen=True)
class PodReplies:
    """The addresses of a probe's namespace, and those that replied. `obstacle`: why nothing was sent."""

    sources: tuple[str, ...] = ()
    answers: Mapping[str, bytes] = dataclasses.field(default_factory=dict)
    kubelets: tuple[str, ...] = ()
    neighbours: tuple[str, ...] = ()
    obstacle: str = ""
