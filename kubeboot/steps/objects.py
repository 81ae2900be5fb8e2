"""Steps that apply API objects: single ones, Services, or all objects of a template."""

from __future__ import annotations

import dataclasses
import difflib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from http import HTTPStatus
from types import MappingProxyType
from typing import Any, TypeVar

from kubeboot.base import unknown, yaml_text
from kubeboot.config import secret_settings, url_credentials
from kubeboot.engine.step import CLUSTER, Check, Drift, Impact, Later, Ok, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiError, ApiUnavailable, ApiView, Object, describe_object
from kubeboot.kube.objects import configmaps
from kubeboot.migrations import former_wording
from kubeboot.steps import files as file_steps
from kubeboot.steps import hidden_values

T = TypeVar("T")

MAX_READS = 5
"""How often an object is read if others keep changing it between the read and the next request."""
_MISSING = object()
_ROLLED_OUT = ("DaemonSet", "Deployment", "StatefulSet")
_SERVER_METADATA = ("managedFields", "resourceVersion", "generation", "creationTimestamp", "uid")


class EnsureObject(Step):
    """An API object that has the fields of `obj`. Fields that others own are not changed."""

    obj: Object = dataclasses.field(repr=False)
    secret: bool = False
    """Never show the content, not even as a diff."""
    unpatched: Object | None = dataclasses.field(default=None, repr=False)
    """The object without the user's patches, if it can have any. A diff hides their values."""
    alternative: str = dataclasses.field(default="", repr=False)
    """How to leave the object to whoever has edited it."""

    def desired(self, values: Values) -> Object | None:
        """Return the object to apply; None if it needs a value that does not exist yet."""
        return self.obj

    def check(self, view: View, values: Values) -> Check:
        obj = self.desired(values)
        if obj is None:
            return Later(", ".join(sorted(key.name for key in self.consumes if values.get(key) is None)))
        return check_api(view, lambda: self._compare(view, obj))

    def _compare(self, view: View, obj: Object) -> Check:
        """Compare the object with the result of a dry run; again if it changes between the two requests."""
        for reads_left in reversed(range(MAX_READS)):
            live = view.api.get(*object_key(obj))
            if live is None:
                return Drift(f"create {describe_object(obj)}", "create", self._diff({}, obj))
            obj = _with_live_wording(obj, live)
            applied = view.api.dry_run(obj)
            has_changed = _resource_version(live) != _resource_version(applied)
            if has_changed:
                live = _with_foreign_metadata(live, applied, obj)
            old, new = comparable(live, obj), comparable(applied, obj)
            if old == new:
                return Ok()
            if not reads_left or not has_changed:
                break
        fields = changed_fields(old, new)
        return Drift(
            f"change {describe_object(obj)}: {', '.join(fields)}",
            "change",
            self._diff(old, new),
            objects=(live or {}, obj),
            alternative=self.alternative,
            impact=Impact.RESTART if obj["kind"] in _ROLLED_OUT and "spec.template" in fields else None,
        )

    def _diff(self, old: Object, new: Object) -> str | None:
        if self.secret or new.get("kind") == "Secret":
            return None
        before, after = (
            yaml_text.dump(url_credentials.hide(obj)) if obj else ""
            for obj in _without_secret_settings(old, new)
        )
        if self.unpatched is not None:
            is_secret = hidden_values.from_patches(
                yaml_text.dump(self.unpatched), yaml_text.dump(self.obj), after
            )
            before, after = hidden_values.hide(before, after, is_secret)
        old_lines, new_lines = (text.splitlines(keepends=True) for text in (before, after))
        return "".join(difflib.unified_diff(old_lines, new_lines, "live" if old else "/dev/null", "wanted"))

    def apply(self, target: Target, values: Values) -> None:
        obj = self.desired(values)
        if obj is None:
            raise KeyError(f"{self.id} needs values that do not exist")
        target.api.apply(obj)


def _with_foreign_metadata(live: Object, applied: Object, desired: Object) -> Object:
    """Return `live` with the labels and annotations that others had set by the time of the dry run.

    Reading again does not show them if reads are cached, as they are in `doctor` and `plan`.
    """
    metadata = dict(live["metadata"])
    for field in ("labels", "annotations"):
        own, present = (each["metadata"].get(field) or {} for each in (desired, applied))
        if foreign := {key: value for key, value in present.items() if key not in own}:
            metadata[field] = {**(metadata.get(field) or {}), **foreign}
    return {**live, "metadata": metadata}


def _with_live_wording(obj: Object, live: Object) -> Object:
    """Return a ConfigMap with the live version of each file that differs only in reworded comments."""
    if obj["kind"] != "ConfigMap" or not isinstance(obj.get("data"), Mapping):
        return obj
    texts = live.get("data") or {}
    same = {
        key: texts[key]
        for key, text in obj["data"].items()
        if isinstance(text, str) and former_wording.is_same(texts.get(key), text)
    }
    return {**obj, "data": {**obj["data"], **same}}


def unless_down(api: ApiView, read: Callable[[], T]) -> T | unknown.Unknown:
    """Return the value, or Unknown if there is no API server, or it was unusable for the whole retry period.

    The error of a server that is ready is raised.
    """
    result = unknown.attempt(read, ApiUnavailable)
    if isinstance(result, unknown.Unknown) and api.readiness_problem() is None:
        raise result.error
    return result


def check_api(view: View, check: Callable[[], Check]) -> Check:
    """Run a check that reads from the API. Without a usable API server, only a dry run continues."""
    result = unless_down(view.api, check)
    return Later("the API server", result.error) if isinstance(result, unknown.Unknown) else result


class ApiStep(Step):
    """A step whose whole check reads from the API, under the rule of `check_api`."""

    def check(self, view: View, values: Values) -> Check:
        return check_api(view, lambda: self._check(view))

    def _check(self, view: View) -> Check:
        raise NotImplementedError


def repeat_on_conflict(change: Callable[[], object]) -> None:
    """Call a function that reads objects and patches them, and call it again if one has changed meanwhile."""
    for attempts_left in reversed(range(MAX_READS)):
        try:
            change()
            return
        except ApiError as error:
            if error.status != HTTPStatus.CONFLICT or not attempts_left:
                raise


def ensure_object(
    obj: Object,
    group: str = "cluster",
    requires: Iterable[StepRef] = (),
    step: type[EnsureObject] = EnsureObject,
) -> EnsureObject:
    """The step that applies an object, once for the whole cluster. Its id is `<group>/<kind>-<name>`."""
    kind, name = str(obj["kind"]).lower(), obj["metadata"]["name"]
    return step(
        id=f"{group}/{kind}-{name}",
        title=f"Apply {describe_object(obj)}",
        on=CLUSTER,
        requires=frozenset(requires),
        obj=obj,
    )


def _resource_version(obj: Object) -> str:
    return str(obj["metadata"].get("resourceVersion", ""))


def object_key(obj: Object) -> tuple[str, str, str, str | None]:
    """(apiVersion, kind, name, namespace): the arguments of ApiView.get."""
    meta = obj["metadata"]
    return obj["apiVersion"], obj["kind"], meta["name"], meta.get("namespace")


def comparable(obj: Object, desired: Object) -> dict[str, Any]:
    """Return an object without the server's own metadata, and without its status unless that is desired."""
    result = dict(obj)
    if "status" not in desired:
        result.pop("status", None)
    metadata = result.get("metadata") or {}
    result["metadata"] = {name: value for name, value in metadata.items() if name not in _SERVER_METADATA}
    return result


def changed_fields(old: Mapping[str, Any], new: Mapping[str, Any], depth: int = 2) -> tuple[str, ...]:
    """Return the dotted names of the fields that differ, two levels deep."""
    return tuple(sorted(set(_differences(old, new, "", depth))))


def _differences(old: Mapping[str, Any], new: Mapping[str, Any], path: str, depth: int) -> Iterator[str]:
    for name in {*old, *new}:
        old_value, new_value = old.get(name, _MISSING), new.get(name, _MISSING)
        if old_value == new_value:
            continue
        if depth > 1 and isinstance(old_value, Mapping) and isinstance(new_value, Mapping):
            yield from _differences(old_value, new_value, f"{path}{name}.", depth - 1)
        else:
            yield path + name


def _without_secret_settings(old: Object, new: Object) -> tuple[Object, Object]:
    """Return two versions of an object. If it stores the cluster's settings, the secret ones are hidden."""
    key = configmaps.SETTINGS_KEYS.get(new["metadata"]["name"]) if new["kind"] == "ConfigMap" else None
    if key is None or key not in (new.get("data") or {}):
        return old, new
    stored = old.get("data") or {}
    before, after = hidden_values.hide(
        stored.get(key, ""), new["data"][key], lambda path, _: secret_settings.is_secret(path)
    )
    shown = {**old, "data": {**stored, key: before}} if before else old
    return shown, {**new, "data": {**new["data"], key: after}}


# Services with a fixed cluster IP.

IP_ADDRESS = ("networking.k8s.io/v1", "IPAddress")
_UNPROCESSABLE_ENTITY = 422


class EnsureService(EnsureObject):
    """A Service whose cluster IP may still be reserved by an interrupted request.

    The API server reserves the address before it stores the Service. If it dies in between, it releases the
    address only after a minute (registry/core/service/ipallocator/controller); a second run may come earlier.
    """

    def apply(self, target: Target, values: Values) -> None:
        try:
            super().apply(target, values)
        except ApiError as error:
            if error.status != _UNPROCESSABLE_ENTITY or not _release_address(target, self.obj):
                raise
            super().apply(target, values)


def _release_address(target: Target, service: Object) -> bool:
    """Release the address if it is reserved for this Service, which does not exist; True if it was."""
    address, meta = service["spec"].get("clusterIP"), service["metadata"]
    reservation = target.view.api.get(*IP_ADDRESS, address) if address else None
    if reservation is None or target.view.api.get(*object_key(service)) is not None:
        return False
    owner = reservation["spec"]["parentRef"]
    owner_key = (owner["resource"], owner["namespace"], owner["name"])
    is_ours = owner_key == ("services", meta["namespace"], meta["name"])
    return is_ours and target.api.delete(*IP_ADDRESS, address)


# API objects from the files in templates/.

ConfigMapFiles = Sequence[tuple[str, str]]
"""The data of a ConfigMap: names and contents."""


def object_steps(
    objects: Iterable[Object],
    group: str,
    requires: Iterable[StepRef],
    workload: Mapping[str, Iterable[StepRef]],
    classes: Mapping[str, type[EnsureObject]] = MappingProxyType({}),
) -> tuple[Step, ...]:
    """Return one step for each object. They require their Namespace, if it is among them.

    `workload`: further requirements, by kind. `classes`: the step's class, by kind.
    """
    objects = tuple(objects)
    namespaces = {obj["metadata"]["name"] for obj in objects if obj["kind"] == "Namespace"}
    steps = []
    for obj in objects:
        namespace = obj["metadata"].get("namespace")
        in_namespace = (f"{group}/namespace-{namespace}",) if namespace in namespaces else ()
        kind = str(obj["kind"])
        step = classes.get(kind) or (EnsureService if kind == "Service" else EnsureObject)
        steps.append(ensure_object(obj, group, (*requires, *in_namespace, *workload.get(kind, ())), step))
    return tuple(steps)


def config_map_digest(files: ConfigMapFiles) -> str:
    """Return the digest of a ConfigMap for an annotation of its pods, which are replaced when it changes."""
    return file_steps.digest(*(part for file in files for part in file))[:32]
