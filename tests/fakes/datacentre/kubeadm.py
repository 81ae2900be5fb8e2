"""Clusters as kubeadm creates them, for `adopt`.

The manifests and objects are kubeadm's own (tests/golden). The certificates and kubeconfigs come from a
kubeboot cluster on a copy of the data centre, because it has kubeadm's layout.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from kubeboot.artifacts import releases
from kubeboot.base import yaml_text
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.config import etcd_flags
from kubeboot.kube.objects import configmaps
from kubeboot.steps.objects import comparable
from tests.fakes import kubeadm_site, managed_fields
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.etcd import DATABASE, LOG
from tests.fakes.datacentre.machine import Machine
from tests.fakes.datacentre.programs import Balancer
from tests.fakes.datacentre.store import Store, plural
from tests.fakes.etcd import V2_REQUEST, log_of
from tests.fakes.site import ADDRESSES

_PKI = "/etc/kubernetes/pki"
_CONTROL_PLANE = "node-role.kubernetes.io/control-plane"


def create(centre: DataCentre, machines: Mapping[str, str], version: str, balancer: str = "") -> None:
    """Create a cluster on machines with these roles. `balancer` names the owner's load balancer, if any."""
    planes, dedicated = (
        [centre[name] for name in machines if machines[name] == role] for role in ("control-plane", "etcd")
    )
    if balancer:
        balance(centre, balancer, [each.name for each in planes])
    endpoint = f"{(centre[balancer] if balancer else planes[0]).address}:6443"
    config = centre.config(
        machines,
        profile="kubeadm",
        apiServer={"encryptSecrets": False},
        controlPlaneEndpoint=endpoint,
        loadBalancer={"mode": "external"},
    )
    donor = centre.fork()
    donor.run(f"up --config {config}").require_success()
    for name, role in machines.items():
        _install(centre[name], donor[name], version, is_node=role != "etcd")
    store = _create_etcd(centre, dedicated or planes, version)
    urls = [f"https://{each.address}:2379" for each in dedicated]
    for machine in planes:
        for name in kubeadm_site.COMPONENTS[1:]:
            text = _manifest(name, machine, version)
            machine.write(
                f"{MANIFEST_DIR}/{name}.yaml",
                (text.replace("https://127.0.0.1:2379", ",".join(urls)) if urls else text).encode(),
                0o600,
            )
    for name in machines:
        centre[name].start("kubelet")
    centre.wait()
    settings: dict[str, Any] = {**kubeadm_site._CLUSTER, "kubernetesVersion": version}
    if balancer:
        settings["controlPlaneEndpoint"] = endpoint
    if urls:
        client = {
            "certFile": f"{_PKI}/apiserver-etcd-client.crt",
            "keyFile": f"{_PKI}/apiserver-etcd-client.key",
        }
        settings["etcd"] = {"external": {"endpoints": urls, "caFile": f"{_PKI}/etcd/ca.crt", **client}}
    _create_objects(store, planes[0].content(f"{_PKI}/ca.crt"), endpoint, settings)
    for machine in planes:
        node = store.get("nodes", machine.name)
        meta = {"name": machine.name, "labels": {**node["metadata"]["labels"], _CONTROL_PLANE: ""}}
        store.ensure(
            "v1",
            "Node",
            meta,
            spec={**node["spec"], "taints": [{"key": _CONTROL_PLANE, "effect": "NoSchedule"}]},
        )
    centre.wait()


def balance(centre: DataCentre, balancer: str, servers: list[str]) -> None:
    """Let the owner's load balancer forward to the API servers on these machines."""
    centre[balancer].programs["balancer"] = Balancer(
        centre[balancer], tuple(centre[name].address for name in servers), "", {}
    )
    centre.invalidate()


def _install(machine: Machine, donor: Machine, version: str, *, is_node: bool) -> None:
    link = kubeadm_site.certificate.CURRENT_LINK
    donor.symlinks.setdefault(link, "")
    kubeadm_site._install(machine, donor)
    machine.write("/usr/bin/kubelet", f"kubelet {version}".encode(), 0o755)
    machine.write("/usr/bin/containerd", b"containerd v2.3.8", 0o755)
    machine.tool_versions["containerd"] = "2.3.8"
    machine.containerd_config = donor.content("/etc/containerd/config.toml").decode().partition("\n")[2]
    machine.write("/etc/containerd/config.toml", machine.containerd_config.encode())
    if not is_node:
        machine.remove(link)
        machine.write(kubeadm_site.DROP_IN, b"[Service]\nExecStart=\nExecStart=/usr/bin/kubelet\n")
    machine.enable("containerd")


def _with_images(text: str, version: str) -> str:
    for image in releases.find_release(version, "amd64").images:
        text = re.sub(rf"{re.escape(image.name.rpartition(':')[0])}:[\w.-]+", image.name, text)
    return text


def _manifest(name: str, machine: Machine, version: str) -> str:
    text = _with_images(kubeadm_site._recorded(name), version)
    return text.replace(ADDRESSES["cp-1"], machine.address).replace("cp-1", machine.name)


def _create_etcd(centre: DataCentre, machines: list[Machine], version: str) -> Store:
    store = Store(centre.next_number(), cluster_id=centre.next_number())
    first_request = V2_REQUEST if etcd_flags.etcd_minor(version) == "3.5" else b""
    for machine in machines:
        id = str(centre.next_number())
        store.members[id], centre.stores[id] = (
            {"ID": id, "peerURLs": [f"https://{machine.address}:2380"]},
            store,
        )
        machine.mkdir("/var/lib/etcd", 0o700)
        machine.leave(f"/var/lib/etcd/{LOG}", log_of(int(id), store.cluster_id) + first_request)
        machine.leave(f"/var/lib/etcd/{DATABASE}", id.encode())
        machine.write(f"{MANIFEST_DIR}/etcd.yaml", _manifest("etcd", machine, version).encode(), 0o600)
    return store


def _create_objects(store: Store, authority: bytes, endpoint: str, settings: dict[str, Any]) -> None:
    for recorded in kubeadm_site._objects(authority):
        text = re.sub(rf"{ADDRESSES['cp-1']}:\d+", endpoint, json.dumps(recorded))
        obj = json.loads(_with_images(text, settings["kubernetesVersion"]))
        if (obj["kind"], obj["metadata"]["name"]) == ("ConfigMap", configmaps.KUBEADM):
            obj["data"] = {configmaps.KUBEADM_KEY: yaml_text.dump(settings)}
        obj["metadata"]["managedFields"] = [
            managed_fields._entry("kubeadm", "Update", managed_fields._paths(comparable(obj, {})))
        ]
        store.put(plural(obj["kind"]), obj)
