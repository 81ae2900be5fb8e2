"""In-memory machines of one cluster, on which `init`, `join`, `up` and `plan` run their real steps."""

from __future__ import annotations

import contextlib
import dataclasses
import time
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

from kubeboot.base import timeouts, yaml_text
from kubeboot.base.paths import POOL_RECORD
from kubeboot.cluster.etcd import local as etcd_local
from kubeboot.cluster.machine import cluster_access, endpoint_check
from kubeboot.cluster.options import EtcdMachineOptions, InitOptions, JoinOptions
from kubeboot.cluster.setup import preflight
from kubeboot.components.kubelet import config, kubeconfig, kubelet_service, serving
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.network import firewall
from kubeboot.config import layers
from kubeboot.engine.events import Event, StepFinished
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs import health
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.bootstrap import discovery
from kubeboot.operations.etcd import member as etcd_member
from kubeboot.operations.setup import init, join
from kubeboot.operations.up import apply as up_apply
from kubeboot.operations.up import plan
from kubeboot.pki import build
from kubeboot.preflight import checks
from kubeboot.preflight.model import Check
from kubeboot.steps import artifacts
from tests.components.network.test_firewall import opener
from tests.fakes import settings, typed
from tests.fakes.etcd import FakeEtcd, log_of, member
from tests.fakes.fleet import role_of
from tests.fakes.source import FakeSource
from tests.fakes.typed_worlds import Said, text
from tests.fakes.world import State, World
from tests.fakes.world_further import DATA

ADDRESSES = {
    "cp-1": "192.0.2.11",
    "cp-2": "192.0.2.12",
    "w-1": "192.0.2.21",
    "e-1": "192.0.2.31",
    "lb-1": "192.0.2.41",
}
_LOCAL_ONLY = frozenset({artifacts.VERIFY_STEP})
_ENDPOINTS = {
    "apiVersion": "discovery.k8s.io/v1",
    "kind": "EndpointSlice",
    "metadata": {"name": "kubernetes", "namespace": "default"},
    "endpoints": [{"addresses": [ADDRESSES["cp-1"]]}],
    "ports": [{"port": 6443}],
}


class _Machine(World):
    """A machine whose kubelet registers its own machine ID, address, labels and taints."""

    def _tell(self) -> None:
        name, files = self.host.name, self.host.files
        if self._exists("v1", "Node", name):
            return
        super()._tell()
        node: Any = self.api.get("v1", "Node", name)
        flags, _ = config.parse_flags(files[kubelet_service.FLAGS].data.decode())
        node["metadata"]["labels"] |= dict(
            pair.split("=") for pair in flags.get("node-labels", "").split(",") if pair
        )
        taints = yaml_text.load(files[kubelet_service.NODE_CONFIG].data).get("registerWithTaints")
        node["spec"] |= {"podCIDR": self._pod_cidr(), **({"taints": taints} if taints else {})}
        node["status"] = {
            "nodeInfo": {"machineID": name},
            "addresses": [{"type": "InternalIP", "address": ADDRESSES[name]}],
            "conditions": [{"type": "Ready", "status": "True"}],
        }
        self.api.put(node)

    def _kubelet(self) -> None:
        super()._kubelet()
        if firewall.UNIT_FILE not in self.host.files:  # the unit removes this file when it stops
            self.host.files.pop(firewall.STATE, None)
        if self.has("etcd"):
            self._leave(DATA, data=log_of(self._member_id()))
            self._leave_database()


class JoiningMachine(_Machine):
    """A machine that shares the control plane's API, which signs its certificate once the CA exists."""

    def __init__(self, name: str, first: World) -> None:
        super().__init__(name, build.KeyPair(b"", b""), ADDRESSES[name])
        self.first, self.api = first, first.api

    def _sign_requests(self) -> None:
        files = self.first.host.files
        self.signer = build.KeyPair(*(files[f"/etc/kubernetes/pki/ca.{end}"].data for end in ("crt", "key")))
        super()._sign_requests()


class Site:
    """A control plane and a worker. Preflight runs only `checks`; `events` come from the last command."""

    def __init__(self, state: tuple[State, State] | None = None) -> None:
        self.first = _Machine("cp-1")
        self.api, self.etcd = self.first.api, FakeEtcd(member(1))
        self.worlds = {"cp-1": self.first, **self._other_machines()}
        self.api.world = self  # type: ignore[assignment]
        self.api.server = "https://192.0.2.11:6443"  # type: ignore[attr-defined]
        self.api.put(_ENDPOINTS)
        self.checks: tuple[Check, ...] = ()
        self.events: list[Event] = []
        self.timeout_scale = 0.1
        for world in self.worlds.values():
            world.host.on_start[firewall.UNIT] = opener
            for path, data in settings.FILES.items():
                world.host.write(path, data, 0o600)
        for world, saved in zip(self.worlds.values(), state or (), strict=False):
            world.restore(saved)

    def _other_machines(self) -> dict[str, World]:
        self.worker = JoiningMachine("w-1", self.first)
        return {"w-1": self.worker}

    def turn(self) -> None:
        for world in self.worlds.values():
            world.turn()

    def save(self) -> tuple[State, State]:
        return self.first.save(), self.worker.save()

    def init_and_join(self, said: Said, *, dry_run: bool = False) -> None:
        """Run the local command on each machine in turn: `init` on the first, then `join` or `etcd init`."""
        common: dict[str, Any] = {"dry_run": dry_run}
        load_context = preflight.load_join_context
        with self._command():
            for name, world in self.worlds.items():
                with (
                    typed._here(world, checked=True),
                    mock.patch.object(preflight, "load_join_context", load_context),
                ):
                    self._run_locally(name, text(said), common)

    def _run_locally(self, name: str, document: str, common: dict[str, Any]) -> None:
        emit, role = self.events.append, role_of(name)
        if name == "cp-1":
            init.init(InitOptions(typed.read(document).spec, skip=_LOCAL_ONLY | {"token"}, **common), emit)
        elif role == "etcd":
            spec = typed.read(document, layers.ETCD_MACHINE).spec
            etcd_member.set_up_member(EtcdMachineOptions(spec, skip=_LOCAL_ONLY, **common), emit)
        else:
            authority = self.first.host.files["/etc/kubernetes/pki/ca.crt"].data
            spec = typed.read(document, layers.JOIN).spec
            options = JoinOptions(
                ADDRESSES["cp-1"], 8443, typed.TOKEN, (), spec, role, skip=_LOCAL_ONLY, **common
            )
            with mock.patch.object(discovery, "discover", lambda search: (self.api, authority)):
                join.join(options, emit)

    def up(self, said: Said, **more: Any) -> FleetResult:
        return self._fleet(up_apply.up, said, more)

    def plan(self, said: Said, **more: Any) -> FleetResult:
        return self._fleet(plan.plan, said, more)

    def differences(self) -> dict[tuple[str, str], str]:
        """Return the changes that the last command reported, by machine and step."""
        steps = (event for event in self.events if isinstance(event, StepFinished) and event.state != "ok")
        return {(step.host, step.step): f"{step.summary}\n{step.diff or ''}" for step in steps}

    def _fleet(self, command: Callable[..., FleetResult], said: Said, more: dict[str, Any]) -> FleetResult:
        machines = (
            Machine(name, frozenset({role_of(name)}), address=ADDRESSES[name]) for name in self.worlds
        )
        spec, inventory = typed.read(text(said)).spec, Inventory("hosts.ini", tuple(machines))
        options = FleetOptions(spec, inventory, **more)
        with self._command():
            return command(options, self.events.append, lambda machine: self.worlds[machine.name].host)

    @contextlib.contextmanager
    def _command(self) -> Iterator[None]:
        self.events = []
        for name, world in self.worlds.items():
            host = world.host
            host.known_facts = dataclasses.replace(
                host.facts(),
                machine_id=name,
                joined=kubeconfig.PATH in host.files,
                clock=time.time(),
                pool_record=(host.read(POOL_RECORD) or b"").decode().strip(),
            )
        with timeouts.scaled_by(self.timeout_scale), contextlib.ExitStack() as stack:
            for where, attribute, stand_in in (
                (cluster_access, "connect_with_ca_key", lambda *_, **__: self.api),
                (cluster_access, "lazy_api", lambda *_, **__: self.api),
                (cluster_access, "connect_etcd", lambda *_, **__: self.etcd),
                (etcd_local, "connect", lambda *_: self.etcd),
                (ArtifactSources, "source", lambda *_: FakeSource()),
                (health, "wait_until_healthy", lambda *_: None),
                (haproxy.ApiServerAnswers, "unmet_reason", lambda *_: None),
                (endpoint_check, "check", lambda *_, **__: ""),
                (serving, "problems", lambda *_: {}),
                (checks, "CHECKS", self.checks),
            ):
                stack.enter_context(mock.patch.object(where, attribute, stand_in))
            yield
