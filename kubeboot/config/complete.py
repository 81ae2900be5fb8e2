"""The rules of `complete: true`: which settings a file sets, which it has dropped, and which it lacks.

A setting is a field, or a key at any depth of a mapping. A list is one setting.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from kubeboot.config import (
    addons,
    cilium,
    derived,
    endpoint,
    existing_cluster,
    new_cluster,
    removals,
    secret_settings,
    stored_pools,
)
from kubeboot.config.spec import ClusterSpec, NodeOptions
from kubeboot.config.validate import field_names
from kubeboot.pki import addresses

Path = tuple[str, ...]
Document = Mapping[str, Any]
Hosts = Mapping[str, NodeOptions]
"""The settings of each machine, by its name."""

STORED_ARTIFACTS = frozenset({"imageRepository", "versions", "delivery"})
NOT_STORED = frozenset({"clusterID", "complete", "hosts", "hooks", "ssh"})
_OF_NODES = frozenset({"labels", "taints", "kubeletExtraArgs"})
_FIXED = (
    *(
        tuple(each.field.split("."))
        for each in existing_cluster.FIXED
        if each.field != "networking.encryption"
    ),
    ("artifacts", "versions"),
)
"""The versions, and what `up` cannot change."""
_DOCUMENTS = (("audit", "policy"), ("admission", "config"))
_OF_PROFILE = ("saveMemory", "tuneResources")
"""The settings whose defaults depend on the profile."""


def document(spec: ClusterSpec, *, only_set: bool = False) -> dict[str, Any]:
    """Return the settings that a cluster stores, without those that only kubeboot writes."""
    fields = spec.model_dump(mode="json", by_alias=True, exclude_none=True, exclude_unset=only_set)
    if "pools" in fields:
        fields["pools"] = stored_pools.document(spec.pools)
    network = spec.networking.traits.addon
    for found, is_kept in (
        (fields, lambda key: key not in NOT_STORED),
        (fields.get("artifacts"), lambda key: key in STORED_ARTIFACTS),
        (fields.get("node"), lambda key: key in _OF_NODES),
        (fields.get("networking"), lambda key: key != "ciliumPorts"),
        (
            fields.get("addons"),
            lambda key: addons.is_enabled(spec, key) and (key != network or spec.addons[key]),
        ),
        (fields.get("addonTemplates", {}).get("inline"), lambda key: key != network),
    ):
        section = found or {}
        for key in [each for each in section if not is_kept(each)]:
            del section[key]
    return fields


def shown(spec: ClusterSpec) -> dict[str, Any]:
    """Return the settings that a cluster stores, with placeholders for secrets."""
    return secret_settings.without_secrets(document(spec), spec)


def _settings(fields: Document, at: Path = ()) -> Iterator[tuple[Path, Any]]:
    """Yield each setting, followed by those in it. A section is none, unless it can be absent."""
    for key, value in fields.items():
        path, is_mapping = (*at, key), isinstance(value, dict)
        if not (is_mapping and key in field_names(at)) or (value and _is_indivisible(path)):
            yield path, value
        if is_mapping and path[:-1] not in (("addonTemplates", "inline"), ("pools",)):
            yield from _settings(value, path)


def paths(spec: ClusterSpec) -> frozenset[Path]:
    """Return the paths of all settings that have a value."""
    return frozenset(dict(_settings(document(spec))))


def _is_indivisible(path: Path) -> bool:
    """Return whether the rest of this setting is useless without the part that a file has set."""
    return path in _DOCUMENTS or path[:-1] in (("addons",), ("pools",)) or removals.has_required_fields(path)


def _of_hosts(hosts: Hosts) -> Iterator[Path]:
    for name, node in hosts.items():
        yield from (("hosts", name, "labels", label) for label in node.labels)
        if node.taints is not None:
            yield "hosts", name, "taints"


def _is_within(path: Path, outer: Collection[object]) -> bool:
    return any(path[:length] in outer for length in range(1, len(path) + 1))


@dataclasses.dataclass(frozen=True)
class Comparison:
    """A request beside the stored settings, which for a new cluster are the request's own."""

    requested: ClusterSpec
    hosts: Hosts
    stored: ClusterSpec

    @functools.cached_property
    def stored_paths(self) -> frozenset[Path]:
        return paths(self.stored)

    @functools.cached_property
    def given(self) -> frozenset[Path]:
        """The settings that any source sets, also with a placeholder."""
        kept = (each for each in self.stored_paths if _is_within(each, self.requested.notation.placeholders))
        own = dict(_settings(document(self.requested, only_set=True)))
        return frozenset((*own, *kept, *_of_hosts(self.hosts)))

    @functools.cached_property
    def declared(self) -> frozenset[Path]:
        """The settings that the complete files themselves set."""
        beside = self.requested.notation.beside
        return frozenset(
            each for each in self.given if self.requested.complete and not _is_within(each, beside)
        )

    def nulls(self, recorded: Iterable[Path]) -> tuple[Path, ...]:
        """Return the paths at which `null` undoes the recorded settings that the request omits."""
        omitted = {each for each in recorded if each not in self.given and not self._stays(each)}
        others = self.stored_paths - omitted
        occupied = {each[:length] for each in others for length in range(1, len(each))}
        network = ("addons", self.stored.networking.traits.addon)
        found = {p for p in omitted if p not in occupied or (_is_indivisible(p) and p != network)}
        found.update(self._following_the_profile(found))
        return tuple(sorted(each for each in found if not _is_within(each[:-1], found)))

    def _stays(self, path: Path) -> bool:
        if path[0] == "addons" and len(path) == 3:
            is_version = path[1:] == (self.stored.networking.traits.addon, cilium.VERSION)
            return is_version or (path[2] == addons.MANAGED and not addons.is_managed(self.stored, path[1]))
        is_in_given = path[:2] == ("etcd", "external") and path[:2] in self.given
        return _is_within(path, _FIXED) and not is_in_given

    def _following_the_profile(self, nulls: Iterable[Path]) -> Iterator[Path]:
        """Yield the settings that have the old profile's default, which is not that of the new profile."""
        requested = self.requested.removing((*self.requested.removed, *nulls))
        stored = document(self.stored)
        old, new = (document(existing_cluster.defaults(self.stored, r)) for r in (ClusterSpec(), requested))
        changed = ((name,) for name in _OF_PROFILE if stored[name] == old[name] != new[name])
        return (path for path in changed if path not in self.given)

    def lacking(self, stored_hosts: Hosts) -> tuple[str, ...]:
        """Return the names of the stored settings that a new cluster would not get from the request."""
        new = new_cluster.with_defaults(self.requested)
        differing = _differing(shown(self.stored), document(new))
        found = {
            *differing,
            *_of_hosts({name: stored_hosts[name] for name in self.hosts.keys() & stored_hosts}),
        }
        found = {
            each
            for each in found - self.given
            if each[0] != "addonTemplates" and not _is_within(each, self.requested.removed)
        }
        return tuple(".".join(each) for each in sorted(found) if not _is_within(each[:-1], found))


def _differing(fields: Document, defaults: Document) -> dict[Path, Any]:
    """Return the innermost and the indivisible settings that do not have their defaults."""
    return {
        path: value
        for path, value in _settings(fields)
        if value != derived.value_at(defaults, path)
        and (_is_indivisible(path) or not (value and isinstance(value, dict)))
    }


def without_inferred(spec: ClusterSpec, hosts: Collection[str | None], *, has_etcd: bool) -> ClusterSpec:
    """Return a cluster's spec without what follows from its machines.

    `hosts` are the addresses at which a default endpoint may be. `has_etcd`: it has dedicated etcd machines.
    """
    host, port = addresses.split(spec.control_plane_endpoint or "", 0)
    virtual_ip, is_own = endpoint.virtual_ip(spec), spec.load_balancer.mode != "external"
    if is_own and port == endpoint.default_port(spec) and host in ((virtual_ip,) if virtual_ip else hosts):
        # A file with the mode `machines` needs an endpoint, and the machines' role implies both.
        balancer = spec.load_balancer.model_copy(update={} if virtual_ip else {"mode": "local"})
        spec = spec.model_copy(update={"control_plane_endpoint": None, "load_balancer": balancer})
    etcd = spec.etcd.model_copy(update={"external": None}) if has_etcd else spec.etcd
    return spec.model_copy(update={"etcd": etcd})


def printed(spec: ClusterSpec) -> dict[str, Any]:
    """Return a cluster's settings without secrets, and without the defaults that `null` would give it."""
    fields, defaults = shown(spec), document(existing_cluster.defaults(spec, spec))
    # These defaults are the cluster's own values.
    del defaults["kubernetesVersion"], defaults["networking"]["podNetwork"]
    if fields["certificates"]["algorithm"] != defaults["certificates"]["algorithm"]:
        del defaults["certificates"]["serviceAccountAlgorithm"]
    return removals.with_values({}, _differing(fields, defaults).items())
