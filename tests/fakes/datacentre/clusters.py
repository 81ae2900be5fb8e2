"""Prepared clusters, and reports of what a command has done to them.

    cluster = created("cp-1 w-1")
    report = cluster.run("upgrade apply 1.37", listen=at("replacing the kubelet", kill))
    cluster.run("up").require_refusal("KB_UPGRADE", "is still in progress")

Each cluster is built once in a process, and each test gets its own copy. The Node `cp-1` runs on a machine
whose host name is `host-1`, so that a command fails if it takes one name for the other.
"""

from __future__ import annotations

import dataclasses
import io
import json
from collections.abc import Callable, Mapping
from typing import Any

from kubeboot.kube.records.change_record import ChangeRecord
from tests.fakes.api import merge
from tests.fakes.datacentre import applications, availability, kubeadm
from tests.fakes.datacentre.centre import DataCentre, Result, roles
from tests.fakes.datacentre.copies import built_once
from tests.fakes.datacentre.machine import Machine
from tests.fakes.datacentre.store import Store, name_of, plural
from tests.fakes.datacentre.threads import Threads
from tests.fakes.deaths import Killed

OLD, PATCH, NEW = "v1.36.8", "v1.36.9", "v1.37.3"
SINGLE = "cp-1"
SMALL = "cp-1 w-1"
WORKERS = "cp-1 w-1 w-2 w-3"
STACKED = "cp-1 cp-2 cp-3 w-1 w-2 w-3"
DEDICATED = "cp-1 e-1 lb-1 w-1"
_SETTINGS = "kube-system/kubeboot-config"

Listener = Callable[[Any], object]
"""Is called with each JSON event at the moment when the command prints it."""


class _Output(io.StringIO):
    def __init__(self, listen: Listener) -> None:
        super().__init__()
        self._listen = listen

    def write(self, text: str) -> int:
        written = super().write(text)
        self._listen(json.loads(text))
        return written


class Report(Result):
    """The result of a command with `-o json`."""

    def of_kind(self, kind: str) -> list[Any]:
        return [event for event in self.events if event["kind"] == kind]

    @property
    def last(self) -> Any:
        """The command's result, plan or error."""
        return self.events[-1]

    @property
    def states(self) -> dict[str, str]:
        return {host["host"]: host["state"] for host in self.last["hosts"]}

    @property
    def failures(self) -> dict[str, str]:
        """The reason id of each machine that failed."""
        return {host["host"]: host["reason"] for host in self.last["hosts"] if host["state"] == "failed"}

    @property
    def findings(self) -> dict[str, str]:
        return {each["name"]: each["message"] for each in self.last["findings"]}

    @property
    def warnings(self) -> list[str]:
        return [each["message"] for each in self.of_kind("Notice") if each["level"] == "warning"]

    @property
    def changed(self) -> set[str]:
        """The machines that were written to, and `cluster` for objects. Locks do not count."""
        return {
            getattr(each.where, "name", "cluster")
            for each in self.changes
            if not each.subject.startswith("leases/")
        }

    @property
    def drained(self) -> list[str]:
        return [each["host"] for each in self.of_kind("HostStage") if each["stage"] == "draining"]

    def disrupted(self, op: str, subject: str = "") -> list[str]:
        """Return the machine of each such disruption, in order."""
        return [each.machine for each in self.disruptions if each.op == op and subject in each.subject]

    def stopped(self, program: str) -> list[str]:
        """Return the machines on which the program stopped, in the order of their first stop."""
        return list(dict.fromkeys(self.disrupted("stop", program)))

    def ran(self, step: str) -> list[str]:
        """Return the machines on which this step changed something, in order."""
        events = self.of_kind("StepEvent")
        return [each["host"] for each in events if (each["step"], each["state"]) == (step, "changed")]

    def replicas(self, app: str, namespace: str = "default") -> availability.Replicas:
        return next(each for (_, name), each in self.availability.items() if name == f"{namespace}/{app}")

    def require_refusal(self, reason: str, *words: str) -> None:
        """Require an error with this reason id and these words, before any change."""
        assert self.code and self.last.get("reason") == reason, self.last
        assert all(each in json.dumps(self.last) for each in words), self.last
        assert not self.changed, self.changes


@dataclasses.dataclass(frozen=True)
class Cluster:
    centre: DataCentre
    machines: str

    def __getitem__(self, name: str) -> Machine:
        return self.centre[name]

    def fork(self) -> Cluster:
        return Cluster(self.centre.fork(), self.machines)

    def only(self, machines: str) -> Cluster:
        """Return the same cluster with another list of machines in its Cluster file."""
        return Cluster(self.centre, machines)

    def run(self, line: str, settings: Mapping[str, object] | None = None, **options: Any) -> Report:
        """Run a command on the workstation, with a Cluster file that has the machines and the settings."""
        config = self.centre.config(self.machines, **(settings or {}))
        return self.run_on("workstation", f"{line} --config {config}", **options)

    def run_on(self, machine: str, line: str, listen: Listener | None = None, **options: Any) -> Report:
        streams = (io.StringIO(), _Output(listen), io.StringIO()) if listen else None
        return Report(**vars(self.centre.run(f"{line} -o json", on=machine, streams=streams, **options)))

    @property
    def names(self) -> list[str]:
        return self.machines.split()

    @property
    def store(self) -> Store:
        return next(iter(self.centre.stores.values()))

    @property
    def cordoned(self) -> set[str]:
        return {name_of(node) for node in self.store.list("nodes") if node["spec"].get("unschedulable")}

    def versions(self, *programs: str) -> set[str]:
        """Return the versions that these programs run, by default those of Kubernetes."""
        programs = programs or ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet")
        running = (self[name].programs for name in self.names)
        return {each[program].version for each in running for program in programs if program in each}

    def put(self, obj: dict[str, Any]) -> None:
        self.store.put(plural(obj["kind"]), obj)
        self.centre.wait(1.0)

    def patch(self, resource: str, name: str, **fields: object) -> None:
        self.put(merge(self.store.get(resource, name), fields))

    def deploy(self, kind: str = "Deployment", namespace: str = "default", **pod: Any) -> None:
        """Create the workload `web`, whose image has the same name. A Deployment has three pods."""
        self.put(applications.workload(kind, "web", namespace=namespace, **pod))

    def serving(self, app: str, namespace: str = "default") -> int:
        """Return how many replicas of an application really run and are ready."""
        return availability.serving(self.centre)[self.store, f"{namespace}/{app}"]

    def read_record(self, kind: type[ChangeRecord]) -> Any:
        return kind.decode(self.store.get("configmaps", _SETTINGS))

    def write_record(self, record: ChangeRecord, text: str = "") -> None:
        annotations = {record.ANNOTATION: text or record.encode()}
        self.patch("configmaps", _SETTINGS, metadata={"annotations": annotations})


def at(name: str, action: Callable[[], object], host: str = "") -> Listener:
    """Return a listener that acts whenever a stage with this label, or a step with this id, begins."""

    def listen(event: Any) -> None:
        begun = event["step"] if event.get("state") == "started" else event.get("stage")
        if begun == name and host in ("", event["host"]):
            action()

    return listen


def kill() -> None:
    """Kill the running command."""
    Threads.active.is_killed = True
    raise Killed


def with_hostnames(centre: DataCentre, machines: str) -> DataCentre:
    """Install the machines with host names that do not contain their names."""
    for number, name in enumerate(machines.split(), 1):
        centre[name].set_hostname(f"host-{number}")
    return centre


def created(machines: str, version: str = OLD, **settings: object) -> Cluster:
    """Return a cluster that `up` has created."""
    return _created(machines, version, json.dumps(settings))


@built_once
def _created(machines: str, version: str, settings: str) -> Cluster:
    cluster = Cluster(with_hostnames(DataCentre(has_ipv6=True), machines), machines)
    cluster.run("up", {"kubernetesVersion": version, **json.loads(settings)}).require_success()
    cluster.centre.run_timers()
    return cluster


@built_once
def by_kubeadm(machines: str, version: str = OLD) -> Cluster:
    """Return a cluster that kubeadm has created."""
    centre = with_hostnames(DataCentre(), machines)
    kubeadm.create(centre, roles(machines), version, "nginx" if "cp-2" in machines else "")
    return Cluster(centre, machines)
