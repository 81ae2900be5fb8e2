"""Secret kube-system/kubeboot-fleet: the inventory, host keys and checksums, for other workstations."""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import json
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from kubeboot.artifacts.api import Catalog
from kubeboot.base import errors
from kubeboot.config import cri, stored_pools, syntax, workstation_paths
from kubeboot.config.spec import NodeOptions, Placement, Taint
from kubeboot.inventory import host_keys, model
from kubeboot.inventory.host_keys import KnownHostsLines
from kubeboot.inventory.model import GROUPS, Access, Inventory, Machine, parse_host_key, unsafe_values
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects import configmaps

NAME = configmaps.FLEET
MACHINES_KEY = "machines.json"
NODE_KEY = "node.json"
HOST_KEYS_KEY = "host-keys.json"
CATALOG_PREFIX = "artifacts-"


@dataclasses.dataclass(frozen=True)
class Record:
    """The data that the last `up` stored; empty if `up` has never run."""

    machines: tuple[Machine, ...] = ()
    node: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    """The section `node` of the configuration."""
    catalogs: Mapping[str, Catalog] = dataclasses.field(default_factory=dict)
    """The catalogs by architecture."""
    host_keys: KnownHostsLines = dataclasses.field(default_factory=dict)


def read_machines(api: ApiView) -> tuple[Machine, ...]:
    """Return the machines that the last `up` stored."""
    return read_record(api).machines


def read_record(api: ApiView) -> Record:
    """Read what the last `up` stored."""
    data = _read_secret(api)
    catalogs = {
        key.removeprefix(CATALOG_PREFIX).removesuffix(".json"): Catalog.from_data(from_field(text))
        for key, text in data.items()
        if key.startswith(CATALOG_PREFIX)
    }
    node = from_field(data[NODE_KEY]) if NODE_KEY in data else {}
    machines = decode(data[MACHINES_KEY]) if MACHINES_KEY in data else ()
    return Record(machines, node, catalogs, _read_host_keys(data))


def read_node_options(api: ApiView) -> NodeOptions:
    """Return the `node` section that the last `up` stored, which applies to all machines."""
    return NodeOptions.model_validate_json(
        json.dumps(dict(read_record(api).node)), by_alias=True, by_name=False
    )


def _read_host_keys(data: Mapping[str, str]) -> KnownHostsLines:
    return decode_keys(data[HOST_KEYS_KEY]) if HOST_KEYS_KEY in data else {}


def _read_secret(api: ApiView) -> Mapping[str, str]:
    secret = api.get("v1", "Secret", NAME, KUBE_SYSTEM) or {}
    return dict(secret.get("data") or {})


def secret(
    api: ApiView,
    machines: Sequence[Machine],
    verified_keys: KnownHostsLines,
    catalogs: Mapping[str, Catalog],
    node: NodeOptions,
) -> Object:
    """Return the new Secret. Stored host keys and the catalogs of other architectures are kept."""
    stored = _read_secret(api)
    stored_keys = _read_host_keys(stored)
    keys = {
        m.name: host_keys.merge(stored_keys.get(m.name, ()), verified_keys.get(m.name, ())) for m in machines
    }
    # Each machine records its own runtime, and one that joins later may have another.
    shared = node.model_dump(exclude_defaults=True).keys() - {"cri_socket"}
    data = {
        **{key: text for key, text in stored.items() if key.startswith(CATALOG_PREFIX)},
        **dict(_changed_catalogs(stored, catalogs)),
        MACHINES_KEY: encode(machines),
        HOST_KEYS_KEY: to_field({name: lines for name, lines in keys.items() if lines}),
        NODE_KEY: to_field(node.model_dump(mode="json", by_alias=True, exclude_unset=True, include=shared)),
    }
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": NAME, "namespace": KUBE_SYSTEM},
        "type": "Opaque",
        "data": data,
    }


def _changed_catalogs(
    stored: Mapping[str, str], catalogs: Mapping[str, Catalog]
) -> Iterable[tuple[str, str]]:
    """A workstation knows a file's size only once it has downloaded the file, so sizes are not compared."""
    for arch, catalog in catalogs.items():
        key = f"{CATALOG_PREFIX}{arch}.json"
        with contextlib.suppress(KeyError, TypeError, ValueError):
            if _without_sizes(Catalog.from_data(from_field(stored[key]))) == _without_sizes(catalog):
                continue
        yield key, to_field(dataclasses.asdict(catalog))


def _without_sizes(catalog: Catalog) -> Catalog:
    binaries = tuple(dataclasses.replace(each, size=0) for each in catalog.binaries)
    return dataclasses.replace(catalog, binaries=binaries)


# Write access to the Secret must not control what a workstation executes. The Secret therefore specifies only
# where a machine is and what its role and its pools are, and nothing else is read from it.

OPTIONS: Mapping[str, Callable[[str], bool]] = {"proxyjump": model.is_jump, "hostkeyalias": model.is_host}
"""The ssh options that specify where a machine is, each with the check for its value."""


def encode(machines: Iterable[Machine]) -> str:
    """Encode machines for the Secret, without passwords, commands and known-hosts files."""
    return to_field([_data(machine) for machine in machines])


def decode(text: str) -> tuple[Machine, ...]:
    """Decode the output of `encode`. Raise ConfigInvalid (KB_FLEET_RECORD) for anything else."""
    try:
        return tuple(validated(_machine(data)) for data in from_field(text))
    except (ValueError, TypeError, KeyError, AttributeError):
        raise _invalid("Secret kube-system/kubeboot-fleet is damaged") from None


def decode_keys(text: str) -> KnownHostsLines:
    """Decode the host keys by machine. Raise ConfigInvalid (KB_FLEET_RECORD) if they are invalid."""
    try:
        return {str(name): host_keys.validated(lines) for name, lines in from_field(text).items()}
    except (ValueError, TypeError, AttributeError):
        raise _invalid("the host keys in Secret kube-system/kubeboot-fleet are not valid") from None


def validated(machine: Machine) -> Machine:
    """Return a machine that was read from the cluster, or raise ConfigInvalid if it has unsafe values."""
    problems = "; ".join(unsafe_values(machine))
    if problems:
        raise _invalid(f"the cluster's data about machine {machine.name!r} is not safe to use: {problems}")
    return machine


def _invalid(message: str) -> errors.ConfigInvalid:
    return errors.ConfigInvalid(
        message,
        hint="find out who wrote it; `kubectl -n kube-system delete secret kubeboot-fleet` removes it, and"
        " `kubeboot up` with your inventory writes it again",
        reason="KB_FLEET_RECORD",
    )


def to_field(data: object) -> str:
    """Encode data as JSON for a Secret's field."""
    return base64.b64encode(json.dumps(data, sort_keys=True).encode()).decode()


def from_field(text: str) -> Any:  # noqa: ANN401 - JSON
    """Decode the JSON in a Secret's field."""
    return json.loads(base64.b64decode(text))


def with_common_ssh_options(machine: Machine, inventory: Inventory) -> Machine:
    """Return a machine that is no longer listed, with its key in this checkout, or else the default key.

    It gets the ssh options that all listed machines have in common, or else the default ones.
    """
    access, defaults = machine.access, inventory.defaults
    common = {(other.access.options, other.access.config) for other in inventory.machines}
    options, config = common.pop() if len(common) == 1 else (defaults.options, access.config)
    beside = (
        each for source in inventory.source.split(", ") for each in workstation_paths.directories_of(source)
    )
    own = access.key_file and workstation_paths.find(os.path.expanduser(access.key_file), (Path(), *beside))  # noqa: PTH111
    access = dataclasses.replace(
        access,
        key_file=own or defaults.key_file or access.key_file,
        written_key_file=access.key_file,
        options=(*access.options, *options),
        config=config,
    )
    return dataclasses.replace(machine, access=access)


def _data(machine: Machine) -> dict[str, Any]:
    access, node = machine.access, machine.node
    joined = {"machine_id": machine.machine_id, "member_name": machine.member_name}
    joined |= {"node_uid": machine.node_uid} if machine.node_uid else {}
    placement = stored_pools.entry(machine.placement) if machine.placement.is_listed else None
    return {
        "name": machine.name,
        "roles": sorted(GROUPS[role] for role in machine.roles),
        "address": machine.address,
        "labels": sorted(node.labels.items()),
        "taints": node.taints and [(taint.key, taint.value, taint.effect) for taint in node.taints],
        "bundle": machine.bundle,
        "node_name": machine.node_name,
        **({"cri_socket": node.cri_socket} if node.cri_socket else {}),
        **({} if placement == {} else {"placement": placement}),
        **(joined if machine.machine_id else {}),
        "access": {
            "host": access.host or (machine.address if access.local else None),
            "user": access.user,
            "port": access.port,
            "key_file": access.written_key_file or access.key_file,
            "options": _safe_options(access.options),
            "host_keys": access.host_keys,
        },
    }


def _safe_options(options: Iterable[tuple[str, str]]) -> tuple[tuple[str, str], ...]:
    """Return the ssh options that only specify where a machine is. Their names are case-insensitive."""
    checks = ((OPTIONS.get(name.lower()), name, value) for name, value in options)
    return tuple((name, value) for is_valid, name, value in checks if is_valid and is_valid(value))


def _node_name(name: str | None) -> str | None:
    if name is not None and syntax.check_subdomain(name.lower()):
        raise ValueError("this is not a valid Node name")
    return name


def _cri_socket(endpoint: str | None) -> str | None:
    if endpoint is not None and not cri.is_endpoint(str(endpoint)):
        raise ValueError("this is not the endpoint of a container runtime")
    return endpoint


def _machine(data: Mapping[str, Any]) -> Machine:
    """The placement is null for a machine that --from has stored although no user has listed it."""
    access, placement = data["access"], data.get("placement", {})
    taints = (
        None
        if data["taints"] is None
        else tuple(Taint(key=k, value=v, effect=e) for k, v, e in data["taints"])
    )
    return Machine(
        name=data["name"],
        roles=frozenset(role for role, group in GROUPS.items() if group in data["roles"]),
        access=Access(
            host=access["host"],
            user=access["user"],
            port=int(access["port"]) if access["port"] else None,
            key_file=access["key_file"],
            options=_safe_options((name, value) for name, value in access["options"]),
            host_keys=tuple(map(parse_host_key, access.get("host_keys", ()))),
        ),
        address=data["address"],
        node=NodeOptions(
            labels=dict(data["labels"]), taints=taints, cri_socket=_cri_socket(data.get("cri_socket"))
        ),
        placement=Placement() if placement is None else stored_pools.parse_entry(placement),
        bundle=data.get("bundle"),
        node_name=_node_name(data.get("node_name")),
        machine_id=str(data.get("machine_id", "")),
        member_name=str(data.get("member_name", "")),
        node_uid=str(data.get("node_uid", "")),
    )
