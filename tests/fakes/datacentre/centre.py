"""The data centre: its machines, its network, and the operator who types commands.

    centre = DataCentre()
    shop = centre.config("cp-1 w-1 w-2", clusterName="shop")
    centre.run(f"up --config {shop}").require_success()
    centre["cp-1"].power_off()
    result = centre.run("reset --yes", on="w-1")

It does not know which clusters exist. A connection reaches the program that listens at its address, and
succeeds if the certificates match. Timers run only when a test calls `run_timers`.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import errno
import functools
import io
import json
import os
import shlex
import shutil
import sys
import tempfile
import weakref
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

from kubeboot.cli import app
from kubeboot.cli.runtime import Runtime
from kubeboot.components.load_balancer import haproxy
from tests.fakes.datacentre import availability, boundary, controllers, pods
from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.kubelet import Kubelet
from tests.fakes.datacentre.machine import Machine
from tests.fakes.datacentre.programs import Connection, Keepalived, Program
from tests.fakes.datacentre.store import Entry, Stopped, Store, derive_id
from tests.fakes.datacentre.threads import Threads
from tests.fakes.deaths import Killed

KILLED = 137
PASSPHRASE = "--passphrase-file passphrase"
"""The option for `backup` and `restore`. The file exists in every data centre."""
_ROLES = {"cp": "control-plane", "w": "worker", "e": "etcd", "lb": "lb"}
_GROUPS = {"control-plane": "kube_control_plane", "worker": "kube_node", "etcd": "etcd", "lb": "lb"}
_WATCHED = (
    "nodes/",
    "pods/",
    "daemonsets/",
    "deployments/",
    "statefulsets/",
    "rollouts/",
    "poddisruptionbudgets/",
    "namespaces/",
    "certificates",
    "configmaps/kube-public",
    "configmaps/kube-flannel",
    "configmaps/kube-system/cilium",
    "secrets/kube-system/bootstrap",
)
"""The objects that a controller or a kubelet reacts to."""


class Change(NamedTuple):
    """A write by kubeboot to a machine or to the data of a cluster."""

    where: Machine | Store
    op: str
    subject: str


class Disruption(NamedTuple):
    """`stop` of a static pod, the kubelet or containerd; `evict` of a pod; or `reboot`."""

    machine: str
    op: str
    subject: str


class Disruptions(NamedTuple):
    """The moment when this many programs have been stopped or pods evicted."""

    count: int


KillPoint = int | Disruptions


@dataclasses.dataclass(frozen=True)
class Result:
    code: int
    out: str
    err: str
    changes: list[Change] = dataclasses.field(repr=False)
    disruptions: list[Disruption] = dataclasses.field(repr=False)
    contacted: set[str] = dataclasses.field(repr=False)
    """The machines whose API server or etcd received a request."""
    availability: availability.Availability = dataclasses.field(repr=False)
    """The applications that had a serving replica when the command began."""

    @property
    def text(self) -> str:
        return self.out + self.err

    @functools.cached_property
    def events(self) -> list[Any]:
        """The output of a command with `-o json`."""
        return [json.loads(line) for line in self.out.splitlines()]

    def require_success(self) -> Result:
        assert self.code == 0, self.text[-4000:]
        return self


class _Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


class DataCentre:
    is_large = False
    machine_type = Machine

    def __init__(self, *, has_ipv6: bool = False) -> None:
        self.machines: dict[str, Machine] = {}
        self.stores: dict[str, Store] = {}
        """By a key for each etcd member that has ever existed. Its database file holds that key."""
        self.stopped: dict[str, Stopped] = {}
        """By the key that takes the place of the member's in its database file."""
        self.snapshots: dict[bytes, Store] = {}
        self.values: dict[bytes, Entry] = {}
        """The entries whose stored bytes have been read, and may be written back."""
        self.names: dict[str, str] = {}
        """DNS names and their addresses."""
        self.has_ipv6 = has_ipv6
        """Whether each machine also has an IPv6 address."""
        self.now = 1000.0
        self.hazards = pods.Hazards()
        self.containers = 0
        """How many containers the kubelets have started."""
        self.renderings: list[str] = []
        """The version of Cilium's chart for each time that a command has needed it."""
        self.watch: Callable[[], None] | None = None
        """Called during a command, whenever programs may have started or stopped."""
        self.shell: Callable[[str, str], tuple[int, str]] = lambda *_: (127, "not found")
        """Returns the exit code and the output of a health check, for its command and a machine."""
        self._number, self._is_settled, self._is_watched = 0, True, True
        self._addresses = 0
        self._known: dict[object, Any] = {}
        self._virtual: dict[str, str] = {}
        self._begin(None)
        self._make_directory()
        self.write("passphrase", "correct horse battery staple\n")

    def _make_directory(self) -> None:
        self.directory = tempfile.mkdtemp(prefix="datacentre-")
        """The real working directory of all commands, which every machine can read."""
        weakref.finalize(self, shutil.rmtree, self.directory, ignore_errors=True)

    def _begin(self, kill_after: KillPoint | None) -> None:
        self._changes: list[Change] = []
        self._disruptions: list[Disruption] = []
        self.contacted: set[str] = set()
        self._kill_after = kill_after
        self._availability: availability.Availability = {}

    # --- for tests ---

    def __getitem__(self, name: str) -> Machine:
        """Return a machine. A new name gets a freshly installed machine with the next address."""
        return self.machines.get(name) or self.install(name)

    def install(self, name: str) -> Machine:
        """Install a new operating system. A known machine keeps its address, and loses everything else."""
        old = self.machines.get(name)
        self.machines[name] = self.machine_type(self, name, old.address if old else self._unused_address())
        self.invalidate()
        return self.machines[name]

    def move(self, name: str, address: str = "") -> None:
        """Give a machine this address, or an unused one. A previous holder gets an unused one."""
        if address and (holder := self.owner(address)):
            self.move(holder.name)
        self[name].set_address(address or self._unused_address())

    def _unused_address(self) -> str:
        self._addresses += 1
        network, host = divmod(self._addresses + 9, 250)
        return f"192.0.{2 + network}.{host + 1}"

    def fork(self) -> DataCentre:
        """Return an independent copy, in a few milliseconds."""
        self._known = {}
        twin = copy.deepcopy(self)
        twin.copy_directory()
        return twin

    def copy_directory(self) -> None:
        """Continue in a copy of the working directory."""
        original = self.directory
        self._make_directory()
        shutil.copytree(original, self.directory, dirs_exist_ok=True)
        for path in Path(self.directory).rglob("*config*"):  # a kubeconfig links to its Cluster file
            if path.is_file():
                path.write_bytes(path.read_bytes().replace(original.encode(), self.directory.encode()))

    def write(self, name: str, text: str) -> str:
        path = Path(self.directory, name)
        path.touch(0o600)
        path.write_text(text)
        return name

    def config(self, machines: str | Mapping[str, str], **settings: object) -> str:
        """Write a cluster file, and return its name. Give roles by name, or names like `cp-1 e-1 b-w-1`."""
        machines = roles(machines) if isinstance(machines, str) else machines
        hosts = [
            {"name": name, "role": role, "address": self[name].address} for name, role in machines.items()
        ]
        document = {
            "apiVersion": "kubeboot.io/v1alpha1",
            "kind": "Cluster",
            **settings,
            **({"hosts": hosts} if hosts else {}),
        }
        return self.write(f"cluster-{self.next_number()}.yaml", json.dumps(document))

    def inventory(self, machines: str | Mapping[str, str]) -> str:
        """Write an inventory for `-i`, as `ansible-inventory --list` prints it, and return its name."""
        machines = roles(machines) if isinstance(machines, str) else machines
        groups = {
            group: {"hosts": [name for name in machines if machines[name] == role]}
            for role, group in _GROUPS.items()
        }
        variables = {name: {"ip": self[name].address} for name in machines}
        listed = {**groups, "_meta": {"hostvars": variables}}
        return self.write(f"inventory-{self.next_number()}.json", json.dumps(listed))

    def run(
        self,
        line: str,
        *,
        on: str = "workstation",
        kill_after: KillPoint | None = None,
        env: Mapping[str, str] | None = None,
        answers: str | None = None,
        streams: tuple[io.StringIO, io.StringIO, io.StringIO] | None = None,
    ) -> Result:
        """Run `kubeboot LINE`. With `kill_after`, it is killed after that many changes. A bug is raised.

        With `answers`, standard input is a terminal at which the operator types these lines.
        `streams` are the caller's own standard input, output and error.
        """
        keyboard, code = io.StringIO() if answers is None else _Terminal(answers), KILLED
        keyboard, out, err = streams or (keyboard, io.StringIO(), io.StringIO())
        self._begin(kill_after)
        self._availability = availability.begin(self)
        with (
            boundary.connected(self, self[on]),
            boundary.replacing(
                (sys, "stdin", keyboard),
                (sys, "stdout", out),
                (sys, "stderr", err),
                (app, "unexpected_error", _raise),
            ),
            mock.patch.dict(os.environ, {"HOME": self.directory, **(env or {})}, clear=True),
            contextlib.chdir(self.directory),
            Threads(self.now, self._tick) as threads,
            contextlib.suppress(Killed),
        ):
            code = app.main(shlex.split(line), Runtime())
            code = KILLED if threads.is_killed else code
        self.count_replicas()
        records = (self._changes, self._disruptions, self.contacted, self._availability)
        result = Result(code, out.getvalue(), err.getvalue(), *records)
        assert "has met a bug" not in result.err, result.err
        self._begin(None)
        for machine in self.machines.values():
            machine.locks.clear()
        self.wait(2.0)
        return result

    def wait(self, seconds: float = 60.0) -> None:
        """Let time pass. A minute is enough for a reboot, and for a silent Node to become Unknown."""
        for _ in range(2):
            self._tick(self.now + seconds / 2)
            self.settle()

    def run_timers(self) -> None:
        for machine in self.machines.values():
            if not machine.unreachable and machine.is_active(haproxy.TIMER):
                machine.update_backends()
        self.wait()

    def cluster_of(self, name: str) -> Any:
        """Return the Store of the cluster that the machine's kubelet reaches, or None."""
        self.settle()
        return next((server.store for each in self[name].running(Kubelet) if (server := each.server())), None)

    def running(self, kind: type[Program]) -> list[Any]:
        return self.remember(
            kind, lambda: [each for machine in self.machines.values() for each in machine.running(kind)]
        )

    # --- the network ---

    def find(self, host: str) -> Machine:
        return self.owner(host) or self[host]

    def owner(self, address: str) -> Machine | None:
        address = self.names.get(address, address)
        return self.remember(address, lambda: self._find_owner(address))

    def _find_owner(self, address: str) -> Machine | None:
        if found := next((each for each in self.machines.values() if address in each.addresses), None):
            return found
        able = [
            each.machine.name
            for each in self.running(Keepalived)
            if each.address == address and each.is_serving()
        ]
        if self._virtual.get(address) not in able:
            self._virtual[address] = next(iter(able), "")
        return self.machines.get(self._virtual[address])

    def connect(self, source: Machine, address: str, port: int) -> Connection:
        address = "127.0.0.1" if address == "localhost" else address
        target = source if address.startswith("127.") else self.owner(address)
        if target is None or target.unreachable:
            raise OSError(errno.EHOSTUNREACH, "No route to host")
        for program in target.programs.values():
            if (address, port) in program.listens or ("", port) in program.listens:
                return Connection(program)
        raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")

    # --- for machines and programs ---

    def next_number(self) -> int:
        self._number += 1
        return self._number

    def found_etcd(self, store: Store, name: str, peer_url: str, token: str) -> str:
        """Make the data a new cluster with one member, and return the member's key."""
        id = derive_id(f"{peer_url}{token}".encode())
        store.id, store.cluster_id = self.next_number(), derive_id(id.to_bytes(8, "big"))
        store.members = {str(id): {"ID": str(id), "name": name, "peerURLs": [peer_url]}}
        store.removed, store.heard, store.has_v2_requests = frozenset(), {}, False
        self.stores[str(store.id)], store.now = store, self.now
        return str(store.id)

    def snapshot(self, store: Store) -> bytes:
        data = store.snapshot()
        self.snapshots[data[-32:]] = copy.deepcopy(store)
        return data

    def database(self, key: str) -> bytes:
        store = self.stopped[key].state if key in self.stopped else self.stores[key]
        self.values |= {entry.value: entry for entry in store.entries().values()}
        return store.database()

    def remember(self, key: object, compute: Callable[[], Any]) -> Any:
        """Cache a value that depends on which programs run, on their certificates, or on the time."""
        if key not in self._known:
            self._known[key] = compute()
        return self._known[key]

    def invalidate(self) -> None:
        self._known, self._is_settled, self._is_watched = {}, False, False

    def require_alive(self) -> None:
        if Threads.active and Threads.active.is_killed:
            raise Killed

    def count_replicas(self) -> None:
        """Is called whenever an application may have lost a replica."""
        availability.update(self, self._availability)

    def disrupt(self, machine: str, op: str, subject: str) -> None:
        self._disruptions.append(Disruption(machine, op, subject))

    def changed(self, where: Machine | Store, op: str, subject: str) -> None:
        if op.startswith("cluster/"):
            self._tick(self.now)
        if subject.startswith(_WATCHED):
            self._is_settled = False
        if threads := Threads.active:
            self._changes.append(Change(where, op, subject))
            threads.note_progress()
            if self.watch and not self._is_watched:
                self._is_watched = True
                self.watch()
            point = self._kill_after
            if (
                len(self._disruptions) >= point.count
                if isinstance(point, Disruptions)
                else len(self._changes) == point
            ):
                threads.is_killed = True
                raise Killed

    def has_news(self, kubelet: Kubelet, store: Store, pods: list[str]) -> bool:
        """Return whether the kubelet, which has these pods, may have something to do."""
        return True

    def _set_time(self, now: float) -> None:
        self.now = now
        for store in self.stores.values():
            store.now = now

    def _tick(self, now: float) -> None:
        self._set_time(now)
        self.invalidate()
        for machine in self.machines.values():
            if machine.is_waiting:
                machine.react()

    def settle(self) -> None:
        """Let API servers, kubelets and controllers react until nothing changes."""
        if self._is_settled:
            return
        self._is_settled = True
        servers = [each for each in self.running(ApiServer) if each.store]
        kubelets = [(each, server.store) for each in self.running(Kubelet) if (server := each.server())]
        managers = {
            server.store: each
            for each in self.running(controllers.ControllerManager)
            if (server := each.machine.reach_api(each.client))
        }
        for store in dict.fromkeys(each.store for each in servers):
            own = [each for each, reached in kubelets if reached is store]
            controllers.settle(
                store, [each for each in servers if each.store is store], own, managers.get(store)
            )


def roles(names: str) -> dict[str, str]:
    return {name: _ROLES[name.split("-")[-2]] for name in names.split()}


def _raise(error: BaseException, **_: object) -> None:
    raise error
