"""The operator's clusters and spare machines, and what the operator does to them without kubeboot."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from tests.fakes.datacentre import applications, earlier
from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.store import name_of, plural
from tests.model import facts, sites
from tests.model.commands import CONTROL_PLANE, ETCD, LB, WORKSTATION, Inventory
from tests.model.truth import Cluster

_SLOW_START = 30
"""Seconds. This is longer than a reboot."""


@dataclasses.dataclass
class Estate:
    centre: DataCentre
    clusters: list[Cluster] = dataclasses.field(default_factory=list)

    @classmethod
    def of(cls, topology: str, neighbour: str = "") -> Estate:
        estate = cls(sites.built(topology, neighbour))
        estate._describe(Cluster("a"), sites.TOPOLOGIES[topology])
        estate._deploy_slow_applications(estate.clusters[0])
        if neighbour:
            estate._describe(Cluster("b", sites.NEIGHBOURS[neighbour]), sites.TOPOLOGIES[neighbour])
        return estate

    def _describe(self, cluster: Cluster, topology: sites.Topology) -> None:
        cluster.members = topology.roles(cluster.label)
        cluster.wanted[facts.VERSION] = frozenset({facts.minor(topology.version)})
        cluster.has_cilium = topology.pod_network == "cilium"
        if topology.origin == "addresses":
            self.copy_saved_file(cluster)
        if topology.origin == "cloud-init":
            cluster.unlisted, cluster.is_converged = set(cluster.members), False
            cluster.has_user_data = True
            cluster.endpoint = (cluster.having(LB) or cluster.having(CONTROL_PLANE))[0]
        if topology.has_shared_endpoint:
            cluster.endpoint = sites.BALANCER if topology.by_kubeadm else sites.VIRTUAL_IP
        if topology.by_kubeadm:
            cluster.by_kubeadm, cluster.owners_etcd = True, frozenset(cluster.having(ETCD))
            cluster.is_managed = cluster.is_converged = topology.origin == "adoption"
            cluster.wanted.update({each.fact: frozenset({False}) for each in facts.SETTINGS})
        self.clusters.append(cluster)
        self.deploy(cluster, "shop")

    def new_cluster(self, name: str = "kubernetes", *, has_cilium: bool = False) -> Cluster:
        self.clusters.append(Cluster(chr(ord("a") + len(self.clusters)), name, has_cilium=has_cilium))
        return self.clusters[-1]

    def copy_saved_file(self, cluster: Cluster) -> None:
        cluster.saved_file = Path(self.centre.directory, cluster.label, "cluster.yaml").read_text()

    # --- machines ---

    @property
    def installed(self) -> list[str]:
        return [name for name in self.centre.machines if name not in (WORKSTATION, sites.BALANCER)]

    def install(self, name: str = "") -> str:
        """Install an operating system on this machine, or on a new one."""
        name = name or f"spare-{len(self.installed)}"
        sites.install(self.centre, name)
        for cluster in self.clusters:
            if name in cluster.members:
                cluster.write_off(name)
            cluster.remnants.discard(name)
        return name

    def spares(self, count: int) -> list[str]:
        """Return unused machines. Those that have left a cluster come first, as old files list them."""
        used = {name for cluster in self.clusters for name in cluster.machines}
        free = self.running(name for name in self.installed if name not in used)[:count]
        return free + [self.install() for _ in range(count - len(free))]

    def running(self, names: Iterable[str]) -> list[str]:
        return [name for name in names if not self.centre[name].unreachable]

    def switched_off(self, names: Iterable[str]) -> list[str]:
        return [name for name in names if self.centre[name].unreachable]

    def foreign(self, cluster: Cluster) -> set[str]:
        return {name for each in self.clusters if each is not cluster for name in each.machines}

    def strangers(self, cluster: Cluster) -> Inventory:
        """Return the running members of the other clusters."""
        others = (each for each in self.clusters if each is not cluster)
        return {name: each.members[name] for each in others for name in self.running(each.members)}

    # --- clusters ---

    def api_servers(self, cluster: Cluster) -> list[ApiServer]:
        machines = (self.centre[name] for name in cluster.having(CONTROL_PLANE))
        return [each for machine in machines for each in machine.running(ApiServer) if each.is_ready()]

    def is_calm(self, cluster: Cluster) -> bool:
        """Return whether the cluster exists, has all its machines, and has no unfinished change."""
        has_trouble = cluster.unfinished or self.switched_off(cluster.members)
        return bool(cluster.having(CONTROL_PLANE)) and not has_trouble

    def deploy(self, cluster: Cluster, name: str) -> None:
        """Create a Secret and a Deployment, which must exist from now on."""
        meta = {"name": name, "namespace": "default"}
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": meta, "data": {"key": "eA=="}}
        self._create(cluster, secret, applications.workload("Deployment", name, 2))

    def _deploy_slow_applications(self, cluster: Cluster) -> None:
        """They have no budget. The Deployment has more replicas than any cluster has workers at first."""
        database = applications.workload("StatefulSet", "db", 2, starts_in=_SLOW_START)
        self._create(cluster, database, applications.workload("Deployment", "api", 3, starts_in=_SLOW_START))
        self.centre.wait()

    def _create(self, cluster: Cluster, *objects: dict[str, Any]) -> None:
        for obj in objects:
            self.api_servers(cluster)[0].write(plural(obj["kind"]), obj)
            cluster.wanted[facts.exists(plural(obj["kind"]), name_of(obj))] = frozenset({True})
        self.centre.wait()

    def forget_identities(self) -> None:
        """Leave everything as the versions of kubeboot did that recorded no cluster ID."""
        earlier.forget_identities(self.centre)
        for cluster in self.clusters:
            cluster.is_converged, cluster.saved_file = False, ""
