"""An in-memory cluster in which the real stages of staged runs select their steps from the real plans.

The first control plane was created by `kubeboot init`. Discovery, tasks, stages and plans are the product's
own code. Only the steps that record a change or the cluster's settings are applied, so that the next command
finds them; the other steps are only listed. Checks that need real servers always pass.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

from kubeboot.actions.machine import cluster_access
from kubeboot.components.load_balancer import haproxy_machine
from kubeboot.components.rotation.rotation_steps import KeepPairs
from kubeboot.config.etcd_access import EtcdInvitation
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import plan as graph
from kubeboot.engine.events import Event, HostFinished, Notice
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Target
from kubeboot.engine.undo import RemovePath
from kubeboot.engine.values import Values
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connect import ConnectResult, SshDialler
from kubeboot.fleet.adopt import apply as adopt
from kubeboot.fleet.adopt import begin as adopt_begin
from kubeboot.fleet.adopt import checks as adopt_checks
from kubeboot.fleet.adopt import rollback
from kubeboot.fleet.adopt.steps.adopted_objects import RecordAdoption
from kubeboot.fleet.ipv6 import apply as add_ipv6
from kubeboot.fleet.ipv6 import checks as ipv6_checks
from kubeboot.fleet.options import FleetOptions, FleetResult, RotateOptions, UpgradeOptions
from kubeboot.fleet.rotate import apply as rotate
from kubeboot.fleet.rotate import checks as rotate_checks
from kubeboot.fleet.rotate import stages as rotate_stages
from kubeboot.fleet.runs import etcd, execute, health
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.fleet.runs.staged_run import StagedRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.fleet.up import apply as up_apply
from kubeboot.fleet.upgrade import apply as upgrade
from kubeboot.fleet.upgrade import begin as upgrade_begin
from kubeboot.fleet.upgrade import checks as upgrade_checks
from kubeboot.host.model import Facts, Nic, Unit
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.objects import configmaps
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL, cluster_spec
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.kube.records.change_record import ChangeRecord
from kubeboot.steps.change_record import RecordChange
from kubeboot.steps.objects import EnsureObject, object_key
from tests.fakes import typed, typed_worlds
from tests.fakes.etcd import FakeEtcd, member
from tests.fakes.fleet import role_of
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource

OLD, NEW = "v1.36.8", "v1.37.3"
BOTH_FAMILIES = """networking:
  podSubnet: 10.244.0.0/16,fd00:244::/56
  serviceSubnet: 10.96.0.0/12,fd00:96::/112
"""
STACKED = ("cp-1", "cp-2", "w-1", "w-2", "w-3")
DEDICATED = ("cp-1", "e-1", "lb-1", "w-1")
"""With a dedicated etcd machine and a load balancer."""
_JOURNAL = rollback.MachineJournal(exists=True, changes=(("kubelet/unit", RemovePath("/etc/unit")),))
_NUMBERS = {"cp": 10, "w": 20, "e": 30, "lb": 40}
_PKI = "/etc/kubernetes/pki/"
_SETTINGS = ("v1", "ConfigMap", configmaps.KUBEBOOT, KUBE_SYSTEM)
HEALTH_CHECK = "(health check)"


@dataclasses.dataclass(frozen=True)
class Work:
    """The part of a machine's plan that a stage runs."""

    machine: str
    stage: str
    plan: Plan


class Scenario:
    """The cluster, and what was done to it: `log` has the batches of work and the notices, in order."""

    def __init__(self, names: tuple[str, ...] = STACKED) -> None:
        self.world = typed_worlds.made_with({"kubernetesVersion": OLD})
        self.api, self.etcd = self.world.api, FakeEtcd(member(1), member(2))
        self.etcd.versions = {"cp-1": "3.6.16", "cp-2": "3.6.16"}
        self.api.server = "https://192.0.2.11:6443"  # type: ignore[attr-defined]
        self.names = names
        self.hosts = {name: self._add_machine(name) for name in names}
        self.log: list[tuple[Work, ...] | str] = []
        self.fails: Callable[[Work], bool] = lambda work: False
        self._lock = threading.Lock()
        self._is_batch = False
        self._describe()

    # Commands.

    def options(self, text: str = "") -> FleetOptions:
        machines = (Machine(name, frozenset({role_of(name)}), address=_address(name)) for name in self.names)
        spec = typed.read(text).spec if text else ClusterSpec()
        return FleetOptions(spec, Inventory("hosts.ini", tuple(machines)), confirm_ipv6=lambda cluster: True)

    def call(self, command: Callable[..., Any], *arguments: object) -> Any:
        """Run a command of `kubeboot.fleet`."""
        with self._stand_ins():
            return command(*arguments, self._emit, lambda machine: self.hosts[machine.name])

    def upgrade(self, version: str = NEW) -> FleetResult:
        return self.call(upgrade.apply, UpgradeOptions(self.options(), max_unavailable="2"), version)  # type: ignore[no-any-return]

    def abort(self) -> FleetResult:
        return self.call(upgrade.abort, UpgradeOptions(self.options(), max_unavailable="2"))  # type: ignore[no-any-return]

    def rotate(self, subject: str, **options: Any) -> FleetResult:
        return self.call(rotate.rotate, RotateOptions(self.options(), subject, **options))  # type: ignore[no-any-return]

    def adopt(self) -> FleetResult:
        """Run an adoption in which every kubelet is treated as installed by kubeadm."""
        if Adoption.read(self.api) is None:
            self.record(Adoption())
        return self.call(adopt.adopt, self.options())  # type: ignore[no-any-return]

    def give_back(self) -> FleetResult:
        return self.call(rollback.undo, self.options())  # type: ignore[no-any-return]

    def add_ipv6(self) -> FleetResult:
        """Run `up` and stop it after IPv6 is added, as it stops when the addition fails."""
        add = add_ipv6.add
        with mock.patch.object(add_ipv6, "add", lambda run: add(run) and False):
            return self.call(up_apply.up, self.options(BOTH_FAMILIES))  # type: ignore[no-any-return]

    def record(self, record: ChangeRecord) -> None:
        patch = {"metadata": {"annotations": {record.ANNOTATION: record.encode()}}}
        self.api.patch_merge("v1", "ConfigMap", configmaps.KUBEBOOT, patch, KUBE_SYSTEM)

    @property
    def work(self) -> list[Work]:
        return [work for entry in self.log if not isinstance(entry, str) for work in entry]

    # The machines.

    def _add_machine(self, name: str) -> FakeHost:
        role, address, first = role_of(name), _address(name), self.world.host
        ipv6 = f"2001:db8::{address.rpartition('.')[2]}"
        host = first if name == "cp-1" else FakeHost(name)
        host.known_facts = Facts(
            name,
            machine_id="m1" if host is first else name,
            nics=(Nic("eth0", (f"{address}/24", f"{ipv6}/64")),),
            default_nic="eth0",
            default_source=address,
            commands=frozenset({"ip"}),
            joined=True,
            clock=time.time(),
        )
        host.systemd.units.setdefault("kubelet.service", Unit("kubelet.service", active="active"))
        if role in ("control_plane", "worker"):
            labels = {CONTROL_PLANE_LABEL: ""} if role == "control_plane" else {}
            status = {
                "nodeInfo": {"machineID": host.known_facts.machine_id, "kubeletVersion": OLD},
                "addresses": [{"type": "InternalIP", "address": each} for each in (address, ipv6)],
                "conditions": [{"type": "Ready", "status": "True"}],
            }
            spec = {"podCIDRs": ["10.244.0.0/24", "fd00:244::/64"]}
            metadata = {"name": name, "labels": labels}
            self.api.put(
                {"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": spec, "status": status}
            )
        if role == "load_balancer":
            host.write(haproxy_machine.KUBECONFIG, b"")
            host.write(f"{_PKI}ca.crt", first.files[f"{_PKI}ca.crt"].data)
        pod = {"etcd": "etcd", "control_plane": "kube-apiserver"}.get(role)
        if pod and host is not first:
            manifest = f"/etc/kubernetes/manifests/{pod}.yaml"
            host.write(manifest, first.files[manifest].data.replace(b"192.0.2.11", address.encode()), 0o600)
        return host

    def _describe(self) -> None:
        """Store the cluster's settings, and what its API servers publish."""
        if "e-1" in self.names:
            said = {
                "kubernetesVersion": OLD,
                "controlPlaneEndpoint": "192.0.2.5:8443",
                "etcd": {"external": {"endpoints": [f"https://{_address('e-1')}:2379"]}},
                "loadBalancer": {"mode": "machines"},
            }
            spec = typed.read(typed_worlds.text(said)).spec
            self.api.put(configmaps.kubeboot_config(spec, "192.0.2.5:8443"))
        trust = {"name": rotate_checks.TRUST_MAP, "namespace": KUBE_SYSTEM}
        self.api.put({"apiVersion": "v1", "kind": "ConfigMap", "metadata": trust})
        planes = [{"addresses": [_address(name)]} for name in self.names if name.startswith("cp-")]
        metadata = {"name": "kubernetes", "namespace": "default"}
        self.api.put(
            {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata}
            | {"endpoints": planes, "ports": [{"port": 6443}]}
        )

    def _etcd_machines(self, inventory: Inventory, connected: ConnectResult) -> etcd.EtcdMachines | None:
        first = next((machine for machine in connected.machines if machine.role == "etcd"), None)
        if first is None:
            return None
        certificate, key = (self.world.host.files[f"{_PKI}etcd/ca.{end}"].data for end in ("crt", "key"))
        urls = (f"https://{_address(first.name)}:2379",)
        invitation = EtcdInvitation(urls, certificate, key, cluster_spec(self.api))
        return etcd.EtcdMachines(first, frozenset({first.name}), SshDialler({}), invitation)

    # Fakes for the servers and the engine.

    def _emit(self, event: Event) -> None:
        if isinstance(event, Notice):
            self._append(event.message)

    def _append(self, entry: Work | str) -> None:
        with self._lock:
            last = self.log[-1] if self.log else ""
            if isinstance(entry, str):
                self.log.append(entry)
            elif self._is_batch and not isinstance(last, str):
                self.log[-1] = tuple(sorted((*last, entry), key=lambda work: work.machine))
            else:
                self.log.append((entry,))

    def _run(self, task: Task, stage: str) -> HostFinished:
        work = Work(task.name, stage, task.plan)
        graph.remaining_seconds(task.plan)  # raises for a cycle or a reference to an unknown step
        self._append(work)
        if self.fails(work):
            return HostFinished(task.name, "failed", message="it broke")
        for step in task.plan.steps:
            if isinstance(step, RecordChange | RecordAdoption):
                self.record(step.record)
            elif isinstance(step, EnsureObject) and step.obj and object_key(step.obj) == _SETTINGS:
                self.api.apply(step.obj)
            elif isinstance(step, KeepPairs):
                step.apply(Target(task.machine.host, self.api), Values())
        return HostFinished(task.name, "changed", changed=1)

    def _map_parallel(self, real: Callable[..., Any], *arguments: Any) -> Any:
        """Log the work of machines that change in parallel as a single entry."""
        if self._is_batch:
            return real(*arguments)
        self.log.append(())
        self._is_batch = True
        try:
            return real(*arguments)
        finally:
            self._is_batch = False
            self.log = [entry for entry in self.log if entry]

    @contextlib.contextmanager
    def _stand_ins(self) -> Iterator[None]:
        def nothing(*_: object) -> None:
            return None

        problems = ("server", "kubelet", "member", "published", "aggregated")
        with contextlib.ExitStack() as stack:
            for where, name, stand_in in (
                (cluster_access, "connect_with_ca_key", lambda *_, **__: self.api),
                (cluster_access, "lazy_api", lambda *_, **__: self.api),
                (cluster_access, "connect_etcd", lambda *_, **__: self.etcd),
                (self.world, "turn", nothing),  # its kubelet would report a Node without addresses
                (etcd, "discover", self._etcd_machines),
                (ArtifactSources, "source", lambda *_: FakeSource()),
                (connect, "map_parallel", functools.partial(self._map_parallel, connect.map_parallel)),
                (execute.TaskRunner, "run", lambda _, task, stage: self._run(task, stage)),
                (execute, "preview", lambda task, _: mock.Mock(clean=False, steps=())),
                (health, "wait_until_healthy", lambda *_: self._append(HEALTH_CHECK)),
                (health, "API_START", 0.0),  # nothing starts by itself here, so waiting cannot help
                (StagedRun, "warn_of_edits", nothing),
                (upgrade_checks, "require_ready", nothing),
                (upgrade_begin, "old_catalogs", lambda *_: {}),
                (adopt_checks, "require_ready", nothing),
                (adopt_begin, "_read_owners", lambda machine: (True, True)),
                (adopt_begin, "_keep_differences", lambda run, found: found),
                (adopt_begin.kubelets, "read", lambda *_: adopt_begin.KubeletChange()),
                (rollback, "_read_journal", lambda task: _JOURNAL),
                (ipv6_checks, "require_ready", nothing),
                (ipv6_checks, "find_unreachable", lambda *_: {}),
                (rotate_stages, "REREAD", 0.0),
                *((rotate_checks, f"{name}_problem", nothing) for name in problems),
            ):
                stack.enter_context(mock.patch.object(where, name, stand_in))
            yield


def _address(name: str) -> str:
    kind, _, number = name.partition("-")
    return f"192.0.2.{_NUMBERS[kind] + int(number)}"
