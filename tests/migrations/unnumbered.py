"""Removes the format numbers from today's state, which is then what version 1.4 would have written."""

from __future__ import annotations

import copy
import dataclasses
import re

from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.host import FakeHost

JOURNAL = "/var/lib/kubeboot/journal.jsonl"
SETTINGS = ("configmaps", "kube-system/kubeboot-config")
_NUMBER = re.compile(rb', "format": (\d+), "since": "[^"]*"')


def forget_machine(host: FakeHost) -> None:
    if file := host.files.get(JOURNAL):
        host.files[JOURNAL] = dataclasses.replace(file, data=_NUMBER.sub(b"", file.data))


def forget(centre: DataCentre) -> None:
    for machine in centre.machines.values():
        forget_machine(machine)
    for store in centre.stores.values():
        if settings := copy.deepcopy(store.get(*SETTINGS)):
            for name in ("kubeboot.io/format", "kubeboot.io/format-since"):
                settings["metadata"]["annotations"].pop(name, None)
            store.put("configmaps", settings)


def numbers(centre: DataCentre, machines: str) -> dict[str, int]:
    """Return the number of each of these machines, and that of the first one's cluster."""
    names = machines.split()
    found = {name: int([1, *_NUMBER.findall(centre[name].content(JOURNAL))][-1]) for name in names}
    annotations = centre.cluster_of(names[0]).get(*SETTINGS)["metadata"]["annotations"]
    return {**found, "cluster": int(annotations.get("kubeboot.io/format", 1))}
