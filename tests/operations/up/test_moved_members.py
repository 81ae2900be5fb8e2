"""A site whose control planes have new addresses: what `up` does before etcd has quorum, or refuses."""

from __future__ import annotations

import contextlib
import dataclasses
import io
import threading
from typing import Any

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.cluster.machine import cluster_access
from kubeboot.components.etcd import local_member
from kubeboot.components.etcd.external_etcd import EnsureEtcdServers
from kubeboot.engine.events import HostFinished
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery.machine_state import ControlPlaneState
from kubeboot.fleet.discovery.moved_together import MovedTogether
from kubeboot.fleet.runs import health
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host.model import Facts, Nic
from kubeboot.inventory.model import Machine
from kubeboot.kube.etcd import etcd_snapshot
from kubeboot.operations.up import moved_members
from kubeboot.steps.restarts import API_SERVER
from tests.fakes.etcd import FakeEtcd, log_of, manifest, member
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

MEMBERS = (member(1), member(2), member(3))


def state(number: int, address: str, member_id: int = 0) -> ControlPlaneState:
    host: Any = FakeHost(f"cp-{number}")
    text = manifest("registry.k8s.io/etcd:3.7.3-0").replace(b"cp-1", f"cp-{number}".encode())
    path = local_member.manifest_path("etcd")
    host.write(path, text.replace(b"192.0.2.11", f"192.0.2.1{number}".encode()))
    host.write("/var/lib/etcd/member/wal/0-0.wal", log_of(member_id or number))
    host.write("/var/lib/etcd/member/snap/db", b"")
    facts = Facts(host.name, nics=(Nic("eth0", (f"{address}/24",)),))
    machine = ConnectedMachine(Machine(host.name, frozenset({"control_plane"}), address=address), host, facts)
    return ControlPlaneState(machine, {}, True, False, announced=f"192.0.2.1{number}")


@dataclasses.dataclass
class Site:
    """A fake site with its etcd, which records what was run on each machine."""

    etcd: FakeEtcd = dataclasses.field(default_factory=lambda: FakeEtcd(*MEMBERS))
    runs: list[tuple[str, str]] = dataclasses.field(default_factory=list)
    urls: tuple[str, ...] = ()
    """The etcd URLs that an API server is configured with."""

    def run(self, runner: TaskRunner, task: Task, stage: str) -> HostFinished:
        self.runs.append((task.name, task.plan.steps[-1].id))
        self.urls = next((s.urls for s in task.plan.steps if isinstance(s, EnsureEtcdServers)), self.urls)
        if task.plan.steps[0].id == "moved/members":
            with contextlib.suppress(AttributeError):
                for id, url in task.plan.steps[0].urls:  # type: ignore[attr-defined]
                    self._set(id, url)
        return HostFinished(task.name, "changed")

    def _set(self, id: str, url: str) -> None:
        with self.etcd.exclusively():
            self.etcd.set_peer_url(next(m for m in self.etcd.members() if m.id == id), url)

    def correct(self, *states: ControlPlaneState, clients: tuple[ControlPlaneState, ...] = ()) -> None:
        runner = TaskRunner(lambda event: None, threading.Event())
        moved = MovedTogether("they have moved", "start the others", states, clients)
        moved_members.correct(moved, runner)


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Site:
    made = Site()

    def stored(file: io.BufferedReader, path: str) -> etcd_snapshot.Membership:
        return etcd_snapshot.Membership(7, MEMBERS)

    monkeypatch.setattr(etcd_snapshot, "read_membership", stored)
    monkeypatch.setattr(cluster_access, "connect_etcd", lambda *_, **__: made.etcd)
    monkeypatch.setattr(TaskRunner, "run", lambda self, task, stage: made.run(self, task, stage))
    monkeypatch.setattr(health, "wait_for_api", lambda *_: None)
    return made


def test_members_start_together_and_their_peer_urls_are_updated_in_rounds(site: Site) -> None:
    places = {1: "192.0.2.12", 2: "192.0.2.11", 3: "192.0.2.63"}
    site.correct(*(state(number, address) for number, address in places.items()))
    everywhere = [("cp-1", "cp-2", "cp-3")]
    rounds = [
        sorted(name for name, step in site.runs if step == last) for last in ("moved/quorum", "moved/end")
    ]
    assert rounds == [list(names) for names in everywhere * 2]
    assert site.runs.count(("cp-1", "moved/members")) == 2
    assert [m.peer_urls[0] for m in site.etcd.members()] == [f"https://{at}:2380" for at in places.values()]


def test_separate_api_servers_are_updated_before_the_rules_are_removed(site: Site) -> None:
    """A later run detects from the remaining nftables rules that this run was killed."""
    client: Any = state(9, "192.0.2.19")
    servers = ",".join(f"https://192.0.2.1{number}:2379" for number in (3, 1, 2))
    command = ["kube-apiserver", f"--etcd-servers={servers}", "--etcd-cafile=/ca"]
    client.machine.host.write(
        API_SERVER, yaml_text.dump({"spec": {"containers": [{"command": command}]}}).encode()
    )
    site.correct(*(state(number, f"192.0.2.6{number}") for number in (1, 2, 3)), clients=(client,))
    assert site.runs.index(("cp-9", "moved/kubelet")) < site.runs.index(("cp-1", "moved/end"))
    assert site.urls == tuple(f"https://192.0.2.1{number}:2379" for number in (3, 1, 2))


def test_without_a_majority_of_members_nothing_is_changed(site: Site) -> None:
    with pytest.raises(MovedTogether) as refused:
        site.correct(state(1, "192.0.2.61"))
    assert (refused.value.reason, site.runs) == ("KB_ETCD_QUORUM", [])


def test_a_clone_of_a_member_is_refused(site: Site) -> None:
    copies = (state(1, "192.0.2.61"), state(2, "192.0.2.62"), state(3, "192.0.2.63", member_id=2))
    with pytest.raises(
        errors.Occupied, match="cp-2 and cp-3 have the data of the same etcd member"
    ) as refused:
        site.correct(*copies)
    assert (refused.value.reason, site.runs) == ("KB_ETCD_DATA", [])


def test_taking_the_address_of_an_offline_member_is_refused_and_the_rules_stay(site: Site) -> None:
    with pytest.raises(
        errors.Occupied, match=r"cp-2 has the address 192\.0\.2\.13, which etcd still has on record for cp-3"
    ):
        site.correct(state(1, "192.0.2.61"), state(2, "192.0.2.13"))
    assert "moved/end" not in {step for _, step in site.runs}
