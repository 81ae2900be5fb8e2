"""Checks that find, before the first change, everything that an adoption would lose or be stopped by."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Mapping

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.cluster.setup import preflight
from kubeboot.components.control_plane.static_pod import EnsureStaticPod
from kubeboot.components.etcd import etcd_version
from kubeboot.components.load_balancer import haproxy
from kubeboot.config import etcd_flags, versions
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.discovery import owners_parts
from kubeboot.fleet.runs import health, staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import node_of
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.etcd.etcd_api import EtcdRefused, EtcdView, Member
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL, kubelet_version, node_addresses, without_images
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.adopt import machine_checks, network_addons, settings, workloads
from kubeboot.operations.adopt.begin import FoundCluster
from kubeboot.operations.adopt.comparison import report
from kubeboot.operations.adopt.installers import (
    certificate_directory,
    cluster_configuration,
    cluster_dns,
    recognition,
)
from kubeboot.operations.adopt.kept_settings import KeptAddons
from kubeboot.operations.adopt.steps import adopted_machine, adopted_pods
from kubeboot.plans import up
from kubeboot.preflight.checks import with_level
from kubeboot.preflight.model import Finding, PreflightContext

_KEYS = "encryption-provider-config"
_NEVER_IGNORED = frozenset(
    {
        "EtcdDataDir",
        "ControlPlaneMissing",
        "DuplicateNode",
        "ObjectRefused",
        "WorkerCertificate",
        recognition.CLUSTER_API,
        cluster_configuration.RANGES,
    }
)
"""Errors that cannot be ignored. In order: etcd would start in a directory without its data; a control plane
would be left unadopted; two kubelets would run the same pods; the run could not finish; a worker could
pose as a server; a controller would undo the adoption; the address ranges cannot work."""


def require_ready(run: FleetRun, found: FoundCluster) -> None:
    """Emit all findings. Raise PreflightFailed if something could not be preserved."""
    problems = find_problems(run, found, report.compare(run, found))
    preflight.raise_for_findings(map(_with_machine, problems), run.runner.emit)


def _with_machine(finding: Finding) -> Finding:
    """Prefix an error with its machine's name, because the errors of all machines are shown in one list."""
    is_listed = finding.level == "error" and finding.host
    return (
        dataclasses.replace(finding, message=f"{finding.host}: {finding.message}") if is_listed else finding
    )


def find_problems(run: FleetRun, found: FoundCluster, comparison: report.Comparison) -> tuple[Finding, ...]:
    """Return the findings for the cluster and its machines. Ignored errors become warnings."""
    api, spec = staged_run.require_cluster(run).api, run.factory.spec
    foreign = {name: task for name, task in found.tasks.items() if name in found.kubelets}
    nodes = api.list("v1", "Node", keep=without_images)
    by_name = {node["metadata"]["name"]: node for node in nodes}
    by_machine = run.results.on_each(foreign, lambda task: _find_on_machine(task, spec, found, by_name))
    tasks = {node_of(task).name: task for task in foreign.values()}
    adopted = [node for node in nodes if node["metadata"]["name"] in tasks]
    haproxy_ports = {spec.load_balancer.port, haproxy.health_port(spec)}
    problems = (
        *recognition.find_problems(nodes, run.lead.view()),
        *certificate_directory.describe(run.lead.view()),
        *_find_in_settings(spec),
        *cluster_configuration.find_replaced_endpoint(api),
        *owners_parts.find_for_adoption(api, spec),
        *_find_missing(nodes, {node_of(task).name for task in found.tasks.values()}),
        *_find_in_nodes(adopted, tasks, spec),
        *_find_in_etcd(health.find_etcd(run, staged_run.require_cluster(run)), spec.kubernetes_version),
        *_find_clones(found.tasks.values()),
        *_find_in_addons(api, spec, found.addons),
        *found.warnings,
        *comparison.findings,
        *_find_differences(found, spec),
        *workloads.find_problems(api, adopted, _haproxy_requests(tasks), haproxy_ports),
        *workloads.find_lone_services(api, tasks, spec.kubernetes_version),
        *(finding for findings in by_machine.values() for finding in findings),
    )
    marked = (dataclasses.replace(each, can_be_ignored=each.name not in _NEVER_IGNORED) for each in problems)
    return tuple(with_level(each, run.factory.ignored) for each in marked)


def _find_on_machine(
    task: Task, spec: ClusterSpec, found: FoundCluster, nodes: Mapping[str, Object]
) -> tuple[Finding, ...]:
    machine = task.machine
    context = PreflightContext(
        up.machine_spec(spec, machine.entry), node_of(task), machine.facts, machine.view(), is_managed=True
    )
    node = nodes.get(context.node.name, {})
    findings = machine_checks.find_problems(context, found.kubelets[task.name].kept, node)
    if task.machine.role == "worker" and adopted_machine.has_haproxy_pod(task.api, context.node.name):
        findings = tuple(finding for finding in findings if finding.name != "PortInUse")
    if refused := adopted_machine.find_refusal(spec, context.node):
        findings = (*findings, refused)
    return tuple(dataclasses.replace(finding, host=task.name) for finding in findings)


def _haproxy_requests(tasks: Mapping[str, Task]) -> dict[str, tuple[tuple[str, str], ...]]:
    return {
        name: step.pod.requests
        for name, task in tasks.items()
        for step in task.plan.steps
        if isinstance(step, EnsureStaticPod) and step.pod.name == "haproxy"
    }


def _find_in_settings(spec: ClusterSpec) -> Iterator[Finding]:
    version = versions.parse(spec.kubernetes_version)
    if version is None or not versions.is_supported(version):
        yield Finding(
            "KubernetesVersion",
            f"the cluster runs {spec.kubernetes_version}, but this version of kubeboot supports only "
            f"{versions.list_supported()}",
            "upgrade the cluster to a supported version with `kubeadm upgrade` first",
        )
    problems = (each for each in all_rules.check(spec) if each.path != ("kubernetesVersion",))
    yield from map(cluster_configuration.as_finding, problems)


def _find_missing(nodes: Iterable[Object], known: set[str]) -> Iterator[Finding]:
    missing = [node["metadata"] for node in nodes if node["metadata"]["name"] not in known]
    planes = [meta["name"] for meta in missing if CONTROL_PLANE_LABEL in (meta.get("labels") or {})]
    if planes:
        yield Finding(
            "ControlPlaneMissing",
            f"the control planes {shortened(planes)} are not in the inventory, or are unreachable",
            "a Node's label proves nothing, so list each machine with the role that you gave it; if one no "
            "longer exists, run `kubectl delete node NAME`",
        )
    if workers := [meta["name"] for meta in missing if meta["name"] not in planes]:
        yield Finding(
            "NodesMissing",
            f"these Nodes are not in the inventory and remain managed by kubeadm: {shortened(workers)}",
            "add them to the inventory to adopt them too, now or later",
            "warning",
        )


def _find_clones(tasks: Iterable[Task]) -> Iterator[Finding]:
    by_node: dict[str, list[str]] = {}
    by_id: dict[str, list[str]] = {}
    for task in tasks:
        by_node.setdefault(task.on, []).append(task.name)
        by_id.setdefault(task.machine.facts.machine_id, []).append(task.name)
    for node, names in by_node.items():
        if len(names) > 1:
            yield Finding(
                "DuplicateNode",
                f"{' and '.join(names)} have the identity of the same Node, {node}",
                "list each machine only once; if one is a clone, run `kubeadm reset` on it and join it under "
                "a different name",
            )
    for names in by_id.values():
        if len(names) > 1:
            yield Finding(
                "DuplicateMachineID",
                f"{shortened(names)} have the same /etc/machine-id",
                "no action is needed; kubeboot identifies the machines by their kubelet certificates",
                "warning",
            )


def _find_in_nodes(
    nodes: Iterable[Object], tasks: Mapping[str, Task], spec: ClusterSpec
) -> Iterator[Finding]:
    """Check the Nodes. Another kubelet version would restart containers, or shows an unfinished upgrade."""
    named = {str(node["metadata"]["name"]): node for node in nodes}
    found = {name: kubelet_version(node) for name, node in named.items()}
    if behind := [f"{name} ({each})" for name, each in found.items() if each != spec.kubernetes_version]:
        yield Finding(
            "NodeVersions",
            f"not every kubelet has the cluster's version {spec.kubernetes_version}: {shortened(behind)}",
            "finish the upgrade: run `kubeadm upgrade node` on these Nodes, then install the same version of "
            "the kubelet",
        )
    if unready := [name for name, node in named.items() if not object_status.is_ready(node)]:
        yield Finding(
            "NodeReady",
            f"these Nodes are not Ready: {shortened(unready)}",
            "run `kubectl describe node NAME` to see why, or leave the worker out of the inventory for now",
        )
    for name, node in named.items():
        now, planned = node_addresses(node), node_of(tasks[name]).address
        if now and planned not in now:
            yield Finding(
                "NodeAddressChanges",
                f"the address of Node {name} will change from {now[0]} to {planned}",
                f"if this is not intended, set the machine's `address` (with Ansible, `ip`) to {now[0]}",
                "warning",
            )


def _find_in_etcd(etcd: EtcdView | None, kubernetes_version: str) -> Iterator[Finding]:
    """Check that all etcd members are healthy, because each of them will be restarted."""
    try:
        problems = [(each, _member_problem(etcd, each)) for each in etcd.members()] if etcd else []
    except (errors.Unreachable, EtcdRefused) as error:
        yield Finding("EtcdHealth", error.message, "see the etcd log in /var/log/pods/kube-system_etcd-*")
        return
    for member, problem in problems:
        if problem:
            fix = (
                "repair the member; if its machine is permanently lost: "
                f"`etcdctl member remove {arg(member.id)}`"
            )
            yield Finding("EtcdHealth", f"etcd member {member.label}: {problem}", fix)
    wanted = etcd_flags.etcd_minor(kubernetes_version)
    running = etcd_version.running_versions(etcd) if etcd else ()
    if others := sorted(each for each in running if etcd_version.minor(each) != etcd_version.minor(wanted)):
        yield Finding(
            "EtcdVersion",
            f"the cluster runs etcd {' and '.join(others)}, but kubeboot installs etcd {wanted} with "
            f"{kubernetes_version}; a change of etcd's minor version could not be rolled back",
            "run `kubeadm upgrade apply` with --etcd-upgrade to install the etcd that matches the cluster",
        )


def _member_problem(etcd: EtcdView, member: Member) -> str | None:
    if member.learner:
        return "it is still a learner, because its `kubeadm join` has not finished"
    return etcd.health_problem(member) or ", ".join(etcd.member_status(member).problems) or None


def _find_in_addons(api: ApiView, spec: ClusterSpec, kept: KeptAddons) -> Iterator[Finding]:
    if not spec.networking.traits.is_managed:
        why = (
            network_addons.flannel_difference(api, spec.networking.pod_subnet)
            or kept.flannel
            or "your configuration says so"
        )
        yield Finding(
            "PodNetwork",
            f"the pod network stays unchanged and will not be managed by kubeboot: {why}",
            "no action is needed; `kubeboot upgrade` will not update it either",
            "warning",
        )
    if not spec.networking.kube_proxy:
        why = settings.proxy_difference(api, spec) or kept.proxy or "your configuration says so"
        yield Finding(
            "KubeProxy",
            f"the Service proxy stays unchanged and will not be managed by kubeboot: {why}",
            "no action is needed now; if you run kubeadm's kube-proxy, update its image after each upgrade",
            "warning",
        )
    if not spec.dns.managed:
        why = cluster_dns.difference(api, spec) or kept.dns or "your configuration says so"
        yield Finding(
            "ClusterDNS",
            f"the cluster DNS stays unchanged and will not be managed by kubeboot: {why}",
            "no action is needed; `kubeboot upgrade` will not update it either",
            "warning",
        )
        return
    files = network_addons.read_dns_files(api)
    if "Corefile" not in files:
        yield Finding(
            "CoreDNS",
            "kubeboot would install CoreDNS, but the cluster has no ConfigMap kube-system/coredns with a "
            "Corefile",
            "keep your own DNS with `dns: {managed: false}` in --config FILE",
        )


def _find_differences(found: FoundCluster, spec: ClusterSpec) -> Iterator[Finding]:
    for text in adopted_pods.differences(found.pods):
        yield Finding(
            "ControlPlanesDiffer",
            f"{text}; kubeboot uses the same settings on all control planes",
            "make the setting the same on all control planes, or choose its value in --config FILE",
        )
    places = {name: pods["etcd"].data_dir for name, pods in found.pods.items() if "etcd" in pods}
    if len(set(places.values())) > 1:
        yield Finding(
            "EtcdDataDir",
            f"the etcd data directories differ: {', '.join(f'{at} on {n}' for n, at in places.items())}",
            "on one machine at a time: stop its etcd, move the directory, and correct etcd.yaml",
        )
    keys = next((each.value for each in spec.api_server.extra_args if each.name == _KEYS), None)
    digests = {name: found.tasks[name].machine.view().sha256(keys) for name in found.pods} if keys else {}
    if len(set(digests.values())) > 1:
        yield Finding(
            "EncryptionKeys",
            f"{keys} differs between {', '.join(digests)}, so an API server may fail to read some Secrets",
            "put the same file on all control planes, containing every key that is in use",
        )
