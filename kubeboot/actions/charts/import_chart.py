"""`kubeboot addon import`: a Helm chart becomes an addon's directory, which people read, change and commit.

Helm renders the chart once, with the values of that moment. From then on it is an addon like any other.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml

from kubeboot import errors, render
from kubeboot.actions.charts import chart_options, chart_secrets, chart_template, helm
from kubeboot.actions.charts.chart_options import ChartOption
from kubeboot.actions.charts.chart_privileges import needs_machine
from kubeboot.actions.charts.chart_template import ChartTemplate, Render, without_checksums
from kubeboot.actions.charts.helm import Chart
from kubeboot.components.optional_addons import objects
from kubeboot.components.optional_addons.objects import WORKLOADS
from kubeboot.config import addons
from kubeboot.config.addons import DESCRIPTION, OBJECTS, Addon
from kubeboot.config.spec import AddonTemplate, ClusterSpec
from kubeboot.kube.addon_records import ObjectKey
from kubeboot.kube.api import Object
from kubeboot.kube.rbac import KUBE_SYSTEM

_HOOK = "helm.sh/hook"
_AT_START = {"crd-install", "pre-install", "post-install"}
"""Hooks that Helm runs when it installs a chart."""
_CRD = "CustomResourceDefinition"
_CLUSTER_KINDS = frozenset((
    "APIService", "CSIDriver", _CRD, "FlowSchema", "GatewayClass", "IngressClass", "MutatingAdmissionPolicy",
    "MutatingAdmissionPolicyBinding", "MutatingWebhookConfiguration", "Namespace", "PersistentVolume",
    "PriorityClass", "PriorityLevelConfiguration", "RuntimeClass", "StorageClass",
    "ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding", "ValidatingWebhookConfiguration",
    "VolumeSnapshotClass",
))  # fmt: skip
"""Kinds whose objects are in no namespace, beside all Cluster…; a chart's own kinds say it themselves."""
_PRIVILEGED = {"pod-security.kubernetes.io/enforce": "privileged"}
_AVAILABLE = {
    "Deployment": "availableReplicas",
    "StatefulSet": "availableReplicas",
    "DaemonSet": "numberAvailable",
}
_ARGUMENT = re.compile(r"(--[\w.-]+=)((?:[\w-]+\.)+[\w-]+(?:/[\w.-]+)+:[\w.-]+)")
"""An option with an image: a program that starts pods of its own."""
_LINE = re.compile(r"^([ -]*image: *[\"']?)([\w./:-]+:(?!latest\b)[\w.-]+)(?=[\"']?$)", re.MULTILINE)
"""The same in a text of several lines, such as a pod in a ConfigMap."""


@dataclasses.dataclass(frozen=True)
class ImportOptions:
    """`values`: a file for the chart. `directory`: of all addons; `replace`: also one that is there.

    `options`: the chart's values that become options, as PATH or NAME=PATH.
    """

    chart: str
    values: str | None = None
    options: tuple[str, ...] = ()
    name: str | None = None
    namespace: str | None = None
    directory: str = "addons"
    replace: bool = False


@dataclasses.dataclass(frozen=True)
class Imported:
    """The new addon and its directory. `hooks`: what only Helm runs. `secrets`: those with content.

    `jobs`: what runs once.
    """

    addon: Addon
    directory: Path
    hooks: tuple[str, ...]
    jobs: tuple[str, ...]
    secrets: tuple[str, ...]


def import_chart(options: ImportOptions) -> Imported:
    """Write the addon's two files."""
    chart = Chart(options.chart, options.values)
    about = chart.about()
    name = options.name or str(about["name"])
    if name in addons.shipped():
        raise errors.UsageProblem(
            f"kubeboot has an addon `{name}` already: nothing was changed",
            hint="--name gives this one another name",
            reason="KB_ADDON",
        )
    directory = Path(options.directory, name)
    if directory.exists() and not options.replace:
        raise errors.UsageProblem(
            f"{directory} exists: nothing was changed",
            hint="--replace writes the chart over it, and --name gives the addon another name",
            reason="KB_ADDON",
        )
    namespace = options.namespace or name
    values = chart.values() if options.options else {}
    chosen = chart_options.choose(options.options, values)
    hooks = dict[str, str]()

    def rendered(changes: Mapping[str, Any]) -> list[Object]:
        found = chart.render(name, namespace, chart_options.overlay(values, changes))
        hooks.update((str(ObjectKey.of(obj)), _annotations(obj)[_HOOK]) for obj in found if _is_left_out(obj))
        kept = [_as_ordinary(obj) for obj in found if not _is_left_out(obj)]
        return _with_namespaces(_without_copies(kept), namespace)

    earlier = _read_earlier(name, directory)
    addon = _to_addon(
        name, str(about.get("description") or name), chart_secrets.keep_drawn(rendered, earlier), chosen
    )
    directory.mkdir(parents=True, exist_ok=True)
    (directory / DESCRIPTION).write_text(render.dump(addon.own.description if addon.own else {}))
    (directory / OBJECTS).write_text(addon.template)
    made = objects.load(addon, ClusterSpec(), {})
    return Imported(
        addon,
        directory,
        tuple(f"{key} ({kind})" for key, kind in hooks.items() if kind != "test"),
        tuple(str(ObjectKey.of(obj)) for obj in made if obj["kind"] == "Job"),
        tuple(
            str(ObjectKey.of(obj))
            for obj in made
            if obj["kind"] == "Secret" and any(map(obj.get, chart_secrets.CONTENT))
        ),
    )


def _read_earlier(name: str, directory: Path) -> tuple[Object, ...]:
    """The objects of the addon that is replaced; none if it cannot be read."""
    try:
        files = AddonTemplate(
            description=render.load((directory / DESCRIPTION).read_bytes()),
            objects=(directory / OBJECTS).read_text(),
        )
        return objects.load(addons.parse(name, files), ClusterSpec(), {})
    except (OSError, ValueError, yaml.YAMLError, errors.KubebootError):
        return ()


def _annotations(obj: Object) -> Mapping[str, str]:
    return obj["metadata"].get("annotations") or {}


def _is_left_out(obj: Object) -> bool:
    """Whether only Helm runs it: tests, and what belongs to upgrades and removals."""
    events = {event.strip() for event in _annotations(obj).get(_HOOK, "pre-install").split(",")}
    return (obj["kind"] == "Pod" and _HOOK in _annotations(obj)) or not events & _AT_START


def _as_ordinary(obj: Object) -> Object:
    """The object as the addon has it, without what is for Helm, and for people who read its custom kinds."""
    meta = obj["metadata"]
    if _HOOK in _annotations(obj):
        others = {name: text for name, text in _annotations(obj).items() if not name.startswith(_HOOK)}
        obj = {**obj, "metadata": {**meta, "annotations": others}}
    if obj["kind"] == "Job":  # one that is deleted when it has ended would run again
        spec = {name: value for name, value in obj["spec"].items() if name != "ttlSecondsAfterFinished"}
        obj = {**obj, "spec": spec}
    return _without_descriptions(obj)


def _without_copies(found: Iterable[Object]) -> Iterable[Object]:
    """Each object once: some charts have one as a hook too."""
    return {ObjectKey.of(obj): obj for obj in found}.values()


def _with_namespaces(found: Iterable[Object], namespace: str) -> list[Object]:
    """The objects with the namespace that Helm would create them in, and that namespace itself."""
    found = list(found)
    scopes = {obj["spec"]["names"]["kind"]: obj["spec"]["scope"] for obj in found if obj["kind"] == _CRD}
    first: Object = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}}
    has_own = any(ObjectKey.of(obj) == ObjectKey.of(first) for obj in found)
    if namespace != KUBE_SYSTEM and any(map(needs_machine, found)):
        first = {**first, "metadata": {**first["metadata"], "labels": _PRIVILEGED}}
    return [*(() if has_own else (first,)), *(_with_namespace(obj, namespace, scopes) for obj in found)]


def _with_namespace(obj: Object, namespace: str, scopes: Mapping[str, str]) -> Object:
    kind, meta = obj["kind"], obj["metadata"]
    default = "Cluster" if kind in _CLUSTER_KINDS or re.match("Cluster.", kind) else "Namespaced"
    if "namespace" in meta or scopes.get(kind, default) == "Cluster":
        return obj
    return {**obj, "metadata": {"name": meta["name"], "namespace": namespace, **meta}}


def _to_addon(name: str, title: str, rendered: Render, options: Sequence[ChartOption]) -> Addon:
    """The addon; ConfigInvalid if kubeboot could not use it, or a value cannot be an option."""
    if not options:
        return _write(name, title, rendered, ())
    rendered = chart_template.steady(rendered)
    for tried in (*((option,) for option in options), options):  # each alone, to name the one that cannot be
        addon = _write(name, title, rendered, tried)
        for values in ({}, {option.path: option.another for option in tried}):
            plain = _write(name, title, _always(rendered, values), ())
            _require_same(plain, addon, tried, values)
    return addon


def _always(rendered: Render, values: Mapping[str, Any]) -> Render:
    return lambda _: rendered(values)


def _write(name: str, title: str, rendered: Render, options: Sequence[ChartOption]) -> Addon:
    images = _Images()
    template = ChartTemplate(options)
    text = images.insert(template.text(lambda changes: [images.replaced(obj) for obj in rendered(changes)]))
    description = {"title": title, "images": images.names}
    description |= {"options": {each.name: each.description for each in options}} if options else {}
    description |= {"question": _question(rendered({}))}
    try:
        addon = addons.parse(name, AddonTemplate(description=description, objects=text))
    except ValueError as error:
        raise helm.unusable(name, str(error)) from None
    objects.load(addon, ClusterSpec(), {})
    return addon


def _require_same(
    plain: Addon, addon: Addon, options: Sequence[ChartOption], values: Mapping[str, Any]
) -> None:
    """The addon has the objects that Helm renders with these values: some charts compute with a value."""
    given = {option.name: values[option.path] for option in options if option.path in values}
    wanted, made = (
        {str(ObjectKey.of(obj)): without_checksums(obj) for obj in objects.load(each, spec, {})}
        for each, spec in ((plain, ClusterSpec()), (addon, ClusterSpec(addons={addon.name: given})))
    )
    if different := [key for key in {**wanted, **made} if wanted.get(key) != made.get(key)]:
        names, places = " and ".join(option.path for option in options), ", ".join(different[:3])
        raise errors.ConfigInvalid(
            f"{names} cannot be an option: the chart does not write it as it is, in {places}",
            hint="--values FILE gives the chart this value once and for all",
            reason="KB_ADDON",
        )


class _Images:
    """The images of objects, by the names that the template has for them."""

    def __init__(self) -> None:
        self.names: dict[str, str] = {}

    def replaced(self, value: Any) -> Any:  # noqa: ANN401 - YAML's
        """The value with a mark for each image."""
        if isinstance(value, str) and "\n" in value:
            return _LINE.sub(lambda found: f"{found[1]}{self._mark(found[2])}", value)
        if isinstance(value, list):
            return [self._argument(each) if isinstance(each, str) else self.replaced(each) for each in value]
        if not isinstance(value, dict):
            return value
        is_container = isinstance(value.get("image"), str) and "name" in value
        return {
            key: self._mark(inner) if is_container and key == "image" else self.replaced(inner)
            for key, inner in value.items()
        }

    def insert(self, text: str) -> str:
        """The text with the template's expressions for the marks."""
        return re.sub(r"kubeboot-image-(\w+)-", r"{{ images.\1 }}", text)

    def _argument(self, text: str) -> str:
        found = _ARGUMENT.fullmatch(text)
        return f"{found[1]}{self._mark(found[2])}" if found else text

    def _mark(self, image: str) -> str:
        reference = _with_registry(image)
        path = reference.partition("@")[0].rpartition("/")[2].partition(":")[0]
        base = re.sub(r"\W", "_", path)
        names = (base, *(f"{base}_{number}" for number in range(2, len(self.names) + 2)))
        name = next(name for name in names if self.names.get(name, reference) == reference)
        self.names[name] = reference
        return f"kubeboot-image-{name}-"


def _with_registry(image: str) -> str:
    """`nginx:1.29` as docker.io/library/nginx:1.29."""
    first, slash, _ = image.partition("/")
    if slash and (first == "localhost" or re.search("[.:]", first)):
        return image
    return f"docker.io/{image}" if slash else f"docker.io/library/{image}"


def _without_descriptions(obj: Object) -> Object:
    """A custom kind without its fields' descriptions: the cluster keeps the template, in 1 MiB at most."""
    if obj["kind"] != _CRD:
        return obj
    versions_ = [{**each, "schema": _short(each["schema"])} for each in obj["spec"]["versions"]]
    return {**obj, "spec": {**obj["spec"], "versions": versions_}}


def _short(schema: Any, *, is_schema: bool = True) -> Any:  # noqa: ANN401 - YAML's
    """`is_schema`: no mapping of fields, one of which may have this name."""
    if isinstance(schema, list):
        return [_short(each) for each in schema]
    if not isinstance(schema, dict):
        return schema
    return {
        key: value
        if is_schema and key in ("default", "enum")
        else _short(value, is_schema=not is_schema or key != "properties")
        for key, value in schema.items()
        if not (is_schema and key == "description")
    }


def _question(found: Iterable[Object]) -> Mapping[str, str]:
    """Whether its first workload runs; the addon's pods are looked at anyway."""
    found = tuple(found)
    for obj in found:
        kind, name = obj["kind"], obj["metadata"]["name"]
        if kind in WORKLOADS:
            path = f"/apis/apps/v1/namespaces/{obj['metadata']['namespace']}/{kind.lower()}s/{name}"
            return {"ask": f"Does {name} run?", "path": path, "expect": f"status.{_AVAILABLE[kind]}"}
    namespace = next(obj["metadata"]["name"] for obj in found if obj["kind"] == "Namespace")
    return {
        "ask": "Is its namespace there?",
        "path": f"/api/v1/namespaces/{namespace}",
        "expect": "status.phase",
    }
