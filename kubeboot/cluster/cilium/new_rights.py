"""Refuses a rendering of Cilium's chart that would give workers a dangerous right which they lack so far."""

from __future__ import annotations

from collections.abc import Iterator

from kubeboot.base import errors, printable
from kubeboot.components.network import cilium_rights, cilium_rights_advice
from kubeboot.components.optional_addons import objects
from kubeboot.config import addons, cilium
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.records import addon_records


def refuse(spec: ClusterSpec, api: ApiView | None) -> None:
    """Raise ConfigInvalid for a right that is neither listed, nor accepted, nor in the cluster's record."""
    if not (cilium.NAME in spec.addons and cilium.rendering(spec)):
        return
    found = cilium_rights.unaccepted(spec, objects.load(addons.find(spec, cilium.NAME), spec, {}))
    recorded = set(_recorded(spec, api)) if found and api else set()
    if new := [each for each in found if not each.right.is_among(recorded)]:
        raise errors.ConfigInvalid(
            printable.lines(
                "Cilium's values would give workers these rights, so nothing was changed:",
                *(f"  {line}" for line in cilium_rights_advice.describe(spec, new)),
            ),
            hint=cilium_rights_advice.choices(spec, new),
            reason="KB_ADDON",
        )


def _recorded(spec: ClusterSpec, api: ApiView) -> Iterator[str]:
    """Ask the cluster, because a Cluster file can bring a rendering too."""
    record = addon_records.read(api, cilium.NAME)
    addon = addons.parse(cilium.NAME, record.own) if record and record.own else None
    if addon and (rendered := addon.description.rendering):
        found = cilium_rights.dangerous(objects.load(addon, spec, {}), rendered.values)
        yield from (str(each.right) for each in found)
