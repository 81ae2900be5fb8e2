"""A recording of an in-memory control plane and worker that an earlier kubeboot version created.

    cp tests/fakes/world.py CHECKOUT/tests/fakes/
    cd CHECKOUT && PYTHONPATH=. python PATH/TO/tests/fakes/earlier.py > earlier.json

records what that checkout creates from the configuration OWN. A real machine's files have the same content.
The keys in the recording do not belong to any real cluster.
"""

from __future__ import annotations

import base64
import dataclasses
import json
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from unittest import mock

from kubeboot import render
from kubeboot.components.credentials import bootstrap_token
from kubeboot.config.spec import ClusterSpec
from kubeboot.host import model
from kubeboot.kube.objects import cluster as kube_cluster
from kubeboot.pki import build
from kubeboot.plans import init, join, node_settings
from tests.fakes import commands
from tests.fakes.entries import Dir, File
from tests.fakes.world import World

RECORDED = Path(__file__).with_name("earlier.json")
OWN = """
clusterName: prod
networking: {podSubnet: 10.50.0.0/16, serviceSubnet: 10.97.0.0/16, dnsDomain: prod.example}
etcd: {dataDir: /var/lib/etcd-ssd}
single: true
kubelet: {maxPods: 60}
certificates: {validityDays: 36500, caValidityDays: 36500}
node: {labels: {disk: ssd}}
"""
TAINTED = """
node: {taints: [{key: gpu, value: "yes", effect: NoSchedule}], labels: {disk: ssd}}
"""
PKI = "/etc/kubernetes/pki"
TABLES = (
    "files", "dirs", "symlinks", "sysctls", "modules", "image_table", "container_table", "mount_table",
    "link_table", "nft",
)  # fmt: skip
KINDS = {kind.__name__: kind for kind in (File, Dir, *vars(model).values()) if dataclasses.is_dataclass(kind)}


def record() -> dict[str, Any]:
    """Record this checkout's `init` on one machine, and its `join` with a taint on another."""
    world, spec = World("cp-1"), ClusterSpec.model_validate_json(json.dumps(render.load(OWN)))
    node = node_settings.derive(spec, world.host.facts(), "control_plane")
    plan = init.plan(spec, node, commands.SOURCE, bootstrap_token.steps(node, commands.TOKEN))
    assert commands.go(plan, world).failures == ()
    for obj in world.api.objects.values():
        if obj["kind"] == "Secret":
            obj["data"].pop("expiration", None)  # the token outlives the recording
    worker = _worker(world)
    for key in world.api.objects.keys() & worker.api.objects.keys():
        del worker.api.objects[key]  # record shared objects only once
    return {"cp-1": _state(world), "worker-1": _state(worker)}


def _worker(first: World) -> World:
    world = World("worker-1", _authority(first.host.files))
    world.api.objects |= first.api.objects
    cluster = kube_cluster.read_facts(world.api, first.host.files[f"{PKI}/ca.crt"].data)
    spec = join.cluster_spec(ClusterSpec.model_validate_json(json.dumps(render.load(TAINTED))), cluster)
    node = node_settings.derive(spec, world.host.facts(), "worker")
    certificate = build.certificate

    def lasting(*given: Any, **more: Any) -> bytes:
        return certificate(*given, **{**more, "days": 36500})

    with mock.patch.object(build, "certificate", lasting):
        assert commands.go(join.plan_worker(spec, node, commands.SOURCE, cluster), world).failures == ()
    return world


def _authority(files: Mapping[str, File]) -> build.KeyPair:
    return build.KeyPair(files[f"{PKI}/ca.crt"].data, files[f"{PKI}/ca.key"].data)


def _state(world: World) -> dict[str, Any]:
    host = {name: encode(getattr(world.host, name)) for name in TABLES}
    units = {name: encode(getattr(world.host.systemd, name)) for name in ("units", "loaded")}
    return {"host": host, "systemd": units, "objects": list(world.api.objects.values())}


def revive(name: str = "cp-1") -> World:
    """Return a working simulation of the recorded machine and its cluster."""
    recorded = json.loads(RECORDED.read_text())
    signer = None if name == "cp-1" else _authority(decode(recorded["cp-1"]["host"]["files"]))
    world, state = World(name, signer), recorded[name]
    for where, tables in ((world.host, state["host"]), (world.host.systemd, state["systemd"])):
        for table, found in tables.items():
            setattr(where, table, type(getattr(where, table))(decode(found)))
    for obj in (*recorded["cp-1"]["objects"], *(state["objects"] if signer else ())):
        world.api.put(obj)
    world.turn()
    return world


def encode(value: Any) -> Any:
    """Convert a value to JSON data, tagging dataclass instances and bytes."""
    if dataclasses.is_dataclass(value):
        fields = {field.name: encode(getattr(value, field.name)) for field in dataclasses.fields(value)}
        return {"is": type(value).__name__, **fields}
    if isinstance(value, bytes):
        try:
            return {"text": value.decode()}
        except UnicodeDecodeError:
            return {"base64": base64.b64encode(value).decode()}
    if isinstance(value, dict):
        return {key: encode(each) for key, each in value.items()}
    return [encode(each) for each in value] if isinstance(value, list | tuple | set | frozenset) else value


def decode(value: Any) -> Any:
    """Reverse `encode`. Every list becomes a tuple."""
    if isinstance(value, list):
        return tuple(map(decode, value))
    if not isinstance(value, dict):
        return value
    found = {name: decode(each) for name, each in value.items()}
    if found.keys() == {"text"}:
        return found["text"].encode()
    if found.keys() == {"base64"}:
        return base64.b64decode(found["base64"])
    return KINDS[found.pop("is")](**found) if "is" in found else found


if __name__ == "__main__":
    json.dump(record(), sys.stdout, indent=1, sort_keys=True)
