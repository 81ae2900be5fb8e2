"""Clusters as kubeboot left them before they had an identity."""

from __future__ import annotations

import copy

from kubeboot.components.cluster import identity
from kubeboot.kube.objects.cluster import IDENTITY_ANNOTATION
from tests.fakes.datacentre.centre import DataCentre


def forget_identities(centre: DataCentre) -> None:
    for machine in centre.machines.values():
        machine.files.pop(identity.PATH, None)
    for store in centre.stores.values():
        if settings := copy.deepcopy(store.get("configmaps", "kube-system/kubeboot-config")):
            settings["metadata"].get("annotations", {}).pop(IDENTITY_ANNOTATION, None)
            store.put("configmaps", settings)
