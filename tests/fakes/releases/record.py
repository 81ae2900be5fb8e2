"""Records a cluster that an earlier kubeboot creates, with that commit's own code and in-memory machines.

    PYTHONPATH=.:vagrant python tests/fakes/releases/record.py COMMIT

writes COMMIT.json.xz beside this file, which `xz -dc` prints and tests/fakes/datacentre/earlier.py revives.
A recording has what differs from freshly installed machines, the cluster's objects and the operator's files.
Its keys do not belong to any real cluster, and its certificates are valid for a century.

The script starts itself again in the commit's tree, so it imports kubeboot and the fakes only in functions.
"""

from __future__ import annotations

import base64
import copy
import dataclasses
import hashlib
import json
import lzma
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any
from unittest import mock

DAYS = 36500
SETTINGS = {
    "clusterName": "prod",
    "networking": {"podSubnet": "10.50.0.0/16", "serviceSubnet": "10.97.0.0/16", "dnsDomain": "prod.example"},
    "etcd": {"dataDir": "/var/lib/etcd-ssd"},
    "kubelet": {"maxPods": 60},
    "certificates": {"validityDays": DAYS, "caValidityDays": DAYS},
}
ADDONS = {
    "cert-manager": {},
    "gateway": {},
    "local-path": {},
    "metallb": {"addresses": ["192.0.2.200/30"]},
    "metrics-server": {},
    "victoria-metrics": {},
}
WORKER = {"labels": {"disk": "ssd"}, "taints": [{"key": "gpu", "value": "yes", "effect": "PreferNoSchedule"}]}
DIRECTORY = "/WORKING-DIRECTORY"
"""Stands for the directory of the operator's files in their contents."""
TABLES = ("files", "dirs", "symlinks", "sysctls", "image_table")
_PLACEHOLDER = b"state"
"""The content of the files that simulated programs leave. Today's programs leave their own."""
_RECREATED = ("Pod", "ReplicaSet", "Event", "Lease", "MasterLease", "CertificateSigningRequest")
"""The kinds that the controllers create again, or that a cluster soon deletes."""


def record() -> dict[str, Any]:
    from kubeboot.pki import build

    certificate = build.certificate

    def lasting(*arguments: Any, **options: Any) -> bytes:
        """The simulated controller manager would sign a kubelet's certificate for a year."""
        return certificate(*arguments, **{**options, "days": DAYS})

    with mock.patch.object(build, "certificate", lasting):
        return _record_up() if Path("tests/fakes/datacentre").exists() else _record_init_and_join()


def _record_up() -> dict[str, Any]:
    """Run `up` with addresses, which saves a Cluster file and a kubeconfig."""
    from tests.fakes.datacentre.centre import DataCentre

    centre, names = DataCentre(), ("cp-1", "cp-2", "cp-3", "w-1")
    fresh = {name: _tables(centre[name]) for name in names}
    config = centre.config("", **SETTINGS, addons=ADDONS)
    machines = " ".join(f"--{'worker' if name == 'w-1' else 'control-plane'} {name}" for name in names)
    centre.run(f"up {machines} --config {config}").require_success()
    centre.run_timers()
    store = centre.cluster_of("cp-1")
    entries = [entry for table in store.tables.values() for entry in table.values()]
    return {
        "machines": {name: _machine(centre[name], fresh[name]) for name in names},
        "members": list(store.members.values()),
        "objects": [{"object": e.obj, "key": e.key} for e in entries if e.obj["kind"] not in _RECREATED],
        "saved": {
            name: Path(centre.directory, name).read_text().replace(centre.directory, DIRECTORY)
            for name in ("cluster.yaml", "kubeconfig")
        },
    }


def _record_init_and_join() -> dict[str, Any]:
    """Run the plans of `init` and `join` of a commit whose fakes cannot run command lines."""
    from kubeboot.plan import init, join, node

    from kubeboot.config.spec import ClusterSpec
    from kubeboot.kube import facts
    from kubeboot.pki import build
    from kubeboot.steps import tokens
    from tests.sim import commands

    def spec_of(settings: object) -> Any:
        return ClusterSpec.model_validate_json(json.dumps(settings))

    def run(plan: Any, world: Any) -> None:
        failures = commands.go(plan, world).failures
        assert not failures, failures

    applied: dict[str, Any] = {}
    plane, spec = _world("cp-1", 1, None, applied), spec_of(SETTINGS)
    fresh, source = _tables(plane.host), _source(spec.kubernetes_version)
    settings = node.settings(spec, plane.host.facts(), "control_plane")
    plan = init.plan(spec, settings, source, tokens.steps(settings, commands.TOKEN))
    run(plan, plane)

    authority = build.Pair(*(plane.host.read(f"/etc/kubernetes/pki/ca.{half}") for half in ("crt", "key")))
    worker = _world("w-1", 2, authority, applied)
    worker.api.objects |= plane.api.objects
    cluster = facts.read(worker.api, authority.certificate)
    cluster = dataclasses.replace(cluster, control_planes=((settings.address, 6443),))
    spec, fresh_worker = join.cluster_spec(spec_of({"node": WORKER}), cluster), _tables(worker.host)
    plan = join.plan(spec, node.settings(spec, worker.host.facts(), "worker"), source, cluster)
    run(plan, worker)

    # The only Secret is the bootstrap token, which expires after a day.
    objects = [each for each in worker.api.objects.values() if each["kind"] not in (*_RECREATED, "Secret")]
    hosts = [
        {"name": world.host.name, "role": role, "address": world.host.facts().default_source}
        for world, role in ((plane, "control-plane"), (worker, "worker"))
    ]
    hosts[1] |= WORKER
    written = {"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", **SETTINGS, "hosts": hosts}
    return {
        "machines": {"cp-1": _machine(plane.host, fresh), "w-1": _machine(worker.host, fresh_worker)},
        "members": [{"ID": "1", "name": "cp-1", "peerURLs": [f"https://{settings.address}:2380"]}],
        "objects": [{"object": each, "applied": applied.get(_name(each))} for each in objects],
        "saved": {"cluster.yaml": json.dumps(written)},
    }


def _world(name: str, number: int, signer: Any, applied: dict[str, Any]) -> Any:
    """Return a machine with the data centre's facts, on which only kubeboot leaves files."""
    from kubeboot.kube.api import FIELD_MANAGER
    from kubeboot.steps.first_pods import SUBNET, subnet

    from tests.fakes.dns import answer
    from tests.fakes.world import CGROUPS, World, _name_server

    pod_range = f"10.50.{number - 1}.0/24"

    class Recorded(World):
        def furnish(self) -> None:
            pass

        def _leave(self, *paths: str, data: bytes = _PLACEHOLDER) -> None:
            if paths[0].startswith("/var/lib/containerd"):
                super()._leave(paths[0])
            elif data != _PLACEHOLDER:
                super()._leave(*paths, data=data)

        def _register(self) -> None:
            if not self._exists("v1", "Node", name):
                self.api.put(_new_node(self.host))
            super()._register()
            node = self.api.get("v1", "Node", name)
            if "podCIDR" in node["spec"]:
                self.api.put(
                    {**node, "spec": {**node["spec"], "podCIDR": pod_range, "podCIDRs": [pod_range]}}
                )

        def _flannel(self) -> None:
            self._leave(SUBNET, data=subnet(SETTINGS["networking"]["podSubnet"], pod_range, 1450).encode())
            super()._flannel()

        def _pods(self) -> None:
            super()._pods()
            self.host.nft = [table for table in self.host.nft if table != ("ip", "kube-proxy")]
            self.host.dirs.pop(CGROUPS, None)

    def name_server() -> Any:
        with mock.patch("tests.fakes.world.answer", lambda _: answer("10.97.0.1")):
            return _name_server()

    world = Recorded(name, signer, f"192.0.2.{10 + number}")
    world.host.dialers["10.97.0.10", 53] = name_server
    machine_id = hashlib.sha256(name.encode()).hexdigest()[:32]
    facts = {"machine_id": machine_id, "cpus": 2, "memory": 4 << 30, "nameservers": ("192.0.2.53",)}
    world.host.known_facts = dataclasses.replace(world.host.known_facts, **facts)
    apply = world.api.apply

    def note(obj: Any) -> Any:
        """This API server does not record who owns each field."""
        applied[_name(obj)] = {"manager": FIELD_MANAGER, "fields": obj}
        return apply(obj)

    world.api.apply = note
    return world


def _new_node(host: Any) -> dict[str, Any]:
    """Return the Node with the labels and taints that the kubelet's files give it."""
    from kubeboot import render

    flags = host.read("/var/lib/kubelet/kubeadm-flags.env").decode()
    own = dict(re.findall(r"[=,]([\w./-]+)=([\w-]*)", flags.partition("--node-labels")[2]))
    labels = {"kubernetes.io/hostname": host.name, "kubernetes.io/os": "linux", **own}
    taints = render.load(host.read("/var/lib/kubelet/config.yaml.d/10-kubeboot.conf")).get(
        "registerWithTaints"
    )
    meta, spec = {"name": host.name, "labels": labels}, {"taints": taints} if taints else {}
    return {"apiVersion": "v1", "kind": "Node", "metadata": meta, "spec": spec}


def _source(version: str) -> Any:
    """Return the commit's pinned artifacts, with the contents that the data centre gives them."""
    from kubeboot.artifacts import releases
    from kubeboot.artifacts.api import Binary, Catalog, Image
    from tests.fakes.source import FakeSource

    release = releases.release(version, "amd64")
    texts = {each.name: f"{each.name} {each.version}".encode() for each in release.executables}
    binaries = tuple(
        Binary(each.name, each.version, hashlib.sha256(text).hexdigest(), len(text), each.path)
        for each, text in zip(release.executables, texts.values(), strict=True)
    )
    images = tuple(
        Image(each.component, each.name, f"sha256:{hashlib.sha256(name).hexdigest()}", len(name))
        for each in release.pictures
        for name in (each.name.encode(),)
    )
    source = FakeSource()
    source.catalog = lambda: Catalog(release.kubernetes_version, release.arch, binaries, images)
    source.identity = lambda: release.kubernetes_version
    source.binary = lambda binary: iter((texts[binary.name],))
    source.image = lambda image: iter((image.name.encode(),))
    return source


def _name(obj: Any) -> str:
    return f"{obj['kind']} {obj['metadata'].get('namespace')}/{obj['metadata']['name']}"


def _tables(host: Any) -> dict[str, Any]:
    return {name: copy.copy(getattr(host, name)) for name in TABLES} | {"units": dict(host.systemd.units)}


def _machine(host: Any, fresh: dict[str, Any]) -> dict[str, Any]:
    tables = _tables(host)
    assert all(fresh[name].keys() <= table.keys() for name, table in tables.items()), "a removal is not kept"
    changed = {
        name: {key: value for key, value in table.items() if fresh[name].get(key) != value}
        for name, table in tables.items()
    }
    changed["files"] = {path: file for path, file in changed["files"].items() if file.data != _PLACEHOLDER}
    facts = {"address": host.known_facts.default_source, "machine_id": host.known_facts.machine_id}
    return _encode(facts | changed | {"modules": sorted(host.modules), "nft": host.nft})


def _encode(value: Any) -> Any:
    """Convert a value to JSON data. A dataclass loses the fields that have their defaults."""
    if dataclasses.is_dataclass(value):
        fields = ((each, getattr(value, each.name)) for each in dataclasses.fields(value))
        return {field.name: _encode(each) for field, each in fields if each != field.default}
    if isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return {"base64": base64.b64encode(value).decode()}
    if isinstance(value, dict):
        return {key: _encode(each) for key, each in value.items()}
    return list(map(_encode, value)) if isinstance(value, list | tuple) else value


def main(commit: str) -> None:
    from tests.e2e.support import earlier

    tree, script = earlier.source(commit), Path(__file__).resolve()
    env = {**os.environ, "PYTHONPATH": earlier.python_path(tree)}
    run = subprocess.run((sys.executable, script), cwd=tree, env=env, check=True, stdout=subprocess.PIPE)
    script.with_name(f"{commit}.json.xz").write_bytes(lzma.compress(run.stdout, preset=9))


if __name__ == "__main__":
    if sys.argv[1:]:
        main(*sys.argv[1:])
    else:
        json.dump(record(), sys.stdout, indent=1)
