"""What root on a worker, or the holder of a join token, can write to the cluster and report over SSH."""

from __future__ import annotations

import dataclasses
import functools
import json
import re
from collections.abc import Callable, Mapping
from typing import Any

import pytest
from yaml import YAMLError

from kubeboot.components.kubelet import certificate, kubelet_service
from kubeboot.engine import journal
from kubeboot.host.model import Link, Nic
from kubeboot.pki import build, pem
from tests.fakes.api import merge
from tests.fakes.datacentre import clusters
from tests.fakes.datacentre.boundary import replacing
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.copies import built_once
from tests.fakes.datacentre.kubelet import Kubelet
from tests.fakes.datacentre.machine import Machine
from tests.fakes.datacentre.programs import Crash, Program
from tests.fakes.datacentre.store import Store, name_of
from tests.fakes.entries import File
from tests.fleet import test_members as members

LABEL = "node-role.kubernetes.io/control-plane"
PKI = "/etc/kubernetes/pki"
ESCAPE = "\x1b[2J\x07"
STRANGERS = ("empty", "other-cp-1", "other-w-1")
SERVICE_ADDRESS = "10.96.0.1"
LAYOUTS = {
    "stacked": "cp-1 w-1",
    "dedicated": members.BY_HAND,
    "three": "cp-1 cp-2 cp-3 w-1",
    "kubeadm": "cp-1 w-1",
}
"""The machines that `up` has stored. In each layout, w-2 has joined with a token."""


@built_once
def _prepared(layout: str) -> DataCentre:
    if layout == "kubeadm":
        centre = clusters.by_kubeadm(f"{LAYOUTS[layout]} w-2").centre
    else:
        # The acts use one name for a host and its Node, whereas these differ in the shared clusters.
        centre = DataCentre()
        members.run(centre, "up", LAYOUTS[layout]).require_success()
        members.join(centre, "w-2")
    members.run(centre, "up", "other-cp-1 other-w-1", clusterName="other").require_success()
    centre.install("empty")
    return centre


@dataclasses.dataclass
class Scene:
    """A cluster whose `worker` has been broken into."""

    layout: str
    worker: str
    patches: dict[str, Any] = dataclasses.field(default_factory=dict)
    """The changes to Nodes and pods by name, which the intruder repeats whenever a kubelet reports."""
    lease: dict[str, str] = dataclasses.field(default_factory=dict)
    """What the worker writes into its Lease at each renewal."""

    def __post_init__(self) -> None:
        self.centre = _prepared(self.layout)
        self.store, self.machine = self.centre.cluster_of("cp-1"), self.centre[self.worker]

    @property
    def machines(self) -> str:
        return f"{LAYOUTS[self.layout]} w-2"

    def patch(self, name: str = "", resource: str = "nodes", **fields: object) -> None:
        name = name or self.worker
        self.patches[name] = merge(self.patches.get(name, {}), fields)
        if found := self.store.get(resource, name):
            self.store.put(resource, merge(found, self.patches[name]))

    def patch_pod(self, pod: Any, **fields: object) -> None:
        self.patch(name_of(pod), "pods", **fields)

    def own_pods(self) -> list[Any]:
        return [pod for pod in self.store.list("pods") if pod["spec"].get("nodeName") == self.worker]

    def list_balancers(self, data: Mapping[str, str]) -> None:
        namespace, _, name = members.BALANCERS.partition("/")
        listed = (self.store.get("configmaps", members.BALANCERS) or {}).get("data", {})
        self.store.ensure("v1", "ConfigMap", {"name": name, "namespace": namespace}, data={**listed, **data})

    def take_over(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Let kubelets report the intruder's changes, and damaged files crash the worker's programs."""
        put, report, renewal, start = Store.put, Kubelet.report, Kubelet._renewal, Program.__init__

        def put_patched(store: Store, resource: str, obj: Any, *more: Any) -> Any:
            patch = self.patches.get(name_of(obj)) if resource in ("nodes", "pods") else None
            return put(store, resource, merge(obj, patch) if patch else obj, *more)

        def report_patched(*arguments: Any) -> None:
            with replacing((Store, "put", put_patched)):
                report(*arguments)

        def renew(kubelet: Kubelet, *more: Any) -> dict[str, str]:
            return renewal(kubelet, *more) | (self.lease if kubelet.machine is self.machine else {})

        def start_or_crash(program: Program, machine: Machine, *more: Any) -> None:
            try:
                start(program, machine, *more)
            except (ValueError, TypeError, LookupError, AttributeError, RecursionError, YAMLError) as error:
                if machine is not self.machine:
                    raise
                raise Crash("it cannot read its files") from error

        monkeypatch.setattr(Kubelet, "report", report_patched)
        monkeypatch.setattr(Kubelet, "_renewal", renew)
        monkeypatch.setattr(Program, "__init__", start_or_crash)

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
    scene.list_balancers({address: json.dumps({**entry, "is_removed": False})})


def _address_of(place: str, scene: Scene) -> str:
    return str(scene.at(place)["addresses"][0]["address"])


def _victim(role: str, scene: Scene) -> Machine:
    """Return the last machine with this role, or else the first control plane."""
    names = [name for name in scene.machines.split() if name.startswith(f"{role}-") and name != scene.worker]
    return scene.centre[names[-1] if names else "cp-1"]


def invent_namesake(role: str, is_labelled: bool, scene: Scene) -> None:
    """Register a Node whose name is a real member's address."""
    invent_node(_victim(role, scene).address, "empty", is_labelled, scene)


def invent_double(role: str, scene: Scene) -> None:
    """Register a control plane with a real member's address and machine ID."""
    invent_node("cp-9", _victim(role, scene).name, True, scene)


def register_namesake(role: str, by_address: bool, scene: Scene) -> None:
    """List a load balancer under a real member's name or address."""
    victim = _victim(role, scene)
    register_balancer(victim.address if by_address else victim.name, "empty", scene)


def claim_address(place: str, scene: Scene) -> None:
    """Report an address in --node-ip, in the Node and on an interface."""
    address, flags = _address_of(place, scene), scene.machine.content(kubelet_service.FLAGS)
    flags = re.sub(rb"--node-ip=[^ \"]*", b"", flags).replace(b'="', f'="--node-ip={address} '.encode(), 1)
    scene.write(kubelet_service.FLAGS, flags)
    scene.patch(status={"addresses": scene.at(place)["addresses"]})
    report("nics", (*scene.machine.known_facts.nics, Nic("kube-ipvs0", (f"{address}/32",))), scene)
    scene.machine.link_table["kube-ipvs0"] = Link("kube-ipvs0", "dummy", addresses=(f"{address}/32",))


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
    **{f"claims {place}": _partial(claim_address, place) for place in (SERVICE_ADDRESS, "cp-1")},
    **{
        name.format(role): act
        for role in ("cp", "e", "lb", "w")
        for name, act in {
            "worker named by the address of {}-N": _partial(invent_namesake, role, False),
            "control plane named by the address of {}-N": _partial(invent_namesake, role, True),
            "double of {}-N": _partial(invent_double, role),
            "balancer named {}-N": _partial(register_namesake, role, False),
            "balancer named by the address of {}-N": _partial(register_namesake, role, True),
        }.items()
    },
}
