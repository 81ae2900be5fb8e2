"""The plans of `os upgrade` and `os reboot` for one machine, in the order in which they run."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.components.control_plane import availability, control_plane_pods
from kubeboot.components.etcd import etcd_version
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.network import providers
from kubeboot.components.node import drain, volumes
from kubeboot.components.workloads.turns import Turn
from kubeboot.components.workloads.view import ClusterView
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Condition, Step
from kubeboot.host.distributions import PackageManager
from kubeboot.kube.records.maintenance_record import CORDONED, Maintenance
from kubeboot.operations.os import container_check, os_update_steps
from kubeboot.pki import addresses
from kubeboot.plans.pause import Pause
from kubeboot.steps import waits
from kubeboot.steps.change_record import RecordChange

PHASE = "os"


def plan_record(host: str, record: Maintenance) -> Plan:
    """Store the record in the cluster."""
    step = RecordChange(id="os/record", title="Record the maintenance", on=CLUSTER, record=record)
    return Plan(PHASE, record.sentence, (step,), {host: "control_plane"})


def plan_request(node: NodeSettings, drained: ClusterView | None = None) -> Plan:
    """Record on the machine that it needs a reboot.

    If it was `drained`, it first waits until this view shows that its volumes are detached.
    """
    step = os_update_steps.RequestReboot(id="os/request", title="Request a reboot", on=node.name)
    bypass = "use --no-drain to reboot with them attached"
    released = volumes.VolumesReleased(node.name, bypass, cluster=drained)
    wait = waits.Await(
        id="os/volumes", title="Wait for the volumes to detach", on=node.name, condition=released
    )
    return _in_order(node, "request a reboot", *((wait, step) if drained else (step,)))


def plan_drain(node: NodeSettings, seconds: float, turn: Turn | None, ignored: frozenset[str]) -> Plan:
    """Cordon the Node, and move its pods."""
    bypass = "use --no-drain to update and reboot machines without evicting their pods"
    steps = drain.steps(
        PHASE,
        node.name,
        seconds,
        ignored=ignored,
        mark=CORDONED,
        bypass=bypass,
        turn=turn,
        warns=turn is not None,
    )
    return _in_order(node, "drain it", *steps)


def plan_packages(
    node: NodeSettings, manager: PackageManager, names: tuple[str, ...], proxy: Mapping[str, str]
) -> Plan:
    """Install the updates."""
    step = os_update_steps.UpgradePackages(
        id="os/packages", title="Install the updates", on=node.name, manager=manager, names=names, proxy=proxy
    )
    return _in_order(node, "update its packages", step)


def plan_reboot(spec: ClusterSpec, node: NodeSettings, *, shares_virtual_ip: bool) -> Plan:
    """Hand over the machine's virtual IP and etcd leadership, and begin the requested reboot.

    The API server stops before its etcd member does. Its manifest is restored at the last moment, so that it
    starts with the machine even if this run is killed.
    """
    reboot = os_update_steps.Reboot(
        id="os/reboot",
        title=f"Reboot {node.name}",
        on=node.name,
        operation=availability.StopMember(node.name) if runs_etcd(spec, node) else None,
    )
    pause = Pause(PHASE, node, spec.api_server.bind_port)
    steps: list[Step] = []
    if shares_virtual_ip and spec.load_balancer.virtual_ip:
        released = os_update_steps.AddressReleased(node.name, spec.load_balancer.virtual_ip.address)
        steps.append(
            os_update_steps.ReleaseVirtualIp(
                id="os/virtual-ip", title="Release the virtual IP", on=node.name, condition=released
            )
        )
    if runs_etcd(spec, node):
        steps.append(pause.move_leader(reboot))
    if node.role == "control_plane":
        steps += (*pause.stop(reboot, after=(), kubelet_stays=False), pause.resume())
    return _in_order(node, "reboot", *steps, reboot)


def plan_return(spec: ClusterSpec, node: NodeSettings, *, is_updated: bool) -> Plan:
    """Wait until everything on the machine is healthy, then uncordon its Node."""
    name, is_node = node.name, node.is_node
    balancer = haproxy.ApiServerAnswers(name, addresses.loopback(node.address), spec.load_balancer.port)
    works = os_update_steps.NodeWorks(name, agents=providers.of(spec).daemon_sets())
    table: tuple[tuple[bool, str, str, Condition], ...] = (
        (runs_etcd(spec, node), "etcd", "etcd", etcd_version.MemberRuns(name)),
        (
            node.role == "control_plane",
            "api-server",
            "the API server",
            control_plane_pods.ApiServerReady(name, was_stopped=True),
        ),
        (is_node, "node", name, works),
        (node.role == "load_balancer", "haproxy", "haproxy", balancer),
    )
    steps: list[Step] = [
        waits.Await(id=f"os/{step}", title=f"Wait for {what}", on=name, condition=condition)
        for applies, step, what, condition in table
        if applies
    ]
    if is_node:
        steps.append(
            container_check.DeletePod(id="os/old-test-pod", title="Delete an earlier test pod", on=name)
        )
        steps += _container_check(name) if is_updated else ()
        title = f"Return {name} to service"
        steps.append(os_update_steps.ReturnToService(id="os/uncordon", title=title, on=name, node=name))
    return _in_order(node, "return to service", *steps)


def _container_check(node: str) -> tuple[Step, ...]:
    """Start a test pod. After a failure it stays until the next run, so that it can be inspected."""
    runs = container_check.PodRuns(node)
    return (
        container_check.StartPod(id="os/test-pod", title="Start a test pod", on=node),
        waits.Await(id="os/test-container", title="Wait for the test container", on=node, condition=runs),
        container_check.DeletePod(id="os/test-pod-deleted", title="Delete the test pod", on=node),
    )


def runs_etcd(spec: ClusterSpec, node: NodeSettings) -> bool:
    """Return whether the machine runs an etcd member."""
    return node.role == "etcd" or (node.role == "control_plane" and spec.etcd.external is None)


def _in_order(node: NodeSettings, title: str, first: Step, *others: Step) -> Plan:
    """Build a plan in which each step requires the one before it."""
    steps = [first]
    for step in others:
        steps.append(dataclasses.replace(step, requires=frozenset({steps[-1].id})))
    return Plan(PHASE, f"{node.name}: {title}", tuple(steps), {node.name: node.role})
