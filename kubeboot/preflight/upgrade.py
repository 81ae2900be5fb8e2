"""Checks that run before an upgrade, for problems that would stop it halfway or harm a workload."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from kubeboot.base import errors
from kubeboot.base.errors import Symptom
from kubeboot.base.quoting import arg
from kubeboot.components.etcd import etcd_version
from kubeboot.config import component_schema, versions
from kubeboot.config.versions import numbers
from kubeboot.kube.objects.names import shortened
from kubeboot.preflight import admission, evictions, outages
from kubeboot.preflight.model import Finding
from kubeboot.preflight.upgrade_context import UpgradeContext

OLDEST_ETCD: Mapping[tuple[int, ...], tuple[int, ...]] = {(3, 6): (3, 5, 32), (3, 7): (3, 6, 11)}
"""The version that all members need before an upgrade to each minor version. With an older 3.5, members that
were removed long ago can reappear. An older 3.6 cannot read the data of 3.7."""


Check = Callable[[UpgradeContext], Iterable[Finding]]


def find_problems(context: UpgradeContext) -> tuple[Finding, ...]:
    """Return all findings. Data that cannot be read is also reported as a finding."""
    return tuple(finding for check in CHECKS for finding in _run(check, context))


def find_version_problems(context: UpgradeContext) -> Iterator[Finding]:
    """Yield findings for features that the target version has removed or interprets differently."""
    for check in _VERSION_CHECKS:
        yield from _run(check, context)


def find_drain_problems(context: UpgradeContext) -> Iterator[Finding]:
    """Yield the findings about evicted pods and their replacements, for a drain outside an upgrade."""
    for check in (*evictions.CHECKS, *outages.CHECKS, *(admission.CHECKS if context.drained else ())):
        yield from _run(check, context)


def _run(check: Check, context: UpgradeContext) -> Iterator[Finding]:
    try:
        yield from check(context)
    except errors.Interrupted:
        raise
    except errors.KubebootError as error:
        name = check.__name__.strip("_").replace("_", " ")
        hint = error.hint or "run `kubeboot doctor` on a control plane to find the cause"
        yield Finding(
            "Unchecked", f"{name}: cannot be checked: {error.message}", hint, symptoms=error.symptoms
        )


def _nodes(context: UpgradeContext) -> Iterator[Finding]:
    for node in context.nodes:
        if node.problem is None:
            continue
        if node.is_control_plane:
            message = f"control plane {node.name} is not Ready: {node.problem}"
            hint, symptom = "repair this control plane before you upgrade", Symptom("node", (node.name,))
            yield Finding("NodeNotReady", message, hint, symptoms=(symptom,))
        else:
            yield Finding(
                "WorkerNotReady", f"{node.name} is not Ready: {node.problem}",
                "this worker keeps its version; run the same command again when it is Ready", "warning",
            )  # fmt: skip


def _kubelets(context: UpgradeContext) -> Iterator[Finding]:
    target = versions.parse(context.target)
    for node in context.nodes:
        kubelet = versions.parse(node.version)
        problem = versions.kubelet_skew(target, kubelet) if target and kubelet else None
        if problem and kubelet and target and kubelet < target:
            yield Finding(
                "KubeletTooOld", f"{node.name}: {problem}",
                f"upgrade this node first: `kubeboot upgrade apply {arg(context.source)}`",
            )  # fmt: skip


def _etcd(context: UpgradeContext) -> Iterator[Finding]:
    if context.etcd is None:
        return
    for member in context.etcd.members():
        symptoms = (Symptom("etcd", (member.label,)),)
        if problem := context.etcd.health_problem(member):
            yield Finding(
                "EtcdUnhealthy", f"etcd member {member.label}: {problem}",
                "restart the member, or remove it with `kubeboot node remove`", symptoms=symptoms,
            )  # fmt: skip
            continue
        if member.learner:
            yield Finding(
                "EtcdLearner",
                f"{member.label} has not finished joining etcd",
                "repeat `kubeboot join` on that machine",
            )
        status = context.etcd.member_status(member)
        for alarm in status.problems:
            yield Finding(
                "EtcdAlarm", f"etcd member {member.label} reports: {alarm}",
                "`kubeboot doctor` prints the commands that clear the alarm", symptoms=symptoms,
            )  # fmt: skip
        yield from _etcd_step(context, member.label, status.version)


def _etcd_step(context: UpgradeContext, member: str, running: str) -> Iterator[Finding]:
    target = context.etcd_version
    needed = missed_etcd_stop(running, target)
    if needed is None:
        return
    is_patch = etcd_version.minor(needed) == etcd_version.minor(running)
    yield Finding(
        "EtcdTooOld",
        f"etcd member {member} runs {running}, but the upgrade to {target} requires {needed} or later",
        f"{context.correction.hint()}: this installs the newest patch release of the current etcd version"
        if is_patch
        else "upgrade etcd one minor version at a time",
    )


def missed_etcd_stop(running: str, target: str) -> str | None:
    """Return the oldest etcd version that can upgrade to the target, if the running version is older."""
    current, wanted = etcd_version.minor(running), etcd_version.minor(target)
    if not current or not wanted or current >= wanted:
        return None
    oldest = OLDEST_ETCD.get(wanted, (wanted[0], wanted[1] - 1, 0))
    return ".".join(map(str, oldest)) if numbers(running) < oldest else None


# APIs that the new version has removed.


def _removed_apis(context: UpgradeContext) -> Iterator[Finding]:
    for api_version, resource in removed_resources(context.source, context.target):
        names = context.api.list(api_version, resource, keep=lambda obj: str(obj["metadata"]["name"]))
        if names:
            yield Finding(
                "RemovedApi",
                f"{context.target} cannot read {resource} of {api_version}: {shortened(names)}",
                f"delete them first: `kubectl delete {arg(resource)}.{arg(_group(api_version))} --all -A`",
            )


def _group(api_version: str) -> str:
    return api_version.partition("/")[0]


def removed_resources(source: str, target: str) -> tuple[tuple[str, str], ...]:
    """Return (apiVersion, resource) for objects that are stored in a version that the target cannot read.

    An object is stored in one of the API versions in which the source serves its resource.
    """
    old, new = component_schema.for_version(source).apis, component_schema.for_version(target).apis
    readable = {(_group(name), each) for name in old for each in old[name] if each in new.get(name, ())}
    return tuple(
        (name, resource)
        for name, resources in sorted(old.items())
        for resource in resources
        if (_group(name), resource) not in readable
    )


# Behaviour that changes in the new version.

SELINUX_MOUNT = 37
"""The minor version from which kubelets mount volumes with one SELinux label for all files."""
_SELINUX_PAGE = "https://kubernetes.io/blog/2026/04/22/breaking-changes-in-selinux-volume-labeling/"


def _selinux_volumes(context: UpgradeContext) -> Iterator[Finding]:
    source, target = versions.parse(context.source), versions.parse(context.target)
    if not (context.enforces_selinux and source and target and source.minor < SELINUX_MOUNT <= target.minor):
        return
    labels: dict[str, set[str]] = defaultdict(set)
    for pod in context.moving:
        for claim in pod.constraints.claims:
            labels[claim].add(pod.selinux)
    if shared := [claim for claim, found in labels.items() if len(found) > 1]:
        yield Finding(
            "SELinuxVolumes",
            f"pods with different SELinux labels share these volumes: {shortened(shared)}; with"
            f" {context.target}, such pods cannot run on the same Node",
            f"set `seLinuxChangePolicy: Recursive` in these pods; see {_SELINUX_PAGE}", "warning",
        )  # fmt: skip


def _release_candidate(context: UpgradeContext) -> Iterator[Finding]:
    if warning := versions.candidate_warning(context.target):
        hint = f"once it is released, name the final version: {context.target.partition('-')[0]}"
        yield Finding("ReleaseCandidate", warning, hint, "warning")


_VERSION_CHECKS: Sequence[Check] = (_removed_apis, _selinux_volumes, _release_candidate)
"""The checks that depend only on the two versions, and not on what happens during the upgrade."""
CHECKS: Sequence[Check] = (
    _nodes,
    _kubelets,
    _etcd,
    *evictions.CHECKS,
    *outages.CHECKS,
    *admission.CHECKS,
    *_VERSION_CHECKS,
)
