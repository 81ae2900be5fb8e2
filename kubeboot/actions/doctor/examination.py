"""`kubeboot doctor`: finds what is wrong with this machine and its cluster, and how to fix it."""

from __future__ import annotations

import dataclasses
import datetime
import functools
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor

from kubeboot import errors
from kubeboot.actions import artifact_source, cluster_access, existing_settings, membership, preflight, status
from kubeboot.actions.doctor import cluster_checks, etcd_machine, load_balancer_machine
from kubeboot.actions.doctor.context import RERUN_COMMANDS, DoctorContext, drift_findings
from kubeboot.actions.run_plan import ClusterAccess
from kubeboot.config import existing_cluster
from kubeboot.config.node import NodeSettings, Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.plan import Plan
from kubeboot.host.api import HostView
from kubeboot.host.local import LocalView
from kubeboot.host.model import Facts
from kubeboot.kube import client
from kubeboot.kube import cluster as kube_cluster
from kubeboot.kube import kubeconfig as kube_kubeconfig
from kubeboot.kube.client import Client
from kubeboot.kube.cluster import ClusterFacts
from kubeboot.pki import profiles
from kubeboot.plans import init, join, settings
from kubeboot.preflight import checks
from kubeboot.preflight.model import ClusterToJoin, Finding

_DEFAULT_HINT = "see `kubectl get nodes,pods -A -o wide`; `kubeboot support` collects the logs"


@dataclasses.dataclass(frozen=True)
class Diagnosis:
    """All findings, and the number of checks."""

    findings: tuple[Finding, ...]
    checks: int

    @property
    def healthy(self) -> bool:
        """Whether there are no errors."""
        return all(finding.level != "error" for finding in self.findings)


@dataclasses.dataclass(frozen=True)
class _Machine:
    """This machine and its cluster. `command`: the last run that set it up, `init` or `join`."""

    host: HostView
    facts: Facts
    api: Client
    spec: ClusterSpec
    node: NodeSettings
    cluster: ClusterFacts | None
    command: str

    @property
    def rerun_command(self) -> str:
        """How to repeat that command here."""
        is_further = self.command == "join" and self.node.role == "control_plane"
        return RERUN_COMMANDS["join-control-plane" if is_further else self.command or "init"]

    @functools.cached_property
    def surroundings(self) -> ClusterToJoin | None:
        """The cluster's Nodes and clock, read once; None if the API does not answer."""
        return preflight.load_join_context(self.api, self.cluster) if self.cluster else None


def examine(spec: ClusterSpec, kubeconfig: str) -> Diagnosis:
    """Run all checks on this machine and its cluster. `spec` has this machine's artifact sources."""
    host = LocalView()
    if load_balancer_machine.is_load_balancer(host):
        count = len(checks.CHECKS) + len(load_balancer_machine.CHECKS) - 1
        return Diagnosis(_with_host(load_balancer_machine.examine(host), host.name), count)
    if etcd_machine.is_etcd_machine(host):
        return Diagnosis(_with_host(etcd_machine.examine(spec, host), host.name), etcd_machine.CHECK_COUNT)
    machine = _read_machine(spec, host, kubeconfig)
    groups = (_preflight, _check_cluster, _drift)
    with ThreadPoolExecutor(len(groups), thread_name_prefix="doctor") as pool:
        results = [
            finding for found in pool.map(lambda check: tuple(check(machine)), groups) for finding in found
        ]
    count = len(checks.CHECKS) + len(cluster_checks.CHECKS) + 1
    return Diagnosis(_with_host(results, machine.node.name), count)


def _with_host(results: Iterable[Finding], host: str) -> tuple[Finding, ...]:
    return tuple(dataclasses.replace(finding, host=finding.host or host) for finding in results)


def _read_machine(local_spec: ClusterSpec, host: HostView, kubeconfig: str) -> _Machine:
    """Read the machine, and the cluster's configuration, from its API or from this control plane."""
    facts, api = host.facts(), _api(host, kubeconfig)
    authority = host.read(f"{profiles.PKI_DIRECTORY}/ca.crt") or b""
    try:
        cluster = kube_cluster.read_facts(api, authority)
    except errors.KubebootError:
        cluster = None
    role: Role = "control_plane" if host.stat(f"{profiles.PKI_DIRECTORY}/apiserver.crt") else "worker"
    can_read = facts.uid == 0 and role == "control_plane"
    existing = cluster.spec if cluster else _recorded_spec(host) if can_read else None
    spec = existing_cluster.joining_spec(existing, local_spec) if existing else local_spec
    address = None
    if role == "worker" and cluster and cluster.control_planes:
        address = host.route_source(cluster.control_planes[0][0])
    member = membership.find(host) if facts.uid == 0 else None
    machine = settings.Machine(facts, role, existing_settings.read_node(host, member), address)
    spec, node = settings.resolve_machine(spec, machine)
    runs = [entry["run"] for entry in journal.read_entries(host) if entry.get("run") in ("init", "join")]
    return _Machine(host, facts, api, spec, node, cluster, runs[-1] if runs else "")


def _recorded_spec(host: HostView) -> ClusterSpec | None:
    """The cluster's configuration as this control plane has it; None if that is damaged."""
    try:
        return existing_settings.read_cluster_spec(host, ())
    except errors.ConfigInvalid:
        return None


def _api(host: HostView, kubeconfig: str) -> Client:
    for path in status.kubeconfig_paths(host, kubeconfig):
        data = host.read(path)
        if data is not None:
            with kube_kubeconfig.errors_with_path(path):
                return client.from_kubeconfig(data, read=kube_kubeconfig.relative_to(path, host.read))
    raise errors.ConfigInvalid(
        f"there is neither {kubeconfig} nor {status.KUBELET_CONF} on this machine",
        hint="kubeboot doctor is for machines of a cluster; on a new machine, use kubeboot preflight",
        reason="KB_KUBECONFIG",
    )


def _preflight(machine: _Machine) -> Iterable[Finding]:
    return preflight.check_running_machine(
        machine.spec, machine.node, machine.facts, machine.host, machine.surroundings
    )


def _check_cluster(machine: _Machine) -> Iterable[Finding]:
    context = DoctorContext(
        machine.node.name,
        machine.node.address,
        machine.spec,
        machine.host,
        machine.api,
        status.read_status(machine.host, machine.api, datetime.datetime.now(datetime.UTC)),
        machine.node.role == "control_plane",
        machine.rerun_command,
    )
    with ThreadPoolExecutor(8, thread_name_prefix="checkup") as pool:
        results = pool.map(lambda check: _run_check(check, context), cluster_checks.CHECKS)
        return [finding for found in results for finding in found]


def _run_check(
    check: Callable[[DoctorContext], Iterable[Finding]], context: DoctorContext
) -> tuple[Finding, ...]:
    """The findings of a check. Its error is a finding too, unless the API is down, which is one already."""
    try:
        return tuple(check(context))
    except errors.KubebootError as error:
        if not context.api_ready:
            return ()
        name, hint = check.__name__, error.hint or _DEFAULT_HINT
        return (Finding(f"Check-{name}", f"{name} cannot be checked: {error.message}", hint),)


def _drift(machine: _Machine) -> Iterable[Finding]:
    """What a rerun of the command that set this machine up would change."""
    cluster, host = machine.cluster, machine.host
    if cluster is None or not machine.command:
        return ()
    return drift_findings(
        lambda: (_plan(machine, cluster), _others(machine, cluster)),
        machine.node.name,
        host,
        machine.api,
        machine.rerun_command,
    )


def _others(machine: _Machine, cluster: ClusterFacts) -> ClusterAccess:
    """What the plan of a further control plane uses beside this machine."""
    external = machine.spec.etcd.external
    if machine.command == "init" or machine.node.role == "worker" or external is not None:
        return ClusterAccess()
    hosts = [address for address, _ in cluster.control_planes]
    shared_files = cluster_access.read_shared_files(machine.host, external)
    return ClusterAccess(machine.api, cluster_access.connect_etcd(shared_files, hosts))


def _plan(machine: _Machine, cluster: ClusterFacts) -> Plan:
    spec, node = machine.spec, machine.node
    source = artifact_source.select(spec, machine.facts.arch, lambda event: None, dry=True)
    if machine.command == "init":
        return init.plan(spec, node, source, ())
    if node.role == "control_plane":
        shared_files = cluster_access.read_shared_files(machine.host, spec.etcd.external)
        peers = machine.surroundings.peers if machine.surroundings else ()
        cluster = kube_cluster.with_unavailable(cluster, peers)
        return join.plan_control_plane(spec, node, source, cluster, shared_files)
    return join.plan_worker(spec, node, source, cluster)
