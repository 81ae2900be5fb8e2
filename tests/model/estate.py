"""What the operator has and knows: clusters, their inventories and backups, and the owner of each machine."""

from __future__ import annotations

import copy
import dataclasses
import functools

from tests.fakes.datacentre import earlier, kubeadm
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre, roles

CONTROL_PLANE = "control-plane"
OWN_FILES = {
    "/var/lib/etcd-snapshots/before-upgrade.backup": b"a backup",
    "/var/lib/etcd-snapshots/before-v1.30.0.db": b"a snapshot of another cluster",
    "/opt/local-path-provisioner/volume/orders": b"the data of a pod",
    "/opt/cni/bin/theirs": b"a plugin",
    "/usr/local/bin/deploy": b"a script",
}
"""The operator's files on every machine."""
Inventory = dict[str, str]
"""Roles by machine name. It is never modified."""


@dataclasses.dataclass(frozen=True)
class Topology:
    machines: str
    version: str = "v1.36.8"
    by_kubeadm: bool = False
    is_adopted: bool = True
    has_shared_endpoint: bool = False
    """A virtual IP, or the owner's load balancer if kubeadm created the cluster."""


TOPOLOGIES = {
    "small": Topology("cp-1 w-1"),
    "old": Topology("cp-1 w-1 w-2", "v1.35.12"),
    "stacked": Topology("cp-1 cp-2 cp-3 w-1"),
    "virtual IP": Topology("cp-1 cp-2 cp-3 w-1", has_shared_endpoint=True),
    "dedicated": Topology("cp-1 e-1 e-2 e-3 lb-1 w-1"),
    "small dedicated": Topology("cp-1 e-1 w-1"),
    "adopted": Topology("cp-1 w-1 w-2", by_kubeadm=True),
    "adopted stacked": Topology("cp-1 cp-2 cp-3 w-1", by_kubeadm=True, has_shared_endpoint=True),
    "adopted external etcd": Topology("cp-1 e-1 w-1", by_kubeadm=True),
    "kubeadm": Topology("cp-1 w-1", by_kubeadm=True, is_adopted=False),
}
NEIGHBOURS = ("small", "small dedicated")


@dataclasses.dataclass(eq=False)
class Cluster:
    name: str
    inventories: list[Inventory]
    """The last one is current."""
    backups: list[str] = dataclasses.field(default_factory=list)
    snapshots: list[str] = dataclasses.field(default_factory=list)
    revoked: set[str] = dataclasses.field(default_factory=set)
    """The user names of the revoked personal kubeconfigs."""
    balancer: str = ""
    by_kubeadm: bool = False
    is_managed: bool = True
    is_sound: bool = True
    """No machine is lost and no command is unfinished, so a command has no excuse to fail halfway."""
    is_converged: bool = True
    """The plan is empty."""

    @property
    def machines(self) -> Inventory:
        return self.inventories[-1]

    def having(self, *wanted: str) -> list[str]:
        return [name for name, role in self.machines.items() if role in wanted]

    def without(self, *names: str) -> Inventory:
        return {name: role for name, role in self.machines.items() if name not in names}


@dataclasses.dataclass
class Estate:
    centre: DataCentre
    clusters: list[Cluster] = dataclasses.field(default_factory=list)
    owners: dict[str, Cluster] = dataclasses.field(default_factory=dict)
    unmanaged: set[str] = dataclasses.field(default_factory=set)
    """The etcd machines that their owner runs without kubeboot."""
    installed: list[str] = dataclasses.field(default_factory=list)

    def fork(self) -> Estate:
        return copy.deepcopy(self, {id(self.centre): self.centre.fork()})

    def install(self, name: str) -> str:
        machine = self.centre.install(name)
        for path, data in OWN_FILES.items():
            machine.leave(path, data)
        self.owners.pop(name, None)
        self.installed.append(name)
        return name

    def spares(self, count: int) -> list[str]:
        """Return unused machines. Those that have left a cluster come first, as old inventories list them."""
        used = {*self.owners, *(name for cluster in self.clusters for name in cluster.machines)}
        free = [
            name
            for name in dict.fromkeys(self.installed)
            if name not in used and not self.centre[name].unreachable
        ][:count]
        return free + [self.install(f"spare-{len(self.installed)}") for _ in range(count - len(free))]

    def config(self, cluster: Cluster, machines: Inventory | None = None, **settings: object) -> str:
        file = self.centre.config(machines or cluster.machines, clusterName=cluster.name, **settings)
        return f"--config {file}"

    def create(self, prefix: str, name: str, topology: Topology) -> None:
        centre = self.centre
        machines = {self.install(f"{prefix}-{each}"): role for each, role in roles(topology.machines).items()}
        cluster = Cluster(name, [machines], by_kubeadm=topology.by_kubeadm)
        self.clusters.insert(0, cluster)
        self.owners |= dict.fromkeys(machines, cluster)
        if topology.by_kubeadm:
            cluster.balancer = "balancer" if topology.has_shared_endpoint else ""
            cluster.is_managed = cluster.is_converged = topology.is_adopted
            self.unmanaged |= set(cluster.having("etcd"))
            kubeadm.create(centre, machines, topology.version, cluster.balancer)
            if topology.is_adopted:
                centre.run(f"adopt --yes {self.config(cluster)}").require_success()
        else:
            balancer = {"virtualIP": {"address": "192.0.2.200"}} if topology.has_shared_endpoint else {}
            centre.run(
                f"up {self.config(cluster, kubernetesVersion=topology.version, loadBalancer=balancer)}"
            ).require_success()
        self._deploy(cluster)

    def _deploy(self, cluster: Cluster) -> None:
        server = self.centre[cluster.having(CONTROL_PLANE)[0]].programs["kube-apiserver"]
        meta = {"name": "shop", "namespace": "default"}
        template = {
            "metadata": {"labels": {"app": "shop"}},
            "spec": {"containers": [{"name": "main", "image": "shop:1"}]},
        }
        server.write(
            "secrets", {"apiVersion": "v1", "kind": "Secret", "metadata": meta, "data": {"key": "eA=="}}
        )
        server.write(
            "deployments",
            {
                "apiVersion": "apps/v1",
                "kind": "Deployment",
                "metadata": meta,
                "spec": {"replicas": 2, "template": template},
            },
        )
        self.centre.wait()

    def forget_identities(self) -> None:
        """Leave everything as the versions of kubeboot did that recorded no cluster ID."""
        earlier.forget_identities(self.centre)
        for cluster in self.clusters:
            cluster.is_converged = False


@functools.cache
def _created(neighbour: str, topology: str = "") -> Estate:
    if topology:
        estate = _created(neighbour).fork()
        estate.create("a", "kubernetes", TOPOLOGIES[topology])
    else:
        estate = Estate(DataCentre())
        estate.create("b", "kubernetes" if neighbour == NEIGHBOURS[0] else "staging", TOPOLOGIES[neighbour])
    return estate


@functools.cache
def starting_state(topology: str, neighbour: str, has_identities: bool) -> Estate:
    """Return two running clusters, each with a backup. The result is shared, so fork it."""
    estate = _created(neighbour, topology).fork()
    if not has_identities:
        estate.forget_identities()
    for index, cluster in enumerate(estate.clusters):
        if cluster.is_managed:
            cluster.backups.append(f"first-{index}.backup")
            estate.centre.run(
                f"backup create {cluster.backups[0]} {PASSPHRASE} {estate.config(cluster)}"
            ).require_success()
    return estate
