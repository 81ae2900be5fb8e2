"""Adds settings to a cluster's configuration that would be lost according to the first comparison."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Mapping, Sequence

from kubeboot.base import yaml_text
from kubeboot.components.effective import kubelet as effective_kubelet
from kubeboot.components.kubelet import kubelet_service
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import Argument, ClusterSpec, Dns, Patch
from kubeboot.fleet.runs import staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.adopt.comparison import (
    documents,
    file_owners,
    intended,
    objects,
    requested,
    static_pods,
)
from kubeboot.operations.adopt.comparison.differences import Rule, find_rule
from kubeboot.operations.adopt.comparison.objects import ObjectChange
from kubeboot.preflight.model import Finding, read_each

_PER_MACHINE = frozenset(
    {
        "address",
        "healthz-bind-address",
        "hostname-override",
        "node-ip",
        "node-labels",
        "pod-cidr",
        "provider-id",
    }
    | {"register-with-taints", "reserved-cpus", "reserved-memory"}
)
_RETIRED = ("container-runtime", "pod-infra-container-image")


@dataclasses.dataclass(frozen=True)
class KeptAddons:
    """The reason why each addon stays user-managed, if it does, and warnings about CoreDNS."""

    flannel: str = ""
    proxy: str = ""
    dns: str = ""
    findings: tuple[Finding, ...] = ()


def keep_addons(run: FleetRun, tasks: Mapping[str, Task]) -> KeptAddons:
    """Leave an edited flannel or kube-proxy user-managed, and turn CoreDNS Deployment edits into a patch."""
    cluster, spec, rules = (
        staged_run.require_cluster(run),
        run.factory.spec,
        requested.rules(run.given_spec),
    )
    if cluster.lead.name not in tasks:
        return KeptAddons()
    plan = tasks[cluster.lead.name].plan
    flannel, proxy = (
        "; ".join(_find_edits(objects.read(cluster, plan, group), spec, rules))
        for group in ("network", "proxy")
    )
    left = {**({"pod_network": "none"} if flannel else {}), **({"kube_proxy": False} if proxy else {})}
    networking = spec.networking.model_copy(update=left)
    spec = spec.model_copy(update={"networking": networking, **({"kube_proxy": {}} if proxy else {})})
    dns, findings = "", tuple[Finding, ...]()
    for change in objects.read(cluster, plan, "dns"):
        if change.refusal:
            dns, spec = change.refusal, spec.model_copy(update={"dns": Dns(managed=False)})
        elif change.name == intended.COREDNS and change.live is not None and not dns:
            spec, findings = _keep_deployment(change, spec, rules)
    staged_run.use_spec(run, spec)
    return KeptAddons(flannel, proxy, dns, findings)


def _keep_deployment(
    change: ObjectChange, spec: ClusterSpec, rules: Sequence[Rule]
) -> tuple[ClusterSpec, tuple[Finding, ...]]:
    differences = list(objects.compare(change, spec))
    if patch := documents.keeping_patch(change.live or {}, change.future, differences, rules):
        kept = Patch(target="corednsdeployment", patch=yaml_text.dump(patch))
        spec = _with_patches(spec, (kept, *spec.patches.inline))
    images = (each for each in differences if each.field == "containers.coredns.image")
    return spec, tuple(
        _own_image(each.before) for each in images if not find_rule(each, (*rules, *intended.CHANGES))
    )


def _find_edits(changes: Iterable[ObjectChange], spec: ClusterSpec, rules: Sequence[Rule]) -> Iterator[str]:
    for change in changes:
        differences = objects.compare(change, spec)
        if change.refusal:
            yield change.refusal
        elif edits := [
            each.summary for each in differences if not find_rule(each, (*rules, *intended.CHANGES))
        ]:
            yield f"kubeboot would change {change.name} ({shortened(dict.fromkeys(edits))})"


def _own_image(image: object) -> Finding:
    return Finding(
        "CoreDNSImage",
        f"CoreDNS keeps its current image {image}, even after upgrades",
        "no action is needed; to use kubeboot's image, remove `image` from the patch for corednsdeployment",
        "warning",
    )


def _with_patches(spec: ClusterSpec, inline: tuple[Patch, ...]) -> ClusterSpec:
    return spec.model_copy(update={"patches": spec.patches.model_copy(update={"inline": inline})})


def keep_file_access(run: FleetRun, tasks: Mapping[str, Task]) -> tuple[Finding, ...]:
    """Let each component that mounts another user's files keep its capabilities, and return warnings."""
    planes = {name: task for name, task in tasks.items() if task.is_control_plane}
    found = run.results.on_each(planes, _find_inaccessible)
    spec, components = run.factory.spec, sorted({name for files in found.values() for name in files})
    if components:
        staged_run.use_spec(
            run, _with_patches(spec, (*spec.patches.inline, *map(file_owners.keeping_patch, components)))
        )
    return tuple(
        Finding(
            "FileOwners",
            f"{component} keeps the default capabilities of a container, which it needs for {file}",
            "no action is needed; once root owns all mounted files, you can remove the patch that keeps them",
            "warning",
            machine,
        )
        for machine, files in found.items()
        for component, file in files.items()
    )


def _find_inaccessible(task: Task) -> dict[str, str]:
    host = task.machine.view()
    changes = static_pods.read(host, task.plan)
    return {each.pod.name: file for each in changes if (file := file_owners.find_inaccessible(host, each))}


def keep_common_flags(run: FleetRun) -> None:
    """Turn flags that all kubelets share into `node.kubeletExtraArgs`, so that new machines get them too."""
    spec = run.factory.spec
    if "kubelet_extra_args" in spec.node.model_fields_set:
        return
    nodes = {name: machine for name, machine in run.selected.items() if machine.facts.joined}
    found = run.results.on_each(
        nodes, lambda machine: _read_shareable(machine.view(), spec.kubernetes_version)
    )
    common = (
        [Argument(name=name, value=value) for name, value in sorted(set.intersection(*found.values()))]
        if found
        else []
    )
    problems = all_rules.check(_with_flags(spec, common)) if common else ()
    refused = {problem.path[2:3] for problem in problems if problem.path[:2] == ("node", "kubeletExtraArgs")}
    if accepted := [each for number, each in enumerate(common) if (number,) not in refused]:
        staged_run.use_spec(run, _with_flags(spec, accepted))


def _with_flags(spec: ClusterSpec, flags: Iterable[Argument]) -> ClusterSpec:
    return spec.model_copy(update={"node": spec.node.model_copy(update={"kubelet_extra_args": tuple(flags)})})


def _read_shareable(host: HostView, version: str) -> set[tuple[str, str]]:
    """Return the flags that can be shared: no paths, which new machines lack, and no lists, which add up.

    Flags from a file that will no longer be read are left to the comparison, which reports the right file.
    """
    kubelet = effective_kubelet.read_running(host, version)
    files = batch_reads.fetch_and_read(host, lambda: read_each(host.read, kubelet_service.ENVIRONMENT_FILES))
    texts = {path: (data or b"").decode(errors="replace") for path, data in files.items()}
    overruled = texts.keys() - {kubelet_service.effective_environment_file(texts)}
    stored = dict(kubelet.after_restart().pairs)
    return {
        (name, value)
        for name, value in dict(kubelet.pairs).items()
        if name not in _PER_MACHINE
        and not name.startswith(_RETIRED)
        and not value.startswith("/")
        and kubelet.types.get(name) != "stringSlice"
        and stored.get(name) == value
        and kubelet.origin(f"--{name}") not in overruled
    }
