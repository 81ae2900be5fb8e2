"""A cluster's settings and machines as one table of dotted names, which plans compare and may print."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from kubeboot.config import addons, secret_settings, stored_pools, workstation_paths
from kubeboot.config.problems import format_path
from kubeboot.config.spec import ClusterSpec, NodeOptions
from kubeboot.fleet.discovery import members, record
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.discovery.members import Members
from kubeboot.fleet.runs.request import Request
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.inventory.model import Machine
from kubeboot.kube.objects import configmaps

_EMPTY = ("null", "{}", "[]", '""')
_UNREVIEWED = {"cluster_id", "ssh", "hosts", "addon_templates"}
"""A plan names its cluster separately, and a later job may log in differently."""


@dataclasses.dataclass(frozen=True)
class Value:
    """A setting's value as JSON. `shown` has asterisks in place of secrets."""

    shown: str
    exact: str = dataclasses.field(repr=False)


Settings = Mapping[str, Value]


def stored(cluster: Cluster, found: Members | None = None) -> Settings:
    """Return what the cluster stores. `found` are its members, if they have been read."""
    found = found or members.read(
        cluster.api, cluster.facts.spec, cluster.lead.view(), cluster.surroundings.peers
    )
    machines = (each for each in found.stored if each.name not in found.removed)
    return _of_cluster(cluster.facts.spec, record.read_node_options(cluster.api), machines)


def resulting(run: FleetRun, spec: ClusterSpec) -> Settings:
    """Return what the cluster stores after the run has applied these settings."""
    listed = {each.name: each for each in run.options.inventory.machines if not each.is_discovered}
    gone = run.members.removed | {each.name for each in run.departed}
    others = {each.name: each for each in run.members.stored if each.name not in gone}
    return _of_cluster(spec, spec.node, (others | listed).values())


def requested(request: Request) -> Settings:
    """Return what the user's files and flags say, wherever these files are."""
    options = request.given
    document = options.spec.model_dump(mode="json", by_alias=True, exclude_unset=True, exclude=_UNREVIEWED)
    document["hosts"] = {
        each.name: {
            **_describe(each),
            **each.placement.own.model_dump(mode="json", by_alias=True, exclude_defaults=True),
            "ssh": [each.access.host, each.access.port],
        }
        for each in options.inventory.machines
    }
    return {
        **_flatten(workstation_paths.replaced(document, lambda at, path: "PATH"), options.spec),
        **{format_path(path): Value("null", "null") for path in options.spec.removed},
        **dict(_templates(options.spec)),
        **{f"hooks.{name}": _hidden(digest) for name, digest in request.hooks.digests.items()},
        **({"--skip-phases": _public(sorted(options.skip))} if options.skip else {}),
    }


def differing(before: Mapping[str, object], after: Mapping[str, object]) -> list[str]:
    """Return the names of the settings that differ."""
    return sorted(name for name in {*before, *after} if before.get(name) != after.get(name))


def _of_cluster(spec: ClusterSpec, node: NodeOptions, machines: Iterable[Machine]) -> Settings:
    enabled = {name: given for name, given in spec.addons.items() if addons.is_enabled(spec, name)}
    document = {
        **configmaps.cluster_document(spec, spec.control_plane_endpoint or ""),
        "addons": {name: _options(spec, name) for name in enabled},
        "node": node.model_dump(mode="json", by_alias=True, exclude={"cri_socket"}),
        "pools": stored_pools.document(spec.pools),
        "hosts": {each.name: _describe(each) for each in machines},
    }
    del document["apiVersion"], document["kind"]
    found = {name: value for name, value in _flatten(document, spec).items() if value.exact not in _EMPTY}
    own = {f"addonTemplates.{name}" for name in enabled if name != spec.networking.traits.addon}
    return found | {name: value for name, value in _templates(spec) if name in own}


def _options(spec: ClusterSpec, name: str) -> dict[str, Any]:
    """Return an addon's options in one notation. The hand-over's count only after a hand-over."""
    given, is_managed = spec.addons[name], addons.is_managed(spec, name)
    addon = addons.available(spec).get(name)
    own = addon.given_options(given) if addon else given
    return {**(own if is_managed else given), addons.ENABLED: True}


def _describe(machine: Machine) -> dict[str, Any]:
    node = machine.node.model_dump(mode="json", by_alias=True, include={"labels", "taints", "cri_socket"})
    placement = stored_pools.entry(machine.placement)
    return {"role": machine.role.replace("_", "-"), "address": machine.address, **node, **placement}


def _templates(spec: ClusterSpec) -> Iterator[tuple[str, Value]]:
    """An addon's files may have Secrets, so only their change is shown."""
    for name, template in spec.addon_templates.inline.items():
        yield f"addonTemplates.{name}", _hidden(template.model_dump(mode="json"))


def _flatten(document: Mapping[str, Any], spec: ClusterSpec) -> dict[str, Value]:
    def walk(name: str, exact: object, shown: object) -> Iterator[tuple[str, Value]]:
        if exact and isinstance(exact, Mapping) and isinstance(shown, Mapping) and len(exact) == len(shown):
            for inner, (key, public) in zip(exact.values(), shown.items(), strict=True):
                yield from walk(f"{name}.{key}".removeprefix("."), inner, public)
        else:
            yield name, Value(_text(shown), _text(exact))

    return dict(walk("", document, secret_settings.without_secrets(document, spec)))


def _public(value: object) -> Value:
    return Value(_text(value), _text(value))


def _hidden(value: object) -> Value:
    return Value(_text(secret_settings.HIDDEN), _text(value))


def _text(value: object) -> str:
    return json.dumps(value, sort_keys=True, ensure_ascii=False)
