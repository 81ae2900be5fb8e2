"""Finds out which of the APIs that matter to Cilium's chart a cluster serves.

An API is written as in a chart: GROUP/VERSION, or GROUP/VERSION/KIND.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Collection, Iterable, Iterator, Mapping

from kubeboot.base import read_only, unknown
from kubeboot.components.optional_addons import dependencies, objects
from kubeboot.components.optional_addons.dependencies import Kind
from kubeboot.components.optional_addons.ownership import CRD
from kubeboot.config import addons, cilium
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects import served_kinds


def version_of(name: str) -> str:
    """Return an API's GROUP/VERSION."""
    return "/".join(name.split("/")[:2])


@dataclasses.dataclass
class ServedApis:
    """The APIs of a cluster, with those that its addons are about to add.

    `known`: the answers of the last rendering. Each stays until the cluster proves it wrong.
    """

    spec: ClusterSpec
    api: ApiView | None
    known: Mapping[str, bool]
    _answers: dict[str, bool] = dataclasses.field(default_factory=dict)

    def read_ahead(self) -> None:
        """Let the requests share a round trip with the caller's next one."""
        if self.api is not None:
            read_only.ahead(*(functools.partial(_discover, self.api, name) for name in self.known))

    def among(self, names: Iterable[str]) -> dict[str, bool]:
        """Return whether each API is served. Raise if that is neither known nor can be read."""
        names = sorted(names)
        self._answers |= {name: self._is_served(name) for name in names if name not in self._answers}
        return {name: self._answers[name] for name in names}

    def _is_served(self, name: str) -> bool:
        api, before = self.api, self.known.get(name)
        if _has(_of_addons(self.spec, name), name):
            return True
        if api is None:
            return bool(before)
        listed = unknown.attempt(lambda: _has(_discover(api, name), name))
        if listed is True or (listed is False and before is False):
            return listed
        if isinstance(listed, unknown.Unknown) and before is not None:
            return before
        # An API server that has just started omits custom kinds from its discovery.
        defined = unknown.attempt(lambda: _has(_defined(api), name))
        if not isinstance(defined, unknown.Unknown):
            return defined
        if before is None:
            raise defined.error
        return before


def _has(found: Collection[Kind], name: str) -> bool:
    return any(name in (kind.api_version, "/".join(kind)) for kind in found)


def _discover(api: ApiView, name: str) -> list[Kind]:
    return [Kind(version_of(name), kind) for kind in served_kinds.read(api, version_of(name))]


def _defined(api: ApiView) -> list[Kind]:
    found = api.list(*CRD, keep=lambda definition: dependencies.defined_kinds([definition]))
    return [kind for each in found for kind in each]


def _of_addons(spec: ClusterSpec, name: str) -> list[Kind]:
    group = name.partition("/")[0]
    others = (each for each in addons.enabled(spec) if each.name != cilium.NAME and group in each.template)
    managed = (each for each in others if addons.is_managed(spec, each.name))
    return [kind for each in managed for kind in dependencies.defined_kinds(objects.load(each, spec, {}))]


def describe_missing(answers: Mapping[str, bool]) -> Iterator[str]:
    """Yield a warning for each API without which a part of Cilium is left out."""
    for name in (each for each, is_served in answers.items() if not is_served):
        yield (
            f"Cilium's objects for {name} are left out, because the cluster does not serve that API; once you"
            " have installed its CustomResourceDefinition, the next `kubeboot up` adds them"
        )
