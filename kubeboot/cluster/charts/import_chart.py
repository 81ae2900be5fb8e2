"""`kubeboot addon import`: converts a Helm chart to an addon directory that users can edit and commit.

Helm renders the chart once, with the values given for the import. The result is an addon like any other.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from kubeboot.base import errors, user_files, yaml_text
from kubeboot.base.quoting import arg
from kubeboot.cluster.charts import (
    chart_options,
    chart_sources,
    chart_template,
    chart_values,
    helm,
    unknown_values,
)
from kubeboot.cluster.charts.chart_images import with_registry
from kubeboot.cluster.charts.chart_objects import Release
from kubeboot.cluster.charts.chart_options import ChartOption, NotAnOption
from kubeboot.cluster.charts.chart_secrets import GeneratedValues
from kubeboot.cluster.charts.chart_template import Template
from kubeboot.cluster.charts.helm import Chart
from kubeboot.cluster.charts.other_addons import OtherAddons
from kubeboot.cluster.charts.renderings import Renderings
from kubeboot.components.optional_addons import dependencies, objects
from kubeboot.components.optional_addons.dependencies import Kind
from kubeboot.config import addons, syntax, versions
from kubeboot.config.addons import DESCRIPTION, OBJECTS, Addon
from kubeboot.config.spec import AddonTemplate
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.addon_records import ObjectKey

_AVAILABLE = {
    "Deployment": "availableReplicas",
    "StatefulSet": "availableReplicas",
    "DaemonSet": "numberAvailable",
}


@dataclasses.dataclass(frozen=True)
class ImportOptions:
    """Options of an import. `directory` holds all addons; `replace` allows overwriting an existing addon.

    `values`: files for the chart. `assignments`: Helm's flags such as --set, each with its argument.
    `options`: the chart's values that become options, as PATH or NAME=PATH.
    """

    chart: str
    values: tuple[str, ...] = ()
    assignments: tuple[tuple[str, str], ...] = dataclasses.field(default=(), repr=False)
    api_versions: tuple[str, ...] = ()
    kubernetes_version: str | None = None
    options: tuple[str, ...] = ()
    name: str | None = None
    namespace: str | None = None
    directory: str = "addons"
    replace: bool = False
    dry_run: bool = False


@dataclasses.dataclass(frozen=True)
class Imported:
    """The new addon, its directory, and what differs from an installation with Helm."""

    addon: Addon
    directory: Path
    hooks: tuple[str, ...]
    """The hooks, which only Helm runs."""
    jobs: tuple[str, ...]
    secrets: tuple[str, ...]
    """The Secrets that have content."""
    foreign_kinds: tuple[str, ...]
    """The custom kinds that the chart uses and does not define."""
    possible_images: tuple[str, ...]
    """Strings that look like images but are not among the addon's images."""
    notes: tuple[str, ...]


def import_chart(options: ImportOptions, progress: Callable[[str], None] = lambda _: None) -> Imported:
    """Write the addon's two files."""
    chart = _chart(options)
    about = chart.about()
    name = options.name or str(about["name"])
    directory = Path(options.directory, name)
    _require_usable_names(name, directory, options)
    others = OtherAddons(directory)
    release = Release(name, options.namespace or name, others)
    title = str(about.get("description") or name)
    addon, renderings = convert(chart, release, title, options.options, progress)
    made = renderings.all_objects()
    secrets = tuple(str(key) for key, obj in made.items() if addon_records.has_secret_content(obj))
    is_secret = bool(secrets) or renderings.generated.has_secrets
    _save(addon, directory, is_secret=is_secret, dry_run=options.dry_run)
    foreign, listed = dependencies.foreign_kinds(made.values()), set(addon.description.images.values())
    possible = (image for image in renderings.images.possible if with_registry(image) not in listed)
    return Imported(
        addon,
        directory,
        hooks=renderings.hooks,
        jobs=tuple(str(key) for key in renderings.objects({}) if key.kind == "Job"),
        secrets=secrets,
        foreign_kinds=tuple(map(str, foreign)),
        possible_images=tuple(image for image in possible if "kubeboot-" not in image),
        notes=(
            *unknown_values.describe(chart.path, chart_values.given_keys(chart.files, chart.assignments)),
            *_describe_unpinned(renderings.images.unpinned),
            *_describe_kinds(foreign, others),
            *chart_sources.unanswered_questions(chart.path, chart.api_versions),
            *_describe_generated(renderings.generated),
        ),
    )


def convert(
    chart: Chart,
    release: Release,
    title: str,
    options: Sequence[str] = (),
    progress: Callable[[str], None] = lambda _: None,
) -> tuple[Addon, Renderings]:
    """Return the addon for a release of the chart, in which the values in `options` become options."""
    values = chart.values() if options else {}

    def start(tried: Sequence[ChartOption]) -> Renderings:
        if tried:
            progress(f"rendering the chart with several values of {', '.join(each.path for each in tried)}")
        marks = [option.mark for option in tried if isinstance(option.mark, str)]
        generated = GeneratedValues(release.others.replaced_objects, marks)
        return Renderings(chart, release, values, tried, generated, progress)

    renderings, template = _make_template(start, chart_options.choose(options, values))
    return _to_addon(release.name, title, template, renderings), renderings


def _chart(options: ImportOptions) -> Chart:
    version = versions.parse(options.kubernetes_version or Chart.kubernetes_version)
    if version is None:
        raise errors.UsageProblem(
            f"--kubernetes-version: `{options.kubernetes_version}` is not a valid version",
            hint=f"use a version such as 1.{versions.DEFAULT} or {Chart.kubernetes_version}",
        )
    api_versions = tuple(name for text in options.api_versions for name in text.split(",") if name)
    files = chart_values.read_files(options.values)
    return Chart(options.chart, files, options.assignments, api_versions, str(version))


def _require_usable_names(name: str, directory: Path, options: ImportOptions) -> None:
    if not addons.NAME.fullmatch(name):
        why = "its name must consist of at most 40 lowercase letters, digits and dashes"
        raise helm.unusable(name, why, "choose another name for the addon with --name NAME")
    if options.namespace and (wrong := syntax.check_label(options.namespace)):
        raise errors.UsageProblem(f"--namespace: `{options.namespace}` {wrong}", reason="KB_ADDON")
    if name in addons.shipped():
        raise errors.UsageProblem(
            f"kubeboot already has a built-in addon named `{name}`: nothing was changed",
            hint="choose another name for the imported addon with --name",
            reason="KB_ADDON",
        )
    if directory.exists() and not options.replace:
        raise errors.UsageProblem(
            f"{directory} already exists: nothing was changed",
            hint="overwrite the directory with --replace, or choose another name for the addon with --name",
            reason="KB_ADDON",
        )


def _make_template(
    start: Callable[[Sequence[ChartOption]], Renderings], options: Sequence[ChartOption]
) -> tuple[Renderings, Template]:
    """Build the template. Raise ConfigInvalid for a value that cannot be an option."""
    renderings = start(options)
    try:
        return renderings, chart_template.write(renderings)
    except NotAnOption as error:
        why = str(error)
    except helm.HelmFailed as error:
        if not options:
            raise
        renderings.manifest({})  # raises the chart's own error, if the options are not its cause
        why = f"the chart does not accept every value: {error.message}"
    for option in options if options[1:] else ():
        _make_template(start, (option,))
    names = " and ".join(option.path for option in options)
    raise errors.ConfigInvalid(
        f"{names} cannot be {'options together' if options[1:] else 'an option'}: {why}",
        hint=f"set a fixed value at import time instead: --set {arg(options[0].path, own=True)}=VALUE",
        reason="KB_ADDON",
    )


def _to_addon(name: str, title: str, template: Template, renderings: Renderings) -> Addon:
    """Build the addon. Raise ConfigInvalid if kubeboot could not use it."""
    text, images = renderings.images.insert(template.text)
    text += renderings.generated.comments
    made = renderings.objects({}).values()
    description: dict[str, Any] = {"title": title, "images": images}
    for option in renderings.options:
        secret = {"secret": True} if option.is_credential or option.name in template.secret_options else {}
        limits = template.limits[option.name].description if option.name in template.limits else {}
        description.setdefault("options", {})[option.name] = {**option.description, **secret, **limits}
    description["question"] = _question(made)
    try:
        addon = addons.parse(name, AddonTemplate(description=description, objects=text))
    except ValueError as error:
        raise helm.unusable(name, str(error)) from None
    if problem := addon_records.record_of(addon, {}, made).size_problem():
        raise helm.unusable(name, problem, helm.LEAVE_PARTS_OUT)
    return addon


def _save(addon: Addon, directory: Path, *, is_secret: bool, dry_run: bool) -> None:
    """Write the files. A file with secret values is never readable by others, even while it is written."""
    description = yaml_text.dump_without_blocks(addon.own.description if addon.own else {})
    has_secret_default = any(each.secret and each.default for each in addon.description.options.values())
    files = ((OBJECTS, addon.template, is_secret), (DESCRIPTION, description, has_secret_default))
    modes = {True: user_files.SECRET, False: 0o644}
    try:
        for name, _, is_private in files:
            user_files.check_writable(directory / name, modes[is_private], parents=True)
        if dry_run:
            return
        directory.mkdir(parents=True, exist_ok=True)
        for name, text, is_private in files:
            user_files.replace(directory / name, text.encode(), modes[is_private])
    except OSError as error:
        raise errors.UsageProblem(
            f"{directory} cannot be written: {(error.strerror or str(error)).lower()}",
            hint="specify another directory with --templates DIR",
            reason="KB_ADDON",
        ) from None


def _describe_unpinned(images: Mapping[str, ObjectKey]) -> Iterator[str]:
    for image, key in images.items():
        yield (
            f"the image `{image}` of {key} has no fixed version, so it is left as written"
            " and bundles omit it: to include it, set its version with --values or --set"
        )


def _describe_kinds(kinds: Iterable[Kind], others: OtherAddons) -> Iterator[str]:
    for kind in kinds:
        addon = others.definition(kind).addon
        first = f"enable the addon {addon}" if addon else "install its CustomResourceDefinition"
        yield f"the chart uses the kind {kind} but does not define it: {first} first"


def _describe_generated(generated: GeneratedValues) -> Iterator[str]:
    for key, end in generated.expiry.items():
        yield f"{key} has a generated certificate that expires on {end:%Y-%m-%d}"
    if generated.expiry:
        yield (
            "to renew the certificates, import the chart with --replace and enable the addon again;"
            " each import also generates a new CA"
        )
    for key in generated.renewed:
        what = "a new certificate and key" if key in generated.expiry else "a newly generated value"
        yield f"{key} has {what}: restart the pods that use it after you have enabled the addon"


def _question(found: Iterable[Object]) -> Mapping[str, str]:
    """Return a health check for the first workload. The addon's pods are checked in any case."""
    found = tuple(found)
    for obj in filter(objects.is_workload, found):
        kind, name = obj["kind"], obj["metadata"]["name"]
        if obj["spec"].get("replicas") != 0 and not obj["spec"].get("paused"):
            path = f"/apis/apps/v1/namespaces/{obj['metadata']['namespace']}/{kind.lower()}s/{name}"
            return {"ask": f"Does {name} run?", "path": path, "expect": f"status.{_AVAILABLE[kind]}"}
    namespace = next(obj["metadata"]["name"] for obj in found if obj["kind"] == "Namespace")
    return {
        "ask": "Is its namespace there?",
        "path": f"/api/v1/namespaces/{namespace}",
        "expect": "status.phase",
    }
