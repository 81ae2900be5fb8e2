"""The complete file of a running cluster, which `config print --running` prints."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from kubeboot import errors, unknown
from kubeboot.config import complete, derived, placeholders, removals, url_credentials
from kubeboot.config.schema import KIND
from kubeboot.config.spec import API_VERSION, tuples_to_lists
from kubeboot.fleet.access import login
from kubeboot.fleet.discovery import from_cluster
from kubeboot.fleet.discovery.from_cluster import StoredFleet
from kubeboot.inventory.model import GROUPS, Inventory, Machine


def fetch(inventory: Inventory, opener: login.OpenHost) -> StoredFleet:
    """Read the stored fleet from the first of these control planes that responds."""
    failures = []
    for machine in inventory.with_role("control_plane"):
        read = functools.partial(from_cluster.fetch_from, machine, machine.name, opener)
        found = unknown.attempt(read, errors.Unreachable)
        if isinstance(found, StoredFleet):
            return from_cluster.confirm(found, opener, with_workers=True)
        failures.append(found.error)
    raise failures[0]


def document(stored: StoredFleet, written: Mapping[str, Any], warn: Callable[[str], None]) -> dict[str, Any]:
    """Return the file. `written` is the user's, which supplies what no cluster stores."""
    inventory = stored.inventory
    ends = inventory.with_role("load_balancer")[:1] or inventory.with_role("control_plane")
    spec = complete.without_inferred(
        stored.spec, {each.address for each in ends}, has_etcd=bool(inventory.with_role("etcd"))
    )
    written = tuples_to_lists(dict(written))
    listed = (each for each in written.get("hosts") or () if not url_credentials.are_in(each))
    logins = {each["name"]: each.get("ssh") or {} for each in listed}
    head = {"apiVersion": API_VERSION, "kind": KIND, "clusterID": spec.cluster_id, "complete": True}
    head = {name: value for name, value in head.items() if value}
    fields = removals.with_values({**head, **complete.printed(spec)}, _not_stored(written, warn))
    if placeholders.are_in(fields):
        warn("`***` stands for a secret that this cluster keeps; a new cluster needs the real value")
    hosts = [_host(each, logins.get(each.name)) for each in inventory.machines]
    return {**fields, "hosts": hosts}


def _not_stored(
    written: Mapping[str, Any], warn: Callable[[str], None]
) -> Iterator[tuple[tuple[str, ...], Any]]:
    artifacts = (("artifacts", name) for name in written.get("artifacts") or ())
    sources = (path for path in artifacts if path[1] not in complete.STORED_ARTIFACTS)
    for path in (*sources, ("hooks",), ("ssh",)):
        value = derived.value_at(written, path)
        if url_credentials.are_in([value, list(value) if isinstance(value, dict) else None]):
            warn(f"{'.'.join(path)} is left out, because it has credentials; copy it from your file")
        elif value:
            yield path, value


def _host(machine: Machine, written: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the machine's entry, with the login in the user's file if that lists it."""
    access = machine.access
    ssh = {
        "host": None if access.host == machine.address else access.host,
        "user": access.user,
        "port": access.port,
        "keyFile": access.written_key_file or access.key_file,
        "hostKey": access.host_keys[0] if len(access.host_keys) == 1 else None,
        "options": dict(access.options),
    }
    entry = {
        "name": machine.name,
        "role": GROUPS[machine.role].replace("_", "-"),
        "address": machine.address,
        "ssh": {name: value for name, value in ssh.items() if value} if written is None else written,
        **machine.node.model_dump(mode="json", by_alias=True, include={"labels", "taints", "cri_socket"}),
    }
    return {name: value for name, value in entry.items() if value not in (None, {})}
