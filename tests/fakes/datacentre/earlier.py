"""Clusters as earlier versions of kubeboot left them.

    cluster = revived(V1_4)
    cluster.run_on("workstation", "up --config cluster.yaml")

tests/fakes/releases/record.py has recorded them. Their programs start anew from the recorded files, and the
controllers create the pods again.
"""

from __future__ import annotations

import base64
import copy
import functools
import json
import lzma
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.components.cluster import identity
from kubeboot.host.model import Image, Unit
from kubeboot.kube.objects.cluster import IDENTITY_ANNOTATION
from kubeboot.steps.restarts import KUBELET_UNIT
from tests.fakes import managed_fields
from tests.fakes.datacentre import controllers, etcd
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.clusters import Cluster
from tests.fakes.datacentre.copies import built_once
from tests.fakes.datacentre.machine import Machine
from tests.fakes.datacentre.store import Store, plural
from tests.fakes.entries import Dir, File
from tests.fakes.etcd import log_of
from tests.fakes.releases import record

V1_4, V1_3, V0_1 = "b3a536a4", "1d7d243a", "c72e09ad"


def unused(commit: str) -> Cluster:
    """Return the machines of this commit's cluster, freshly installed."""
    centre, machines = DataCentre(), _read(commit)["machines"]
    for name, recorded in machines.items():
        machine = centre[name]
        machine.set_address(recorded["address"])
        machine.known_facts = replace(machine.known_facts, machine_id=recorded["machine_id"])
        machine.files["/etc/machine-id"] = File(f"{recorded['machine_id']}\n".encode())
    return Cluster(centre, " ".join(machines))


@functools.cache
def _read(commit: str) -> Any:
    return json.loads(lzma.decompress(Path(record.__file__).with_name(f"{commit}.json.xz").read_bytes()))


@built_once
def revived(commit: str) -> Cluster:
    """Return the running cluster that this commit has created, with the operator's files."""
    cluster, recording = unused(commit), _read(commit)
    centre = cluster.centre
    store = _store(centre, recording)
    for name, recorded in recording["machines"].items():
        _fill(centre[name], recorded)
    for id, member in store.members.items():
        _give_data(centre[member["name"]], store, id)
    for name, text in recording["saved"].items():
        centre.write(name, text.replace(record.DIRECTORY, centre.directory))
    for machine in centre.machines.values():
        machine.on_start[KUBELET_UNIT](machine)
        machine.react()
    centre.wait()
    return cluster


def _store(centre: DataCentre, recording: Any) -> Store:
    store = Store(centre.next_number(), now=centre.now)
    store.cluster_id, store.members = store.id, {each["ID"]: dict(each) for each in recording["members"]}
    # A new object's uid comes from the revision, and must differ from the recorded ones.
    store.revision = max(int(each["object"]["metadata"]["resourceVersion"]) for each in recording["objects"])
    for each in recording["objects"]:
        obj, key = each["object"], each.get("key")
        if applied := each.get("applied"):
            owner = managed_fields._entry(
                applied["manager"], "Apply", managed_fields._paths(applied["fields"])
            )
            obj = {**obj, "metadata": {**obj["metadata"], "managedFields": [owner]}}
        store.put(plural(obj["kind"]), obj, key and tuple(key))
    controllers.create_built_in_objects(store)
    return store


def _fill(machine: Machine, recorded: Any) -> None:
    for path, file in recorded["files"].items():
        data = file["data"]
        content = data.encode() if isinstance(data, str) else base64.b64decode(data["base64"])
        machine.files[path] = File(**{**file, "data": content})
    machine.dirs |= {path: Dir(**each) for path, each in recorded["dirs"].items()}
    machine.image_table |= {name: Image(**each) for name, each in recorded["image_table"].items()}
    machine.symlinks |= recorded["symlinks"]
    machine.sysctls |= recorded["sysctls"]
    machine.modules |= {*recorded["modules"]}
    machine.nft = list(map(tuple, recorded["nft"]))
    systemd = machine.systemd
    systemd.units |= {name: Unit(**each) for name, each in recorded["units"].items()}
    systemd.loaded |= {name: lines for name in recorded["units"] if (lines := systemd._on_disk(name))}
    systemd.next_pid = max(each.pid for each in systemd.units.values())


def _give_data(machine: Machine, store: Store, id: str) -> None:
    """Write the member's files in the form that today's simulated etcd reads."""
    manifest = machine.content(f"{MANIFEST_DIR}/etcd.yaml").decode()
    directory, key = re.findall(r"--data-dir=([\w./-]+)", manifest)[0], str(machine.centre.next_number())
    machine.centre.stores[key] = store
    for name, data in ((etcd.LOG, log_of(int(id), store.cluster_id)), (etcd.DATABASE, key.encode())):
        machine.files.pop(f"{directory}/{name}", None)
        machine.leave(f"{directory}/{name}", data)


def forget_identities(centre: DataCentre) -> None:
    """Make the clusters look as they did before kubeboot gave them an identity."""
    for machine in centre.machines.values():
        machine.files.pop(identity.PATH, None)
    for store in centre.stores.values():
        if settings := copy.deepcopy(store.get("configmaps", "kube-system/kubeboot-config")):
            settings["metadata"].get("annotations", {}).pop(IDENTITY_ANNOTATION, None)
            store.put("configmaps", settings)
