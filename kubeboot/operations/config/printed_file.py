"""The complete file of a running cluster, which `config print --running` prints."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from kubeboot.base import errors, unknown
from kubeboot.config import complete, derived, placeholders, pools, removals, stored_pools, url_credentials
from kubeboot.config.schema import KIND
from kubeboot.config.spec import API_VERSION, Placement, tuples_to_lists
from kubeboot.fleet.access import login
from kubeboot.fleet.discovery import from_cluster
from kubeboot.fleet.discovery.from_cluster import StoredFleet
from kubeboot.host.model import machine_addresses
from kubeboot.inventory.model import GROUPS, Inventory, Machine

_SOURCES = ("content", "fromFile", "fromEnv")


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
    entries = {each["name"]: each for each in listed}
    head = {"apiVersion": API_VERSION, "kind": KIND, "clusterID": spec.cluster_id, "complete": True}
    head = {name: value for name, value in head.items() if value}
    fields = removals.with_values({**head, **complete.printed(spec)}, _not_stored(written, warn))
    for name, pool in fields.get("pools", {}).items():
        pool.update(_sources(pool, (written.get("pools") or {}).get(name) or {}))
    placements = {each.name: _placement(each, stored) for each in inventory.machines}
    fields["hosts"] = [_host(m, placements[m.name], entries.get(m.name)) for m in inventory.machines]
    if placeholders.are_in(fields):
        warn("`***` stands for a secret that this cluster keeps; a new cluster needs the real value")
    if spec.pools and (unlisted := [name for name, each in placements.items() if not each.is_listed]):
        warn(f"add the pools of {', '.join(unlisted)}: those that a machine only claims are not printed")
    return fields


def _placement(machine: Machine, stored: StoredFleet) -> Placement:
    """Return what the user's list or `init` has given the machine, without the pools that are gone."""
    found = machine.placement
    if machine.address in machine_addresses(stored.origin) and machine.role == "control_plane":
        recorded = stored_pools.parse_record(stored.origin.pool_record).placement
        found = pools.over_recorded(found, recorded, machine.role)
    return dataclasses.replace(
        found, listed=tuple(each for each in found.listed if each in stored.spec.pools)
    )


def _sources(printed: Mapping[str, Any], written: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield a pool's or a host's files and check, with what only the user's file knows about them."""
    known = {
        each.get("path"): {"content": None, **{name: each[name] for name in _SOURCES if name in each}}
        for each in written.get("files") or ()
        if not url_credentials.are_in(each)
    }
    if files := [each | known.get(each["path"], {}) for each in printed.get("files", ())]:
        yield "files", [{name: value for name, value in each.items() if value is not None} for each in files]
    command = written.get("healthCheck")
    if "healthCheck" in printed and command and not url_credentials.are_in(command):
        yield "healthCheck", command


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


def _host(machine: Machine, placement: Placement, written: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the machine's entry, with the login in the user's file if that lists it."""
    access, own = machine.access, url_credentials.hide(stored_pools.entry(placement))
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
        "ssh": written.get("ssh") if written else {name: value for name, value in ssh.items() if value},
        **machine.node.model_dump(mode="json", by_alias=True, include={"labels", "taints", "cri_socket"}),
        **own,
        **dict(_sources(own, written or {})),
    }
    return {name: value for name, value in entry.items() if value not in (None, {})}
