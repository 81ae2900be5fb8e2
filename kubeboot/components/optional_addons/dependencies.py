"""Dependencies between addons: declared in `needs`, or implied by the kinds and namespaces they define."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from kubeboot.config import built_in_kinds
from kubeboot.kube.clients.api import Object

CRD = "CustomResourceDefinition"
_ANY = "*"


class Kind(NamedTuple):
    """A kind in one version of its API group."""

    api_version: str
    name: str

    @classmethod
    def of(cls, obj: Object) -> Kind:
        """Return the kind of an object."""
        return cls(obj["apiVersion"], obj["kind"])

    def is_among(self, defined: Collection[Kind]) -> bool:
        """Return whether this kind is in `defined`, or an APIService there serves its API version."""
        return self in defined or self._replace(name=_ANY) in defined

    def __str__(self) -> str:
        return f"{self.name} ({self.api_version})"


def defined_kinds(objects: Iterable[Object]) -> dict[Kind, str]:
    """Return the kinds that these objects add to the API, each with its scope if that is known."""
    found = {}
    for obj in objects:
        spec = obj.get("spec") or {}
        if obj["kind"] == "APIService":
            found[Kind(f"{spec.get('group')}/{spec.get('version')}", _ANY)] = ""
        elif obj["kind"] == CRD:
            name = str((spec.get("names") or {}).get("kind"))
            for version in spec.get("versions") or ():
                if version.get("served") is not False:
                    found[Kind(f"{spec.get('group')}/{version.get('name')}", name)] = spec.get("scope", "")
    return found


def foreign_kinds(objects: Collection[Object]) -> tuple[Kind, ...]:
    """Return the custom kinds that these objects use but do not define."""
    defined, used = defined_kinds(objects), dict.fromkeys(map(Kind.of, objects))
    return tuple(k for k in used if built_in_kinds.is_custom(k.api_version) and not k.is_among(defined))


def defined_namespaces(objects: Iterable[Object]) -> frozenset[str]:
    """Return the names of the Namespaces among these objects."""
    return frozenset(obj["metadata"]["name"] for obj in objects if obj["kind"] == "Namespace")


@dataclasses.dataclass(frozen=True)
class Predecessor:
    """An addon that is applied before another. `is_mutual`: its custom objects wait for the other addon."""

    name: str
    is_mutual: bool


def order(
    objects: Mapping[str, Sequence[Object]], needs: Mapping[str, Iterable[str]]
) -> Mapping[str, Sequence[Predecessor]]:
    """Return the predecessors of each addon of one run, without cycles.

    In a cycle, namespaces have priority, then `needs`, then kinds: custom objects wait for their kind anyway.
    """
    kinds = {name: defined_kinds(each) for name, each in objects.items()}
    namespaces = {name: defined_namespaces(each) for name, each in objects.items()}
    by_namespace, by_needs, by_kind = [], [], []
    for name, own in objects.items():
        used = (
            {obj["metadata"].get("namespace") for obj in own} - namespaces[name] - {"default", "kube-system"}
        )
        foreign = foreign_kinds(own)
        by_namespace += [(name, other) for other in objects if used & namespaces[other]]
        by_needs += [(name, other) for other in needs[name] if other in objects]
        by_kind += [(name, other) for other in objects if any(k.is_among(kinds[other]) for k in foreign)]
    edges = dict.fromkeys((*by_namespace, *by_needs, *by_kind))
    acyclic: list[tuple[str, str]] = []
    for name, other in edges:
        if not _reaches(acyclic, other, name):
            acyclic.append((name, other))
    return {
        name: [Predecessor(other, _reaches(edges, other, name)) for each, other in acyclic if each == name]
        for name in objects
    }


def _reaches(edges: Collection[tuple[str, str]], start: str, end: str) -> bool:
    reached = {start}
    while more := {target for source, target in edges if source in reached} - reached:
        reached |= more
    return end in reached
