"""ConfigMap kube-system/kubeboot-load-balancers, in which dedicated load balancers register.

Each machine patches its own key, so that machines can join at the same time. The key is its address, because
clones share their name and machine ID. A bootstrap token may write here, so invalid entries are ignored.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import re
from collections.abc import Iterable

from kubeboot.inventory import model
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM, LOAD_BALANCERS
from kubeboot.kube.clients.api import Api, ApiView, Object
from kubeboot.pki import addresses

CONFIG_MAP: Object = {
    "apiVersion": "v1",
    "kind": "ConfigMap",
    "metadata": {"name": LOAD_BALANCERS, "namespace": KUBE_SYSTEM},
}
"""Applying this object keeps the entries."""


@dataclasses.dataclass(frozen=True)
class Entry:
    """A load balancer. An empty field is unknown."""

    name: str
    address: str = ""
    machine_id: str = ""
    is_removed: bool = False
    """A removal is recorded, because the stored inventory or the endpoint may still name the machine."""

    @property
    def key(self) -> str:
        """The entry's key in the ConfigMap."""
        return re.sub(r"[^A-Za-z0-9.-]", "_", self.address or self.name)


def read(api: ApiView) -> tuple[Entry, ...]:
    """Return the valid entries, including those of removed machines."""
    stored = api.get("v1", "ConfigMap", LOAD_BALANCERS, KUBE_SYSTEM) or {}
    entries = ((key, _decode(text)) for key, text in sorted((stored.get("data") or {}).items()))
    return tuple(entry for key, entry in entries if entry and entry.key == key)


def _decode(text: str) -> Entry | None:
    with contextlib.suppress(ValueError, TypeError, KeyError, RecursionError):
        data = json.loads(text)
        entry = Entry(data["name"], data["address"], str(data["machine_id"]), data["is_removed"] is True)
        has_address = model.is_host(entry.address) and addresses.is_ip(entry.address)
        if model.is_name(entry.name) and (has_address or (entry.is_removed and not entry.address)):
            return entry
    return None


def write(api: Api, entry: Entry, replaced: Iterable[Entry] = ()) -> None:
    """Store the entry, and delete those that it replaces."""
    if api.get("v1", "ConfigMap", LOAD_BALANCERS, KUBE_SYSTEM) is None:
        api.apply(CONFIG_MAP)
    data = {**{each.key: None for each in replaced}, entry.key: json.dumps(dataclasses.asdict(entry))}
    api.patch_merge("v1", "ConfigMap", LOAD_BALANCERS, {"data": data}, KUBE_SYSTEM)
