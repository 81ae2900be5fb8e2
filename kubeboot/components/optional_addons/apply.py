"""Applies an addon's objects without overwriting objects that kubeboot does not manage."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Iterator

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.components.optional_addons import controllers, gateway_kinds, manual_rollouts, unmanaged
from kubeboot.components.optional_addons.controller_move import Handover
from kubeboot.components.optional_addons.dependencies import Kind
from kubeboot.components.optional_addons.ownership import has_label
from kubeboot.config import built_in_kinds
from kubeboot.config.manifests import WORKLOADS
from kubeboot.engine.step import Blocked, Check, CheckOnly, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients import kinds
from kubeboot.kube.clients.api import ApiAccessDenied, ApiError, ApiView, Object, describe_object
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.objects.storage_classes import IS_DEFAULT, is_default
from kubeboot.kube.records.addon_records import LABEL, ObjectKey
from kubeboot.steps.objects import ApiStep, EnsureObject

_NOT_FOUND, _INVALID = 404, 422
_TOO_EARLY = re.compile("failed calling webhook|error looking up service account")
_SYSTEM_NAMESPACES = ("default", "kube-node-lease", "kube-public", KUBE_SYSTEM)
"""A new API server creates them within its first seconds."""
_DRY_RUN_NAME = "kubeboot-trial"
"""The name used in dry runs of Jobs, and of objects whose namespace does not exist yet."""


class RequireApplicable(ApiStep, CheckOnly):
    """Checks that the addon replaces no user-managed object, and that the API server accepts its objects."""

    addon: str
    objects: tuple[Object, ...] = dataclasses.field(repr=False)
    """The objects, except for those that the API server accepts only once the addon's controller runs."""
    expected_kinds: frozenset[Kind] = frozenset()
    """The kinds that addons of the same run define."""
    expected_namespaces: frozenset[str] = frozenset()
    can_take_back: bool = True
    """False if `managed` is the addon's own option, so that the configuration cannot have asked for that."""
    is_plain: bool = dataclasses.field(default=False, repr=False)

    def _check(self, view: View) -> Check:
        if not self.can_take_back and (refusal := unmanaged.refuse_own_option(view.api, self.addon)):
            return refusal
        live = {ObjectKey.of(obj): view.api.get(*ObjectKey.of(obj)) for obj in self.objects}
        foreign = {key: found for key, found in live.items() if found is not None and not has_label(found)}
        shared = {key: found for key, found in foreign.items() if gateway_kinds.is_provided(found)}
        for definition in shared.values():
            if too_old := gateway_kinds.refusal(definition, self.addon):
                return too_old
        if taken := [key for key in foreign if key.kind != "Namespace" and key not in shared]:
            return Blocked(
                f"{self.addon} would replace objects not managed by kubeboot: {shortened(map(str, taken))}",
                f"remove them with the tool that created them; or let {self.addon} take over each one, as in"
                f" `kubectl label {_arguments(taken[0])} {LABEL}={arg(self.addon)}`",
                "KB_ADDON",
            )
        new = {key.name for key, found in live.items() if key.kind == "Namespace" and found is None}
        for obj in self.objects:
            key = ObjectKey.of(obj)
            if key in foreign:
                if key not in shared and (missing := _missing_labels(obj, foreign[key])):
                    return _lacks(key, missing)
            elif error := _refusal(
                view.api, _in_existing_namespace(obj) if key.namespace in new else _as_new(obj)
            ):
                is_missing = isinstance(error, ApiError) and error.status == _NOT_FOUND
                if (
                    blocked := self._missing(view.api, obj)
                    if is_missing
                    else self._refused(obj, live[key], error)
                ):
                    return blocked
        return Ok()

    def _missing(self, api: ApiView, obj: Object) -> Blocked | None:
        """Refuse an object whose kind or namespace does not exist, unless this run creates it."""
        key, kind = ObjectKey.of(obj), Kind.of(obj)
        resource = _find_resource(api, kind)
        if resource is None:
            if kind.is_among(self.expected_kinds):
                return None
            problem = f"the cluster does not have the kind {kind}"
            hint = (
                "first enable the addon with its CustomResourceDefinition, or list both in one Cluster file"
                if built_in_kinds.is_custom(kind.api_version)
                else "`kubectl api-resources` lists the kinds; for a chart, run `kubeboot addon import` "
                "with --kubernetes-version"
            )
        elif not resource["namespaced"] or key.namespace in (*self.expected_namespaces, *_SYSTEM_NAMESPACES):
            return None
        elif not key.namespace:
            problem, hint = "it has no metadata.namespace", "add that field in the addon's files"
        elif api.get("v1", "Namespace", key.namespace) is None:
            problem, hint = (
                "its namespace does not exist",
                f"run `kubectl create namespace {arg(key.namespace)}`",
            )
        else:
            return None
        return Blocked(f"{key} of {self.addon} cannot be applied: {problem}", hint, "KB_ADDON")

    def _refused(self, obj: Object, live: Object | None, error: errors.KubebootError) -> Blocked:
        key = ObjectKey.of(obj)
        options = f"`kubeboot addon show {arg(self.addon)}` describes the options"
        hint = error.hint or ("correct the object in the addon's directory" if self.is_plain else options)
        if key.kind == "PersistentVolumeClaim" and live is not None:
            spec = live["spec"]
            hint = (
                f"the existing volume has {spec['resources']['requests']['storage']} in the class"
                f" {spec.get('storageClassName')}, and can only grow, if its class allows that: enable"
                f" {self.addon} with these values; or first run `kubeboot addon disable {arg(self.addon)}"
                " --delete-volumes`, which deletes the data"
            )
        reason = _reason(obj, error.message)
        return Blocked(f"{key} of {self.addon} cannot be applied: {reason}", hint, "KB_ADDON")


def _find_resource(api: ApiView, kind: Kind) -> Object | None:
    try:
        resources: list[Object] = api.ask(kinds.api_path(kind.api_version))["resources"]
    except ApiError as error:
        if error.status != _NOT_FOUND:
            raise
        return None
    return next((each for each in resources if each["kind"] == kind.name and "/" not in each["name"]), None)


def _reason(obj: Object, message: str) -> str:
    """Return the server's response with its list of errors, but without a diff or the values of a Secret."""
    first, *rest = message.splitlines()
    reason = f"{first} {shortened(map(str.strip, rest))}" if first.rstrip().endswith(":") else first
    return re.sub(r", got .*?(?=, \.|$)", "", reason) if obj["kind"] == "Secret" else reason


def _in_existing_namespace(obj: Object) -> Object:
    """Move an object whose namespace does not exist yet into an existing namespace, for a dry run."""
    is_custom = built_in_kinds.is_custom(obj["apiVersion"])  # its schema may allow only one name
    name = obj["metadata"]["name"] if is_custom else _DRY_RUN_NAME
    return {**obj, "metadata": {**obj["metadata"], "name": name, "namespace": KUBE_SYSTEM}}


def _as_new(obj: Object) -> Object:
    """Rename a Job for a dry run, because a changed Job replaces the existing one instead of updating it."""
    return {**obj, "metadata": {**obj["metadata"], "name": _DRY_RUN_NAME}} if obj["kind"] == "Job" else obj


def _arguments(key: ObjectKey) -> str:
    return arg(key.kind.lower(), key.name) + (f" -n {arg(key.namespace)}" if key.namespace else "")


def _missing_labels(obj: Object, live: Object) -> dict[str, str]:
    wanted, existing = obj["metadata"].get("labels") or {}, live["metadata"].get("labels") or {}
    return {k: value for k, value in wanted.items() if k != LABEL and existing.get(k) != value}


def _lacks(namespace: ObjectKey, labels: dict[str, str]) -> Blocked:
    text = arg(*(f"{name}={value}" for name, value in labels.items()))
    return Blocked(
        f"{namespace}, which is not managed by kubeboot, lacks the labels {text}",
        f"`kubectl label --overwrite {_arguments(namespace)} {text}`",
        "KB_ADDON",
    )


def _refusal(api: ApiView, obj: Object) -> errors.KubebootError | None:
    """Return why the API server rejects an object; None if it accepts the object or cannot decide yet."""
    try:
        api.dry_run(obj)
    except (ApiError, ApiAccessDenied) as error:
        return None if _TOO_EARLY.search(error.message) else error
    return None


class EnsureNamespace(EnsureObject):
    """Creates the addon's namespace. An existing user-managed namespace is left unchanged."""

    def _compare(self, view: View, obj: Object) -> Check:
        live = view.api.get(*ObjectKey.of(obj))
        return Ok() if live is not None and not has_label(live) else super()._compare(view, obj)


class EnsureDefinition(EnsureObject):
    """Applies a CustomResourceDefinition. A user-managed Gateway API definition is left unchanged."""

    def _compare(self, view: View, obj: Object) -> Check:
        is_provided = gateway_kinds.is_provided(view.api.get(*ObjectKey.of(obj)))
        return Ok() if is_provided else super()._compare(view, obj)


class EnsureStorageClass(EnsureObject):
    """Applies a StorageClass. It does not become the default if a user-managed class is the default."""

    def _compare(self, view: View, obj: Object) -> Check:
        check = super()._compare(view, self._effective(view.api))
        if isinstance(check, Drift) and (other := self.other_default(view.api)):
            return dataclasses.replace(check, summary=f"{check.summary}; {other} stays the default class")
        return check

    def other_default(self, api: ApiView) -> str:
        """Return the name of the user-managed default class, if this class would be a second default."""
        found = api.list("storage.k8s.io/v1", "StorageClass") if is_default(self.obj) else ()
        return next((c["metadata"]["name"] for c in found if is_default(c) and not has_label(c)), "")

    def _effective(self, api: ApiView) -> Object:
        if not self.other_default(api):
            return self.obj
        meta = self.obj["metadata"]
        return {
            **self.obj,
            "metadata": {**meta, "annotations": {**meta["annotations"], IS_DEFAULT: "false"}},
        }

    def apply(self, target: Target, values: Values) -> None:
        target.api.apply(self._effective(target.api))


class EnsureJob(EnsureObject):
    """Applies a Job, which runs once. A changed Job is replaced, because its pod template is immutable."""

    def _compare(self, view: View, obj: Object) -> Check:
        try:
            return super()._compare(view, obj)
        except ApiError as error:
            if error.status != _INVALID:
                raise
            summary = f"run {describe_object(obj)} again: it has changed"
            return Drift(summary, "change", deletes=(ObjectKey.of(obj).stable_name,))

    def apply(self, target: Target, values: Values) -> None:
        try:
            super().apply(target, values)
        except ApiError as error:
            if error.status != _INVALID or not target.api.delete(*ObjectKey.of(self.obj)):
                raise
            super().apply(target, values)


class EnsureWorkload(EnsureObject):
    """Applies a workload, and warns if its controller will not update all pods to the changed template."""

    earlier: Object | None = dataclasses.field(default=None, repr=False)
    """An equivalent workload that the cluster may have. It stays, so that its pods do not restart."""
    handover: Handover | None = None
    """Set in a built-in addon that has controllers."""

    @property
    def _is_controller(self) -> bool:
        return self.handover is not None and controllers.is_controller(self.obj)

    def _effective(self, api: ApiView) -> Object:
        return (
            controllers.tolerating(self.obj, controllers.read_taints(api))
            if self._is_controller
            else self.obj
        )

    def _compare(self, view: View, obj: Object) -> Check:
        obj = self._effective(view.api)
        check = super()._compare(view, obj)
        if not isinstance(check, Drift):
            return check
        if self.handover and self.handover.must_stay(view.api, obj):
            return Ok()  # the step that deletes obsolete objects reports this
        if not check.objects:
            return dataclasses.replace(check, warning=self._lack_of_room(view.api))
        live = check.objects[0]
        for equivalent in self._equivalents(obj, live):
            if isinstance(super()._compare(view, equivalent), Ok):
                return Ok()
        applied = view.api.dry_run(obj)
        if live.get("spec", {}).get("template") != applied["spec"]["template"]:
            warning = manual_rollouts.advice(view.api, applied) or self._lack_of_room(view.api)
            return dataclasses.replace(check, warning=warning)
        return check

    def _lack_of_room(self, api: ApiView) -> str:
        if not self._is_controller or controllers.has_room(api, self.obj):
            return ""
        return (
            f"no control plane has room for the new pod of {ObjectKey.of(self.obj)}, so any old pod stays;"
            " the new one starts once you uncordon a control plane or make room on it"
        )

    def _equivalents(self, obj: Object, live: Object) -> Iterator[Object]:
        """Yield the other forms of the workload that are no reason to restart its pods."""
        if self.earlier:
            yield self.earlier
        if self._is_controller and controllers.tolerated(live) - controllers.tolerated(obj):
            yield controllers.tolerating(obj, controllers.tolerated(live))

    def apply(self, target: Target, values: Values) -> None:
        target.api.apply(self._effective(target.api))


STEPS: dict[str, type[EnsureObject]] = {
    **dict.fromkeys(WORKLOADS, EnsureWorkload),
    "CustomResourceDefinition": EnsureDefinition,
    "Job": EnsureJob,
    "Namespace": EnsureNamespace,
    "StorageClass": EnsureStorageClass,
}
"""The step classes for kinds that need special handling. All other kinds use EnsureObject."""


def remarks(steps: Iterable[Step], api: ApiView) -> Iterator[str]:
    """Yield remarks that the user should read before enabling the addon."""
    for step in steps:
        if isinstance(step, EnsureStorageClass) and (other := step.other_default(api)):
            yield f"{other} stays the default StorageClass; {step.obj['metadata']['name']} is added beside it"
