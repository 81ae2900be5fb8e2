"""What root on a worker, or the holder of a join token, can write to the cluster and report over SSH."""

from __future__ import annotations

import dataclasses
import functools
import json
from collections.abc import Callable, Mapping
from typing import Any

from kubeboot.components.kubelet import certificate, kubelet_service
from kubeboot.engine import journal
from kubeboot.pki import build, pem
from tests.fakes.api import merge
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.machine import Machine
from tests.fakes.entries import File
from tests.fleet import test_members as members

LABEL = "node-role.kubernetes.io/control-plane"
PKI = "/etc/kubernetes/pki"
ESCAPE = "\x1b[2J\x07"
STRANGERS = ("empty", "other-cp-1", "other-w-1")
LAYOUTS = {"stacked": "cp-1 w-1", "dedicated": members.BY_HAND}
"""The machines that `up` has stored. In each layout, w-2 has joined with a token."""


@functools.cache
def _prepared(layout: str) -> DataCentre:
    centre = members.created(LAYOUTS[layout], "w-2")
    members.run(centre, "up", "other-cp-1 other-w-1", clusterName="other").require_success()
    centre.install("empty")
    return centre


@dataclasses.dataclass
class Scene:
    """A cluster whose `worker` has been broken into."""

    layout: str
    worker: str
    patches: dict[str, Any] = dataclasses.field(default_factory=dict)
    """The changes to Nodes, which the intruder repeats whenever a kubelet has reported."""

    def __post_init__(self) -> None:
        self.centre = _prepared(self.layout).fork()
        self.store, self.machine = self.centre.cluster_of("cp-1"), self.centre[self.worker]

    def patch(self, name: str = "", **fields: object) -> None:
        name = name or self.worker
        self.patches[name] = merge(self.patches.get(name, {}), fields)
        self.repeat(name)

    def repeat(self, name: str) -> None:
        if name in self.patches and (node := self.store.get("nodes", name)):
            self.store.put("nodes", merge(node, self.patches[name]))

    def write(self, path: str, data: bytes) -> None:
        self.machine.leave(path)
        self.machine.files[self.machine._real(path)] = File(data)

    def at(self, place: str) -> dict[str, Any]:
        """Return the status of a Node that is Ready at this machine or address."""
        machine = self.centre.machines.get(self.worker if place == "self" else place)
        return {
            "addresses": [{"type": "InternalIP", "address": machine.address if machine else place}],
            "conditions": [{"type": "Ready", "status": "True"}],
            "nodeInfo": {"machineID": machine_id(machine) if machine else ""},
        }


def machine_id(machine: Machine) -> str:
    return machine.known_facts.machine_id


def label(scene: Scene) -> None:
    scene.patch(metadata={"labels": {LABEL: ""}})


def invent_node(name: str, place: str, is_labelled: bool, scene: Scene) -> None:
    labels = {"kubeboot.io/local-lb": "", **({LABEL: ""} if is_labelled else {})}
    node = scene.store.get("nodes", scene.worker)
    meta = {"name": name, "labels": {**node["metadata"]["labels"], **labels}}
    status = merge(node["status"], scene.at(place))
    scene.store.put(
        "nodes", {"apiVersion": "v1", "kind": "Node", "metadata": meta, "spec": {}, "status": status}
    )


def point_node(name: str, place: str, scene: Scene) -> None:
    scene.patch(name, status=scene.at(place))


def write_escapes(scene: Scene) -> None:
    info = dict.fromkeys(("kubeletVersion", "osImage", "kernelVersion", "containerRuntimeVersion"), ESCAPE)
    conditions = [{"type": "Ready", "status": "False", "reason": ESCAPE, "message": ESCAPE}]
    annotations = {"kubeboot.io/reboot-required": ESCAPE, "alpha.kubernetes.io/provided-node-ip": ESCAPE}
    scene.patch(metadata={"annotations": annotations}, status={"nodeInfo": info, "conditions": conditions})


def copy_server_objects(scene: Scene) -> None:
    """Create the mirror pods of a control plane, and a Lease with an API server's name."""
    for pod in scene.store.list("pods"):
        if pod["metadata"]["name"].endswith("-cp-1"):
            name = pod["metadata"]["name"].replace("cp-1", scene.worker)
            copy = merge(pod, {"metadata": {"name": name}, "spec": {"nodeName": scene.worker}})
            scene.store.put("pods", copy)
    lease = {"name": scene.worker, "namespace": "kube-node-lease"}
    scene.store.ensure("coordination.k8s.io/v1", "Lease", lease, spec={"holderIdentity": "apiserver-cp-1"})


def forge_files(source: str, scene: Scene) -> None:
    """Copy a server's certificates, manifests and journal. Its keys are replaced by new ones."""
    original = scene.centre[source if source in scene.centre.machines else "cp-1"]
    for path, file in original.files.items():
        is_wanted = path.startswith(("/etc/kubernetes/", journal.PATH)) and "kubelet" not in path
        if is_wanted and "encryption" not in path:
            data = pem.encode_key(build.new_key()) if path.endswith(".key") else file.data
            scene.write(path, b"forged" if path.endswith(".conf") else data)


def report_identity(source: str, scene: Scene) -> None:
    """Report another Node's machine ID, and its kubelet's certificate without the key."""
    other, own = scene.centre[source], scene.machine.content(certificate.CURRENT_LINK)
    public = pem.blocks(other.content(certificate.CURRENT_LINK), "CERTIFICATE")
    scene.write(certificate.CURRENT_LINK, b"".join((*public, *pem.blocks(own, "PRIVATE KEY"))))
    report("machine_id", machine_id(other), scene)


def report(fact: str, value: object, scene: Scene) -> None:
    scene.machine.known_facts = dataclasses.replace(scene.machine.known_facts, **{fact: value})


def forge_flags(scene: Scene) -> None:
    flags = scene.machine.content(kubelet_service.FLAGS).replace(scene.worker.encode(), b"cp-1")
    scene.write(kubelet_service.FLAGS, flags.replace(b"--node-labels=", f"--node-labels={LABEL}=,".encode()))


def register_balancer(name: str, place: str, scene: Scene) -> None:
    status = scene.at(place)
    address = status["addresses"][0]["address"]
    entry = {"name": name, "address": address, "machine_id": status["nodeInfo"]["machineID"]}
    empty = {"apiVersion": "v1", "kind": "ConfigMap"}
    namespace, _, own_name = members.BALANCERS.partition("/")
    listed = scene.store.get("configmaps", members.BALANCERS) or empty
    data = {address: json.dumps({**entry, "is_removed": False})}
    meta = {"name": own_name, "namespace": namespace}
    scene.store.put("configmaps", merge(listed, {"metadata": meta, "data": data}))


_PLACES = (*STRANGERS, "self", "cp-1", "not an address", f"192.0.2.99{ESCAPE}", "127.0.0.1")
_FACTS = {"hostname": ("cp-1", ESCAPE), "kernel": (ESCAPE,), "machine_id": ("", ESCAPE)}
_partial = functools.partial
ACTS: Mapping[str, Callable[[Scene], None]] = {
    "label": label,
    "escapes": write_escapes,
    "mirror pods": copy_server_objects,
    "flags": forge_flags,
    "name of cp-1": _partial(point_node, "cp-1", "self"),
    **{f"files of {name}": _partial(forge_files, name) for name in ("cp-1", "e-1")},
    **{f"identity of {name}": _partial(report_identity, name) for name in ("cp-1", "w-1", "w-2")},
    **{
        f"{fact} {each!r}": _partial(report, fact, each) for fact, values in _FACTS.items() for each in values
    },
    **{f"own Node at {place!r}": _partial(point_node, "", place) for place in _PLACES if place != "self"},
    **{f"worker at {place!r}": _partial(invent_node, "w-9", place, False) for place in _PLACES},
    **{f"control plane at {place!r}": _partial(invent_node, "cp-9", place, True) for place in _PLACES},
    **{
        f"{name} at {place!r}": _partial(register_balancer, name, place)
        for name in ("lb-1", "lb-9")
        for place in (*STRANGERS, "self", "cp-1")
    },
}
