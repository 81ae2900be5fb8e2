"""Keeps the holder of a personal kubeconfig from becoming root on a machine through a pod.

Whoever can create pods in a namespace needs Pod Security's `baseline` there, and must be unable to lift it.
`access issue` and `up` both apply this rule through `assess`.
"""

from __future__ import annotations

import dataclasses
import functools
import re
from collections.abc import Iterable, Sequence

from kubeboot.base import clocks
from kubeboot.base.quoting import arg
from kubeboot.config import security
from kubeboot.config.security import PodSecurity
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import CLUSTER, Check, Drift, Ok, Step, StepRef, Target, Undecided, View
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients.api import Api, ApiAccessDenied, ApiError, ApiView, Object
from kubeboot.kube.objects import personal_access, pod_security
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.objects.personal_access import Grant
from kubeboot.kube.objects.pod_security import BASELINE, ENFORCE, RESTRICTED
from kubeboot.kube.records import addon_records
from kubeboot.steps import objects

_ADMINISTRATOR = "cluster-admin"
_EDITORS = ("edit", "admin", _ADMINISTRATOR)
"""These count whatever their rules are now, because a controller fills in those of the first two."""
_CHANGE = ("update", "patch")
_WRITE = ("create", *_CHANGE)
_POD_RIGHTS = (
    ("", "pods", ("create",)),
    ("", "pods/ephemeralcontainers", _CHANGE),
    ("", "replicationcontrollers", _WRITE),
    *(("apps", name, _WRITE) for name in ("daemonsets", "deployments", "replicasets", "statefulsets")),
    *(("batch", name, _WRITE) for name in ("cronjobs", "jobs")),
)
_NAMESPACE_RESOURCES = ("namespaces", "namespaces/status", "namespaces/finalize")
"""A write to a subresource changes the labels too."""
_ELSEWHERE = "grant the role in another namespace, or a role that cannot create pods, such as view"


@dataclasses.dataclass(frozen=True)
class Refusal:
    """Why the holder of a grant could become root, and how to change that."""

    why: str
    hint: str


@dataclasses.dataclass(frozen=True)
class Unlabelled:
    """The grant is safe once this namespace has the label, which stops none of its workloads."""

    namespace: Object

    @property
    def name(self) -> str:
        return str(self.namespace["metadata"]["name"])

    @property
    def change(self) -> str:
        return f"label the namespace {self.name} with {ENFORCE}={BASELINE}"

    def label(self, api: Api) -> None:
        """Raise a conflict if the namespace has changed, so that no other label is overwritten."""
        version = self.namespace["metadata"]["resourceVersion"]
        metadata = {"resourceVersion": version, "labels": {ENFORCE: BASELINE}}
        api.patch_merge("v1", "Namespace", self.name, {"metadata": metadata})


def assess(api: ApiView, settings: PodSecurity, grant: Grant) -> Refusal | Unlabelled | None:
    """Return what keeps a grant from being safe, if anything."""
    if _is_administrator(grant):
        return None
    kind, namespace = grant.binding["roleRef"].get("kind", "ClusterRole"), grant.namespace
    role = api.get(rbac.API_VERSION, kind, grant.role, namespace if kind == "Role" else None) or {}
    rules, built_in = role.get("rules") or (), grant.role if kind == "ClusterRole" else None
    creates_pods = built_in in _EDITORS or any(_allows(rules, *right) for right in _POD_RIGHTS)
    if creates_pods and namespace is None:
        return Refusal(
            f"it can create pods in every namespace, including {rbac.KUBE_SYSTEM}",
            f"limit the role with `kubeboot access issue --namespace`, or grant {_ADMINISTRATOR} to an "
            "administrator",
        )
    if built_in == _ADMINISTRATOR or _changes_namespace(rules, namespace):
        return Refusal(
            "it can change the Pod Security label of a Namespace",
            "grant a role that can neither update nor patch namespaces, such as admin in one namespace",
        )
    return _assess_namespace(api, settings, namespace) if creates_pods and namespace else None


def _is_administrator(grant: Grant) -> bool:
    return grant.namespace is None and grant.role == _ADMINISTRATOR


def _allows(rules: Iterable[Object], group: str, resource: str, verbs: Sequence[str]) -> bool:
    """Match as RBAC does. `resourceNames` are no limit, because an apply creates an object by its name."""
    subresource = resource.partition("/")[2]
    wanted = {"apiGroups": (group,), "resources": (resource, f"*/{subresource}"), "verbs": verbs}
    return any(
        all({"*", *values}.intersection(rule.get(field) or ()) for field, values in wanted.items())
        for rule in rules
    )


def _changes_namespace(rules: Iterable[Object], name: str | None) -> bool:
    own = [rule for rule in rules if name is None or name in (rule.get("resourceNames") or (name,))]
    return any(_allows(own, "", resource, _CHANGE) for resource in _NAMESPACE_RESOURCES)


def _assess_namespace(api: ApiView, settings: PodSecurity, name: str) -> Refusal | Unlabelled | None:
    namespace = api.get("v1", "Namespace", name)
    if namespace is None or "deletionTimestamp" in namespace["metadata"]:
        return None
    labels = namespace["metadata"].get("labels") or {}
    if name in security.SYSTEM_NAMESPACES:
        return Refusal(f"{name} runs the cluster's own pods", _ELSEWHERE)
    if addon := labels.get(addon_records.LABEL) or _addon_in(api, name):
        return Refusal(f"{name} is the namespace of the addon {addon}", _ELSEWHERE)
    level, tighten = (
        labels.get(ENFORCE),
        f"kubectl label --overwrite namespace {arg(name)} {ENFORCE}={BASELINE}",
    )
    if level not in (None, BASELINE, RESTRICTED):
        hint = f"if no pod there needs the machine, run `{tighten}`; otherwise {_ELSEWHERE}"
        return Refusal(f"{name} has the label {ENFORCE}={level}", hint)
    in_effect = (level or settings.default) if settings.is_known else _level_in_effect(api, name)
    if not settings.is_enabled or name in settings.exempt or (level and not in_effect):
        hint = f"enable the admission plugin PodSecurity without an exemption for {name}, or {_ELSEWHERE}"
        return Refusal(f"Pod Security does not reject a privileged pod in {name}", hint)
    if level or in_effect == RESTRICTED:  # The label would lower a stricter default.
        return None
    if violators := pod_security.find_violators(api, name):
        return Refusal(
            f"these objects in {name} exceed Pod Security's {BASELINE}: {shortened(violators)}",
            f"adapt or move those objects; or run `{tighten}`, which rejects their new pods",
        )
    return Unlabelled(namespace)


def _addon_in(api: ApiView, namespace: str) -> str | None:
    """Return the addon that uses a namespace as its own, although someone else has created it."""
    key = addon_records.ObjectKey("v1", "Namespace", namespace)
    return next((each.name for each in addon_records.read_all(api) if key in each.objects), None)


def _level_in_effect(api: ApiView, namespace: str) -> str | None:
    """Return the level that rejects the dry run of a privileged pod, if any does."""
    metadata = {"name": "kubeboot-pod-security", "namespace": namespace}
    spec = {"hostPID": True, "containers": [{"name": "none", "image": "none"}]}
    try:
        api.dry_run({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    except (ApiError, ApiAccessDenied) as error:
        found = re.search(r'violates PodSecurity "(\w+)', error.message)
        return found[1] if found else None
    return None


class LimitGrants(objects.ApiStep):
    """Labels the namespaces of existing grants. It never revokes one, but leaves that to the user."""

    settings: PodSecurity

    def _check(self, view: View) -> Check:
        found = self._assess_all(view.api)
        if unlabelled := _unlabelled(found):
            return Drift("; ".join(each.change for each in unlabelled), "change", no_impact=True)
        refused = [(grant, each) for grant, each in found if isinstance(each, Refusal)]
        if not refused:
            return Ok()
        ids = arg(*dict.fromkeys(grant.holder.id for grant, _ in refused))
        reasons = (f"{grant.holder.id} has {grant.rights}, and {each.why}" for grant, each in refused)
        alternatives = "; or ".join(dict.fromkeys(each.hint for _, each in refused))
        return Undecided(
            message=f"personal kubeconfigs can make their holders root on a machine: {'; '.join(reasons)}",
            hint=f"run `kubeboot access revoke {ids}`; for safe access instead, {alternatives}",
        )

    def apply(self, target: Target, values: Values) -> None:
        def label_all() -> None:
            for each in _unlabelled(self._assess_all(target.api)):
                each.label(target.api)

        objects.repeat_on_conflict(label_all)

    def _assess_all(self, api: ApiView) -> list[tuple[Grant, Refusal | Unlabelled | None]]:
        grants = personal_access.list_all(api)
        authorities, now = personal_access.client_authorities(api) if grants else (), clocks.utc_now()
        administrators = {grant.holder for grant in grants if _is_administrator(grant)}
        usable = [
            grant
            for grant in grants
            if grant.holder not in administrators and grant.state(authorities, now) in ("valid", "unknown")
        ]
        reads = (functools.partial(assess, api, self.settings, grant) for grant in usable)
        return list(zip(usable, batch_reads.read_together(reads), strict=True))


def _unlabelled(found: Iterable[tuple[Grant, Refusal | Unlabelled | None]]) -> list[Unlabelled]:
    return list({each.name: each for _, each in found if isinstance(each, Unlabelled)}.values())


def step(spec: ClusterSpec, requires: Iterable[StepRef], after: Iterable[StepRef]) -> Step:
    """Return the step for all personal kubeconfigs. `after`: the steps that write the addons' records."""
    return LimitGrants(
        id="cluster/personal-access",
        title="Check that personal kubeconfigs cannot run privileged pods",
        on=CLUSTER,
        requires=frozenset(requires),
        after=frozenset(after),
        settings=security.pod_security(spec),
    )
