"""kubeboot's commands on in-memory machines, for tests that run them, kill them and compare the results."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import threading
from collections.abc import Callable
from typing import Any

from kubeboot.base import timeouts
from kubeboot.cluster.machine import cluster_access
from kubeboot.components.credentials import bootstrap_token
from kubeboot.components.etcd import local_member
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.other_software import scope as reset_scope
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.events import Event
from kubeboot.engine.failpoints import NO_FAILPOINTS, FailpointCallback, FailpointHook
from kubeboot.engine.plan import Plan
from kubeboot.engine.scheduler import HostContext, Outcome, run
from kubeboot.engine.step import CLUSTER, Step
from kubeboot.engine.values import Secret
from kubeboot.host.model import machine_addresses
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.objects import cluster as kube_cluster
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.pki import tokens
from kubeboot.plans import etcd_plans, init, join, node_settings
from kubeboot.plans import leave as leave_plan
from kubeboot.steps import restarts
from tests.fakes import tls
from tests.fakes.deaths import Killed, Killer, Place, Recorder
from tests.fakes.pictures import bare, essence
from tests.fakes.source import FakeSource
from tests.fakes.world import State, World
from tests.fakes.world_further import FurtherWorld

SPEC = ClusterSpec()
SOURCE = FakeSource()
TOKEN = Secret(tokens.parse("abcdef.0123456789abcdef"))


def quiet(event: Event) -> None:
    """Discard the event."""


def a_machine() -> World:
    return World("cp-1")


def a_worker() -> World:
    made = World("worker-1", tls.authority())
    for kind, name, space in (
        ("DaemonSet", "kube-flannel-ds", "kube-flannel"),
        ("DaemonSet", "kube-proxy", "kube-system"),
    ):
        made.api.put({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name, "namespace": space}})
    return made


def init_plan(world: World) -> Plan:
    node = node_settings.derive(SPEC, world.host.facts(), "control_plane")
    return init.plan(SPEC, node, SOURCE, bootstrap_token.steps(node, TOKEN))


def join_plan(world: World) -> Plan:
    cluster = ClusterFacts(
        tls.authority().certificate,
        SPEC.model_copy(update={"control_plane_endpoint": "192.0.2.1:8443"}),
        "",
        (("192.0.2.1", 6443),),
        "v1.37.3",
    )
    spec = join.cluster_spec(SPEC, cluster)
    return join.plan_worker(spec, node_settings.derive(spec, world.host.facts(), "worker"), SOURCE, cluster)


def an_etcd_machine() -> World:
    return World("etcd-1")


def etcd_plan(world: World) -> Plan:
    node = node_settings.derive(SPEC, world.host.facts(), "etcd")
    return etcd_plans.plan(SPEC, node, SOURCE)


def a_further_machine() -> FurtherWorld:
    return FurtherWorld(INIT.clean[0])


def further_plan(world: World) -> Plan:
    assert isinstance(world, FurtherWorld)
    cluster = ClusterFacts(
        world.given["ca.crt"],
        kube_cluster.cluster_spec(world.api),
        INIT.clean[0].host.files["/var/lib/kubelet/config.yaml"].data.decode(),
        (("192.0.2.11", 6443),),
        "v1.37.3",
    )
    node = node_settings.derive(cluster.spec, world.host.facts(), "control_plane")
    return join.plan_control_plane(
        cluster.spec, node, SOURCE, cluster, world.given, has_api_server=restarts.has_api_server(world.host)
    )


def reset_plan(world: World) -> Plan:
    host = world.host
    touched = host.stat(journal.STATE_DIR) is not None
    return leave_plan.plan_reset(host.name, reset_scope.read(host), touched, leave(world))


def leave(world: World) -> tuple[Step, ...]:
    """Return the steps that leave the cluster, as actions.reset does, using only haproxy's server list."""
    given = cluster_access.read_shared_files(world.host)
    mine = machine_addresses(world.host.facts())
    others = [host for host, _ in haproxy.read_api_servers(world.host) if host not in mine]
    if (
        not isinstance(world, FurtherWorld)
        or not cluster_access.has_all_shared_files(given, None)
        or not others
    ):
        return ()
    identity = local_member.identify(world.host, world.host.name, mine)
    going = leave_plan.LeavingMachine(world.host.name, identity, others[0], given["ca.crt"])
    return leave_plan.leave_steps("leave", going)


def go(
    plan: Plan, world: World, watch: FailpointHook = NO_FAILPOINTS, stop: threading.Event | None = None
) -> Outcome:
    """Run the plan in the same way as fleet.run."""
    if not plan.steps:
        return run(plan, {}, quiet)
    book = journal.Journal(world.host)
    book.begin(plan.command)
    here = world.target(world.host.name)
    own = dataclasses.replace(here, api=NoApi()) if plan.command == "reset" else here
    sites = {world.host.name: HostContext(own, book), CLUSTER: HostContext(world.target(CLUSTER), book)}
    with timeouts.scaled_by(0.02):
        return run(plan, sites, quiet, stop=stop, failpoints=watch)


RACED = ("network/first-pods",)
"""Steps that race with flannel: if flannel writes a file first, the step skips that write's failpoint."""


@dataclasses.dataclass(frozen=True)
class Command:
    """A command, its simulated environment, and the result and failpoints of an uninterrupted run."""

    name: str
    make: Callable[[], World]
    plan: Callable[[World], Plan]

    @functools.cached_property
    def before(self) -> dict[str, Any]:
        return bare(self.make())

    @functools.cached_property
    def steps(self) -> Plan:
        return self.plan(self.make())

    @functools.cached_property
    def clean(self) -> tuple[World, list[Place]]:
        world, recorder = self.make(), Recorder()
        assert go(self.steps, world, FailpointCallback(recorder)).failures == ()
        return world, recorder.places

    @functools.cached_property
    def made(self) -> dict[str, Any]:
        return essence(self.clean[0])

    def killed(self, place: Place) -> World:
        world, stop = self.make(), threading.Event()
        killer = Killer(place, stop)
        with contextlib.suppress(Killed):
            go(self.steps, world, FailpointCallback(killer), stop)
            assert place[0] in RACED, f"{place} was not reached"
        world.sound()
        return world


INIT = Command("init", a_machine, init_plan)
JOIN = Command("join", a_worker, join_plan)
ETCD = Command("etcd init", an_etcd_machine, etcd_plan)
FURTHER = Command("join --control-plane", a_further_machine, further_plan)


def after(command: Command) -> Callable[[], World]:
    @functools.cache
    def state() -> State:
        return command.clean[0].save()

    def make() -> World:
        world = command.make()
        world.restore(state())
        return world

    return make


@functools.cache
def reset_of(command: Command) -> Command:
    return Command(f"reset after {command.name}", after(command), reset_plan)
