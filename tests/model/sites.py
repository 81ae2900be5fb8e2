"""The data centres in which sequences begin. Each is built once, and then forked."""

from __future__ import annotations

import dataclasses
from pathlib import Path

from kubeboot.base import yaml_text
from tests.fakes.datacentre import kubeadm
from tests.fakes.datacentre.centre import DataCentre, Result, roles
from tests.fakes.datacentre.copies import built_once

OWN_FILES = {
    "/var/lib/etcd-snapshots/before-upgrade.backup": b"a backup",
    "/var/lib/etcd-snapshots/before-v1.30.0.db": b"a snapshot of another cluster",
    "/opt/local-path-provisioner/pvc-1_shop_data/orders": b"the data of a pod",
    "/opt/cni/bin/theirs": b"a plugin",
    "/usr/local/bin/deploy": b"a script",
}
"""The operator's files on every machine."""
VIRTUAL_IP = "192.0.2.200"
BALANCER = "balancer"
"""The machine with the owner's load balancer."""


@dataclasses.dataclass(frozen=True)
class Topology:
    machines: str
    origin: str = "file"
    """`up` with a `file` or with `addresses`, `cloud-init`, `kubeadm`, or an `adoption`."""
    version: str = "v1.36.8"
    has_shared_endpoint: bool = False
    """A virtual IP, or the owner's load balancer if kubeadm created the cluster."""
    weight: int = 1
    """Small clusters are drawn more often, because they cost less."""
    pod_network: str = "flannel"

    @property
    def by_kubeadm(self) -> bool:
        return self.origin in ("kubeadm", "adoption")

    def roles(self, prefix: str) -> dict[str, str]:
        return {f"{prefix}-{name}": role for name, role in roles(self.machines).items()}


TOPOLOGIES = {
    "small": Topology("cp-1 w-1", "addresses", weight=6),
    "old": Topology("cp-1 w-1 w-2", "addresses", "v1.35.12"),
    "stacked": Topology("cp-1 cp-2 cp-3 w-1", "addresses", weight=2),
    "virtual IP": Topology("cp-1 cp-2 cp-3 w-1", has_shared_endpoint=True),
    "dedicated": Topology("cp-1 e-1 e-2 e-3 lb-1 w-1"),
    "small dedicated": Topology("cp-1 e-1 w-1", weight=2),
    "unattended": Topology("cp-1 w-1 w-2", "cloud-init"),
    "unattended with load balancer": Topology("cp-1 lb-1 w-1", "cloud-init", weight=4),
    "adopted": Topology("cp-1 w-1 w-2", "adoption"),
    "adopted stacked": Topology("cp-1 cp-2 cp-3 w-1", "adoption", has_shared_endpoint=True),
    "adopted external etcd": Topology("cp-1 e-1 w-1", "adoption"),
    "kubeadm": Topology("cp-1 w-1", "kubeadm"),
}
WITH_CILIUM = {
    name: f"{name} with Cilium"
    for name, each in TOPOLOGIES.items()
    if not each.by_kubeadm and "lb-" not in each.machines
}
"""The variant of each topology that can have Cilium. Other dice choose it, so it has no weight."""
TOPOLOGIES |= {
    variant: dataclasses.replace(TOPOLOGIES[name], weight=0, pod_network="cilium")
    for name, variant in WITH_CILIUM.items()
}
NEIGHBOURS = {"small": "kubernetes", "small dedicated": "staging"}
"""The topologies of the second cluster, and its name. The first one is always named `kubernetes`."""


@built_once
def built(topology: str, neighbour: str) -> DataCentre:
    """Return a data centre with the clusters `a` and `b`. An empty topology omits that cluster."""
    if not (topology or neighbour):
        return DataCentre(has_ipv6=True)
    centre = built("", neighbour if topology else "")
    if topology:
        _create(centre, "a", "kubernetes", TOPOLOGIES[topology])
    else:
        _create(centre, "b", NEIGHBOURS[neighbour], TOPOLOGIES[neighbour])
    return centre


def install(centre: DataCentre, name: str) -> None:
    machine = centre.install(name)
    for path, data in OWN_FILES.items():
        machine.leave(path, data)


def address_options(centre: DataCentre, machines: dict[str, str]) -> str:
    return " ".join(f"--{role} {centre[name].address}" for name, role in machines.items())


def _create(centre: DataCentre, prefix: str, name: str, topology: Topology) -> None:
    machines, version = topology.roles(prefix), topology.version
    for each in machines:
        install(centre, each)
    if topology.by_kubeadm:
        kubeadm.create(centre, machines, version, BALANCER if topology.has_shared_endpoint else "")
    network = (
        {} if topology.pod_network == "flannel" else {"networking": {"podNetwork": topology.pod_network}}
    )
    match topology.origin:
        case "adoption":
            centre.run(f"adopt --yes --config {centre.config(machines)}").require_success()
        case "addresses":
            options = f"{address_options(centre, machines)} --kubernetes-version {version}"
            options += f" --pod-network {topology.pod_network}" if network else ""
            centre.run(f"up {options} --save-to {prefix}").require_success()
        case "cloud-init":
            _boot_unattended(centre, machines, version, **network)
        case "file":
            balancer = {"virtualIP": {"address": VIRTUAL_IP}} if topology.has_shared_endpoint else {}
            file = centre.config(
                machines, clusterName=name, kubernetesVersion=version, loadBalancer=balancer, **network
            )
            centre.run(f"up --config {file}").require_success()


def _boot_unattended(centre: DataCentre, machines: dict[str, str], version: str, **settings: object) -> None:
    addresses = {role: centre[name].address for name, role in machines.items()}
    file = centre.config(
        {},
        kubernetesVersion=version,
        controlPlaneEndpoint=addresses.get("lb", addresses["control-plane"]),
        loadBalancer={"mode": "machines" if "lb" in addresses else "local"},
        node={"advertiseAddress": addresses["control-plane"]},
        **settings,
    )
    centre.run(f"cloud-init --token-ttl 0 --config {file}").require_success()
    documents = {"control-plane": "first-control-plane", "lb": "load-balancer", "worker": "worker"}
    for name, role in machines.items():
        boot(centre, name, documents[role]).require_success()


def boot(centre: DataCentre, name: str, document: str) -> Result:
    """Do the work of the first-boot script, for which the data centre has no shell."""
    user_data = Path(centre.directory, f"user-data/{document}.yaml")
    files = {
        Path(each["path"]).name: each["content"]
        for each in yaml_text.load(user_data.read_text())["write_files"]
    }
    for file, content in files.items():
        centre.write(file, content)
        if file.startswith("ca."):
            centre[name].write(f"/etc/kubernetes/pki/{file}", content.encode())
    line = next(each for each in files["run.sh"].splitlines() if each.startswith("kubeboot "))
    result = centre.run(line.removeprefix("kubeboot "), on=name)
    for file in files:
        Path(centre.directory, file).unlink()
    return result
