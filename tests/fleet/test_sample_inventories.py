"""Complete plans for the sample inventories on empty in-memory machines."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable
from pathlib import Path

import pytest

from kubeboot.cluster.setup import preflight
from kubeboot.components.cluster import identity
from kubeboot.config import loader
from kubeboot.config.loader import Sources
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, Etcd, ExternalEtcd
from kubeboot.engine import plan
from kubeboot.engine.events import Event, StepFinished
from kubeboot.fleet.access.connect import SshDialler
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import topology
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.options import FleetOptions
from kubeboot.fleet.runs import hooks
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.fleet.runs.etcd import EtcdMachines
from kubeboot.fleet.runs.tasks import Task, TaskFactory
from kubeboot.host.model import Facts, Nic
from kubeboot.inventory import ansible, model
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.objects import cluster as kube_cluster
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.operations.up import plan as fleet_plan
from kubeboot.pki import sealed
from kubeboot.preflight.model import ClusterToJoin
from tests.fakes import tls
from tests.fakes.entries import File
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource

pytestmark = pytest.mark.sim

SAMPLES = Path(__file__).parents[2] / "inventories"


@pytest.fixture(autouse=True)
def source(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ArtifactSources, "source", lambda self, arch: FakeSource())


def opened(machine: Machine) -> FakeHost:
    number = sum(machine.name.encode()) % 200
    nic = Nic("eth0", (f"192.0.2.{number}/24",))
    facts = Facts(machine.name, machine_id=machine.name, cpus=2, nics=(nic,), default_nic="eth0",
                  default_source=f"192.0.2.{number}")  # fmt: skip
    return FakeHost(machine.name, facts)


@functools.cache
def separate_etcd() -> tuple[ClusterSpec, Inventory]:
    return ClusterSpec(), ansible.read(SAMPLES / "separate-etcd")


def own_balancers() -> tuple[ClusterSpec, Inventory]:
    spec = loader.load(Sources(files=[str(SAMPLES / "own-balancers" / "cluster.yaml")])).spec
    return spec, model.from_cluster_file(spec, "cluster.yaml")


def planned(found: tuple[ClusterSpec, Inventory]) -> dict[str, list[StepFinished]]:
    told: list[Event] = []
    options = FleetOptions(*found, ignore_preflight=frozenset({"all"}))  # The machines have no programs.
    result = fleet_plan.plan(options, told.append, opened)  # type: ignore[arg-type]
    assert {host.state for host in result.hosts} == {"drift"}, result.hosts
    steps = [event for event in told if isinstance(event, StepFinished)]
    return {m.name: [step for step in steps if step.host == m.name] for m in found[1].machines}


def ids(steps: list[StepFinished]) -> set[str]:
    return {step.step for step in steps}


@pytest.mark.slow
def test_the_sample_with_dedicated_etcd_machines_is_planned() -> None:
    steps = planned(separate_etcd())
    assert "etcd/ready" in ids(steps["etcd-1"]) and "control-plane/ready" not in ids(steps["etcd-1"])
    assert "join" in ids(steps["etcd-2"]) and "join" in ids(steps["cp-2"])
    assert "etcd/manifest" not in ids(steps["cp-1"]) and "control-plane/ready" in ids(steps["cp-1"])
    server = next(s for s in steps["cp-1"] if s.step == "control-plane/kube-apiserver")
    assert server.diff is None or "--etcd-servers=" in server.diff


def test_the_sample_with_dedicated_load_balancers_is_planned() -> None:
    steps = planned(own_balancers())
    assert [s.title for s in steps["lb-1"] if s.step == "join"] == ["Join as a load balancer"]
    assert not any(step.startswith("load-balancer/") for step in ids(steps["cp-1"]))


# --- every task for an existing cluster has a consistent plan --------------------------------------------


def shop(spec: ClusterSpec, inventory: Inventory) -> TaskFactory:
    books = hooks.Hooks(inventory, lambda event: None)
    return TaskFactory(spec, ArtifactSources(spec, lambda event: None, dry_run=True), books)


def reached(machine: Machine) -> ConnectedMachine:
    host = opened(machine)
    return ConnectedMachine(machine, host, host.facts())  # type: ignore[arg-type]


def cluster(lead: ConnectedMachine, spec: ClusterSpec) -> Cluster:
    ca = tls.authority()
    given = dict.fromkeys(sealed.shared_files(external_etcd=spec.etcd.external is not None), b"x")
    given |= {f"{name}.{end}": data for name in ("ca", "front-proxy-ca", "etcd/ca")
              for end, data in (("crt", ca.certificate), ("key", ca.key))}  # fmt: skip
    found = ClusterFacts(
        ca.certificate, spec, "kind: KubeletConfiguration\n", (("192.0.2.9", 6443),), "v1.37.3"
    )
    return Cluster(lead, NoApi(), given, SshDialler({}), found, ClusterToJoin())  # type: ignore[arg-type]


def tasks(made: Callable[[ConnectedMachine], Task], inventory: Inventory) -> dict[str, Task]:
    return {machine.name: made(reached(machine)) for machine in inventory.machines}


def test_the_tasks_of_all_roles_have_consistent_plans() -> None:
    spec, inventory = own_balancers()
    spec = topology.with_inventory_roles(spec, inventory)
    lead = reached(inventory.with_role("control_plane")[0])
    there = spec.model_copy(update={"control_plane_endpoint": "k8s.example.org:8443"})
    made = tasks(lambda who: shop(spec, inventory).join(who, cluster(lead, there)), inventory)
    assert {name: task.node.role for name, task in made.items() if task.node} == {
        "lb-1": "load_balancer", "lb-2": "load_balancer", "cp-1": "control_plane", "cp-2": "control_plane",
        "cp-3": "control_plane", "worker-1": "worker",
    }  # fmt: skip
    for task in made.values():
        plan.topological_order(plan.predecessors(task.plan))
        assert not task.is_member


def test_an_etcd_machine_must_reach_the_members_and_a_worker_the_control_planes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With dedicated etcd machines, no etcd member runs at an API server's address."""
    seen: list[ClusterToJoin] = []
    monkeypatch.setattr(preflight, "run_checks", lambda scene, ignored: seen.append(scene.cluster) or ())
    monkeypatch.setattr(kube_cluster, "require_free_name", lambda *given: None)
    spec, inventory = ClusterSpec(), Inventory("hosts", ())
    there = cluster(reached(Machine("cp-1", frozenset({"control_plane"}))), spec)
    there = dataclasses.replace(there, surroundings=ClusterToJoin(control_planes=(("192.0.2.9", 6443),)))
    members = (("192.0.2.31", 2379),)
    for role, at in (("etcd", members), ("worker", ())):
        machine = reached(Machine("m", frozenset({role})))  # type: ignore[arg-type]
        node = NodeSettings("m", "192.0.2.40", role)  # type: ignore[arg-type]
        task = Task(machine, "m", plan.Plan("join", "", ()), NoApi(), node=node, etcd_peers=at)
        shop(spec, inventory).run_preflight(task, there)
    assert [around.control_planes for around in seen] == [members, (("192.0.2.9", 6443),)]


def test_a_load_balancer_that_has_joined_is_recognized_by_its_kubeconfig() -> None:
    spec, inventory = own_balancers()
    spec = topology.with_inventory_roles(spec, inventory)
    who, lead = reached(inventory.machines[0]), reached(inventory.machines[2])
    who.host.files["/etc/kubernetes/load-balancer.conf"] = File(b"")  # type: ignore[attr-defined]
    for machine in (who, lead):
        machine.host.write(identity.PATH, 32 * b"a")
    there = spec.model_copy(update={"control_plane_endpoint": "k8s.example.org:8443"})
    assert shop(spec, inventory).join(who, cluster(lead, there)).is_member


def test_control_planes_get_their_etcd_urls_and_credentials_from_the_etcd_machines() -> None:
    spec, inventory = separate_etcd()
    first = reached(inventory.with_role("etcd")[0])
    etcd = EtcdMachines(first, frozenset(), SshDialler({}))
    made = shop(spec, inventory)
    plan.topological_order(plan.predecessors(made.set_up_etcd(first, etcd).plan))
    placed = made.with_etcd_members(etcd, spec, ["192.0.2.1", "192.0.2.2"])
    assert placed.spec.etcd.external is not None
    assert placed.spec.etcd.external.endpoints == ("https://192.0.2.1:2379", "https://192.0.2.2:2379")
    given = dict.fromkeys(sealed.EXTERNAL_ETCD_FILES, b"x")
    founding = placed.create_cluster(reached(inventory.with_role("control_plane")[0]), given)
    installed = {step.id for step in founding.plan.steps if step.id.startswith("pki/external-etcd")}
    assert len(installed) == 3 and founding.shared_files == given


def test_an_external_etcd_needs_only_its_client_files() -> None:
    urls = ("https://192.0.2.77:2379",)
    spec = ClusterSpec(etcd=Etcd(external=ExternalEtcd(endpoints=urls)))
    inventory = Inventory("x", (Machine("cp-1", frozenset({"control_plane"})),))
    founding = shop(spec, inventory).create_cluster(reached(inventory.machines[0]))
    plan.topological_order(plan.predecessors(founding.plan))
    assert not any(step.id.startswith("etcd/") for step in founding.plan.steps)
    found = shop(spec, inventory).run_preflight(dataclasses.replace(founding), None)
    assert any(finding.name.startswith("ExternalEtcdFile") for finding in found)


def test_the_etcd_disk_check_is_skipped_on_a_control_plane_without_local_etcd() -> None:
    spec, inventory = separate_etcd()
    etcd = EtcdMachines(reached(inventory.with_role("etcd")[0]), frozenset(), SshDialler({}))
    who = reached(inventory.with_role("control_plane")[0])
    who.host.sync = 0.5  # type: ignore[attr-defined]

    def found(made: TaskFactory, task: Task) -> set[str]:
        return {finding.name.partition("-")[0] for finding in made.run_preflight(task, None)}

    beside, placed = shop(spec, inventory), shop(spec, inventory).with_etcd_members(etcd, spec, ["192.0.2.1"])
    assert "EtcdDisk" in found(beside, beside.prepare(who))
    early = found(placed, placed.prepare(who))
    assert not any(name.startswith(("EtcdDisk", "ExternalEtcd")) for name in early)
    known = found(placed, dataclasses.replace(placed.prepare(who), etcd_is_later=False))
    assert any(name.startswith("ExternalEtcd") for name in known)


@pytest.mark.parametrize(
    ("pods", "level"), [("10.244.0.0/16", None), ("10.244.0.0/22", "warning"), ("10.244.0.0/23", "error")]
)
def test_the_pod_subnet_must_have_room_for_every_machine_in_the_inventory(
    pods: str, level: str | None
) -> None:
    networking = ClusterSpec().networking.model_copy(update={"pod_subnet": pods})
    spec = ClusterSpec().model_copy(update={"networking": networking})
    roles = ("control_plane", "worker", "worker")
    machines = (Machine(f"m-{n}", frozenset({role})) for n, role in enumerate(roles))
    inventory = Inventory("x", tuple(machines))
    made = shop(spec, inventory)
    found = made.run_preflight(made.create_cluster(reached(inventory.machines[0])), None)
    levels = [finding.level for finding in found if finding.name == "CIDRCapacity"]
    assert levels == ([level] if level else [])
