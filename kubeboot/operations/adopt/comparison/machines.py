"""Compares a machine's sysctls and files, and its Node's labels, taints and addresses."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from kubeboot.base import malformed
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.base.quoting import arg
from kubeboot.cluster.setup.existing_settings import read_fields
from kubeboot.components.etcd.external_etcd import EnsureClientFile
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.network import cni_config
from kubeboot.components.node.node_registration import MarkNode
from kubeboot.config.patches import json_patch
from kubeboot.engine import dry_run
from kubeboot.engine.events import Event, StepFinished
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Step, View
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.cluster import node_addresses
from kubeboot.operations.adopt.comparison import intended
from kubeboot.operations.adopt.comparison.differences import Difference, Subject, between
from kubeboot.operations.adopt.steps import adopted_pods
from kubeboot.preflight.model import Finding
from kubeboot.steps.files import EnsureFile, permission_changes
from kubeboot.steps.kernel import EnsureSysctl

_COMPARED_ELSEWHERE = frozenset(
    {kubelet_service.UNIT_FILE, kubelet_service.KUBEADM_FILE, kubelet_service.CONFIG, kubelet_service.FLAGS}
    | {f"{MANIFEST_DIR}/{name}.yaml" for name in (*adopted_pods.COMPONENTS, "haproxy", "keepalived")}
)
_WITHOUT_FIXED_CONTENT = ("pki/", "kubeconfig/", "etcd/data-dir", "runtime/cni-", "kubelet/kubectl")
_CNI_CONFIG = Subject(
    cni_config.PATH,
    "CNIConfig",
    "to keep the file, adopt the cluster with `networking: {podNetwork: none}` in --config FILE",
)
_FIX_ETCD_CLIENT = (
    "kubeboot gives all API servers the same files for etcd; ignore this error to replace them with those "
    "of the first control plane"
)


def compare_steps(task: Task, first_steps: Sequence[Step]) -> tuple[list[Difference], list[Finding]]:
    """Return the sysctls and files that the machine's steps would change, and the steps that are blocked."""
    host, steps = task.machine.view(), {step.id: step for step in (*task.plan.steps, *first_steps)}
    plan = Plan("adopt", "", tuple(steps.values()), task.plan.roles, task.plan.skipped).only(_is_compared)
    events: list[Event] = []
    fetch = host.fetch if isinstance(host, batch_reads.BatchedView) else lambda: None
    dry_run.preview(plan, dict.fromkeys((task.on, CLUSTER), View(host, task.api)), events.append, fetch)
    results = [event for event in events if isinstance(event, StepFinished) and event.state != "ok"]
    differences = [each for result in results for each in _describe(host, steps[result.step], result)]
    if "node/cni-config" in steps and (current := host.read(cni_config.PATH)):
        future = batch_reads.fetch_and_read(host, lambda: cni_config.content(host))
        with malformed.interpreting(cni_config.PATH, host=task.name):
            plugins = _plugins(current)
        differences += between(_CNI_CONFIG, plugins, _plugins(future))
    blocked = (result for result in results if result.state == "blocked")
    return differences, [Finding(f"Step-{each.step}", each.summary, each.hint or "") for each in blocked]


def _is_compared(step: Step) -> bool:
    if path := step.exact_file():
        return path not in _COMPARED_ELSEWHERE
    return isinstance(step, EnsureSysctl) or step.id.startswith(_WITHOUT_FIXED_CONTENT)


def _describe(host: HostView, step: Step, result: StepFinished) -> Iterator[Difference]:
    if isinstance(step, EnsureSysctl) and result.state != "blocked":
        fix = (
            f"test the value with `sysctl -w {arg(step.key)}={arg(step.value)}`, "
            "then update your file in /etc/sysctl.d"
        )
        if "conntrack" in step.key:
            fix += (
                "; to keep your value and kube-proxy, set `networking: {kubeProxy: false}` in --config FILE"
            )
        current = host.sysctl(step.key)
        yield Difference(
            Subject(intended.SYSCTLS, f"Sysctl-{step.key}", fix), (step.key,), current, step.value
        )
    elif result.state == "drift":
        yield from _compare_file(host, step, result)


def _compare_file(host: HostView, step: Step, result: StepFinished) -> Iterator[Difference]:
    path = step.exact_file()
    name = path or step.id
    fix = (
        "kubeboot writes a file with this name; move yours, "
        f"for example with `mv {arg(name)} {arg(name)}.own`"
    )
    subject = Subject(
        intended.FILES,
        f"File-{name.replace('/', '-')}",
        _FIX_ETCD_CLIENT if isinstance(step, EnsureClientFile) else fix,
    )
    if result.change == "create":
        yield Difference(subject, (name,), None, "created")
        return
    stat = host.stat(path) if path else None
    if isinstance(step, EnsureFile) and stat and stat.kind == "file" and host.read(name) == step.data:
        for field, (current, desired) in permission_changes(stat, step.mode, step.owner).items():
            yield Difference(subject, (name, intended.PERMISSIONS, field), current, desired)
    else:
        yield Difference(subject, (name,), "as found", "kubeboot's" if path else result.summary)


def _plugins(data: bytes) -> dict[str, Any]:
    config = read_fields(data)
    return {**config, "plugins": {each.get("type"): each for each in config.get("plugins") or ()}}


def compare_node(node: Object, steps: Iterable[Step], flags: Mapping[str, Any]) -> Iterator[Difference]:
    """Compare the Node with the result of these steps and of a kubelet with these flags."""
    future, name, addresses = node, node["metadata"]["name"], node_addresses(node)
    for step in steps:
        if isinstance(step, MarkNode):
            future = json_patch.merge(future, step.patch(future))
    given = flags.get("--node-ip", "").split(",")
    is_detected = flags.get("--cloud-provider") or given[0] in ("", "::", "0.0.0.0")  # noqa: S104 - no listener
    fix = (
        f"correct the machine's group, address, labels or taints in the inventory, "
        f"or make this change first: `kubectl edit node {arg(name)}`"
    )
    return between(
        Subject(intended.NODE, "NodeDiffers", fix),
        _normalize_node(node, name, addresses),
        _normalize_node(future, flags.get("--hostname-override", name), addresses if is_detected else given),
    )


def _normalize_node(node: Object, name: str, addresses: Sequence[str]) -> dict[str, Any]:
    taints = node.get("spec", {}).get("taints") or ()
    return {
        "name": node["metadata"]["name"] if "%" in name else name.lower(),
        "labels": node["metadata"].get("labels"),
        "taints": {f"{each['key']}:{each['effect']}": each.get("value") or "" for each in taints},
        "addresses": dict(zip(("primary", "secondary"), addresses, strict=False)),
    }
