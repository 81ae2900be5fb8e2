"""Combines several kubeadm documents from one file in the same way as kubeadm."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Sequence

from kubeboot.config import derived, layers, phases
from kubeboot.config.kubeadm import fields
from kubeboot.config.kubeadm.kubeadm_documents import Translation
from kubeboot.config.layers import Layer, RunSettings

FLANNEL_NOTE = (
    "unlike kubeadm, kubeboot installs flannel: for another pod network, set networking.podNetwork: none"
)
_DISABLED = {"proxy": {"networking": {"kubeProxy": False}}, "dns": {"dns": {"managed": False}}}
"""The settings that a new cluster records for each skipped phase."""


def reconcile(documents: Sequence[Translation]) -> Iterator[Translation]:
    """Yield the documents of one file, adjusted so that their order does not matter, as with kubeadm."""
    by_kind = {each.kind: each.layer for each in documents}
    cluster, init = by_kind.get("ClusterConfiguration", Layer()), by_kind.get("InitConfiguration")
    for each in documents:
        if each.kind in fields.COPIED_TO_SECTION:
            yield _without_conflicts(each, cluster)
        elif each.kind == "ClusterConfiguration" and init:
            yield _without_own_address(each, init)
        elif each.kind == "JoinConfiguration" and init:
            warning = f"{each.origin}: only `join` reads this document, as the file has an InitConfiguration"
            yield dataclasses.replace(
                each, layer=Layer(), run=RunSettings(), warnings=(warning,), problems=()
            )
        else:
            yield each


def _without_conflicts(component: Translation, cluster: Layer) -> Translation:
    """clusterDomain and clusterCIDR do not replace the values of the ClusterConfiguration."""
    layer, warnings = component.layer, component.warnings
    for name, value in component.layer.data.get("networking", {}).items():
        path, wanted = ("networking", name), derived.value_at(cluster.data, f"networking.{name}")
        if wanted not in (None, value):
            origin = layer.origins[path]
            warnings += (f"{origin}: {origin.field} has no effect: it differs from networking.{name}",)
            layer = layers.merge(layer, Layer({"networking": {name: wanted}}, {path: cluster.origins[path]}))
    return dataclasses.replace(component, layer=layer, warnings=warnings)


def _without_own_address(cluster: Translation, init: Layer) -> Translation:
    """Drop the advertise-address flag: it is set anyway, and other control planes must not inherit it."""
    flag = {"name": "advertise-address", "value": derived.value_at(init.data, "node.advertiseAddress")}
    flags, path = derived.value_at(cluster.layer.data, "apiServer.extraArgs"), ("apiServer", "extraArgs")
    if not isinstance(flags, tuple) or flag not in flags:
        return cluster
    kept = [number for number, each in enumerate(flags) if each != flag]
    origins = {
        (*path, kept.index(old[2]), *old[3:]): origin
        for old, origin in cluster.layer.origins.items()
        if old[:2] == path and old[2:] and old[2] in kept
    }
    without = Layer({"apiServer": {"extraArgs": tuple(flags[number] for number in kept)}}, origins)
    return dataclasses.replace(cluster, layer=layers.merge(cluster.layer, without))


def disabled_parts(skipped: Iterable[str]) -> Layer:
    """Return the settings of a cluster that is created without these phases."""
    return layers.merge(*(Layer(_DISABLED.get(name, {})) for name in phases.resolve(skipped)[0]))


def without_disabled_parts(run: RunSettings) -> RunSettings:
    """Return the settings of a run without the phases that `disabled_parts` covers."""
    others = tuple(name for name in run.skip_phases if not disabled_parts((name,)).data)
    return dataclasses.replace(run, skip_phases=others)
