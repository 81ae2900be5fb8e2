"""An in-memory machine that joins the cluster of cp-1 as an additional control plane.

Its etcd runs as a static pod, or as a standalone container that copies the data. It runs only if it is a
member, its manifest lists every member, and it has no data of another member. Its API server serves the
cluster's objects once that etcd is a voting member.
"""

from __future__ import annotations

import dataclasses
from typing import cast

from kubeboot.base.paths import MANIFEST_DIR, PKI_DIR
from kubeboot.components.etcd import prefill
from kubeboot.components.etcd.stacked_etcd import METRICS_PORT
from kubeboot.engine.step import CLUSTER, Target
from kubeboot.kube.clients.api import Api, NoApi
from kubeboot.kube.etcd.etcd_api import Member
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.pki import build
from tests.fakes.entries import File
from tests.fakes.etcd import FakeEtcd, log_of, member
from tests.fakes.world import State, World, said_ready

NAME, ADDRESS = "cp-2", "192.0.2.12"
MINE = MachineIdentity(NAME, addresses=(ADDRESS,))
DATA = "/var/lib/etcd/member/wal/0000000000000000-0000000000000000.wal"
"""The write-ahead log, which identifies the member that the data belongs to."""
MANIFEST = f"{MANIFEST_DIR}/etcd.yaml"


class LivingEtcd(FakeEtcd):
    """A FakeEtcd that advances the simulation after every change. cp-1 always responds."""

    def __init__(self, world: FurtherWorld) -> None:
        super().__init__(member(1))
        self.world = world

    def health_problem(self, member: Member) -> str | None:
        mine = member.has_peer(ADDRESS)
        return "connection refused" if mine and not self.world.etcd_runs() else super().health_problem(member)

    def _answer(self) -> None:
        self.world.turn()
        super()._answer()


class OwnServer:
    """The machine's own API server: the cluster's API while the server is running, otherwise unavailable."""

    def __init__(self, world: FurtherWorld) -> None:
        self._world = world
        self._none = NoApi()

    def __getattr__(self, name: str) -> object:
        return getattr(self._world.api if self._world.serves() else self._none, name)


class FurtherWorld(World):
    """A machine that is to join the cluster that was created on `first`."""

    def __init__(self, first: World) -> None:
        self.etcd = LivingEtcd(self)
        self.own_server = OwnServer(self)
        self.given = {
            path.removeprefix(f"{PKI_DIR}/"): file.data
            for path, file in first.host.files.items()
            if path.startswith(PKI_DIR)
        }
        super().__init__(NAME, build.KeyPair(self.given["ca.crt"], self.given["ca.key"]), ADDRESS)
        self.api.objects = dict(first.api.objects)

    def target(self, on: str) -> Target:
        """Return a Target that uses cp-1's API server for @cluster, and the machine's own otherwise."""
        return Target(self.host, self.api if on == CLUSTER else cast(Api, self.own_server), self.etcd)

    def sound(self) -> None:
        """Assert that all voting members respond, and that two local etcds do not compete for one port."""
        assert not (self.has("etcd") and self.copies())
        voters = [one for one in self.etcd.found if not one.learner]
        assert [one.label for one in voters if self.etcd.health_problem(one)] == []

    def cluster(self) -> dict[str, object]:
        """Return the etcd members and the Nodes."""
        members = [(one.name, one.peer_urls, one.learner) for one in self.etcd.found]
        return {"members": members, "nodes": [n["metadata"]["name"] for n in self.api.list("v1", "Node")]}

    def save(self) -> State:
        """Return the state, including the etcd members."""
        return dataclasses.replace(super().save(), members=self.etcd.members())

    def restore(self, state: State) -> None:
        """Restore a saved state, including the etcd members."""
        super().restore(state)
        self.etcd.found = list(state.members)

    def copies(self) -> bool:
        """Return whether etcd runs in the standalone container that copies the data."""
        return prefill.CONTAINER_ID in self.host.container_table

    def etcd_runs(self) -> bool:
        mine = MINE.find_member(self.etcd.found)
        data = self.host.files.get(DATA)
        started = self.has("etcd") or self.copies()
        return started and mine is not None and data is not None and data.data == log_of(int(mine.id))

    def serves(self) -> bool:
        mine = MINE.find_member(self.etcd.found)
        votes = mine is not None and not mine.learner and self.etcd_runs()
        return votes and self.has("kube-apiserver")

    def _kubelet(self) -> None:
        super()._kubelet()
        mine = MINE.find_member(self.etcd.found)
        if mine is not None and (self.has("etcd") or self.copies()):
            self._start(mine)
        if self.etcd_runs():
            self.host.dialers["127.0.0.1", METRICS_PORT] = said_ready
        else:
            self.host.dialers.pop(("127.0.0.1", METRICS_PORT), None)

    def _start(self, mine: Member) -> None:
        """Start etcd. Like the real etcd, a member without data needs every member in its manifest."""
        manifest = self.host.files[MANIFEST].data
        known = all(url.encode() in manifest for one in self.etcd.found for url in one.peer_urls)
        if known and DATA not in self.host.files:
            self._leave(DATA)
            self.host.files[DATA] = File(log_of(int(mine.id)), 0o600)
            self._leave_database()
        if self.etcd_runs() and not mine.name:
            started = dataclasses.replace(mine, name=NAME, client_urls=(f"https://{ADDRESS}:2379",))
            self.etcd.found = [started if one.id == mine.id else one for one in self.etcd.found]

    def _register(self) -> None:
        """Register the Node only if the local API server is running, because the kubelet connects to it."""
        if self.serves():
            self._mirror()
            super()._register()
