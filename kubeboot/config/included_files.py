"""Inlines the files that a configuration refers to, so that the configuration is complete on any machine."""

from __future__ import annotations

import dataclasses
import pathlib
from collections.abc import Iterable, Mapping

from kubeboot.base import user_files
from kubeboot.config import addons, characters, plain_addons, yaml_document
from kubeboot.config.plain_addons import REMOVAL_ADVICE
from kubeboot.config.problems import FieldPath, Origin, Problem, did_you_mean, nearest_origin
from kubeboot.config.rules.features import check_patch
from kubeboot.config.spec import AddonTemplate, ClusterSpec, Patch, tuples_to_lists

TARGETS = (
    "etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubeletconfiguration",
    "corednsdeployment",
)  # fmt: skip
PATCH_TYPES = ("strategic", "merge", "json")
_SUFFIXES = (".yaml", ".json")


@dataclasses.dataclass
class _Report:
    problems: list[Problem] = dataclasses.field(default_factory=list)
    warnings: list[str] = dataclasses.field(default_factory=list)


def read(spec: ClusterSpec) -> tuple[ClusterSpec, list[Problem], list[str]]:
    """Return the spec with the contents of its files, together with their problems and warnings."""
    report = _Report()
    audit, admission, patches = spec.audit, spec.admission, spec.patches
    if audit.policy_file is not None:
        policy = _read_document(("audit", "policyFile"), audit.policy_file, report).data
        audit = audit.model_copy(update={"policy": policy, "policy_file": None})
    if admission.config_file is not None:
        config = _read_document(("admission", "configFile"), admission.config_file, report).data
        admission = admission.model_copy(update={"config": config, "config_file": None})
    if patches.directory is not None:
        inline = (*_read_patches(patches.directory, report), *patches.inline)
        patches = patches.model_copy(update={"inline": inline, "directory": None})
    templates = spec.addon_templates
    if templates.directory is not None:
        own = {**_read_addons(templates.directory, spec, report), **templates.inline}
        templates = templates.model_copy(update={"inline": own, "directory": None})
    changed = {"audit": audit, "admission": admission, "patches": patches, "addon_templates": templates}
    return spec.model_copy(update=changed), report.problems, report.warnings


def list_paths(spec: ClusterSpec) -> dict[str, str]:
    """Return the paths that `read` would read on this machine, by field."""
    fields = {
        "audit.policyFile": spec.audit.policy_file,
        "admission.configFile": spec.admission.config_file,
        "patches.directory": spec.patches.directory,
        "addonTemplates.directory": spec.addon_templates.directory,
    }
    return {field: path for field, path in fields.items() if path is not None}


def move_to_file_field(problem: Problem) -> Problem:
    """Attribute a problem in the content of a file to the field that refers to the file."""
    for content, field in ((("audit", "policy"), "policyFile"), (("admission", "config"), "configFile")):
        if problem.path[:2] == content:
            inner = ".".join(map(str, problem.path[2:]))
            message = f"{inner}: {problem.message}" if inner else problem.message
            return dataclasses.replace(problem, path=(content[0], field), message=message)
    return problem


def _read_addons(directory: str, spec: ClusterSpec, report: _Report) -> dict[str, AddonTemplate]:
    """Read an addon from each directory in this one.

    Git drops a directory with its last file, so none is expected for an addon that the file removes.
    """
    at: FieldPath = ("addonTemplates", "directory")
    given = {*addons.shipped(), spec.networking.traits.addon, *spec.addon_templates.inline}
    needed = [name for name in spec.addons if addons.is_enabled(spec, name) and name not in given]
    may_be_empty = not needed and (spec.complete or not given >= {*spec.addons})
    is_missing = user_files.is_missing(directory)
    try:
        entries = () if is_missing and may_be_empty else pathlib.Path(directory).iterdir()
        paths = sorted(p for p in entries if not p.name.startswith(".") and not p.is_file())
    except OSError as error:
        message = f"{directory} cannot be read: {user_files.describe(error)}"
        report.problems.append(Problem(at, message, REMOVAL_ADVICE if needed and is_missing else None))
        return {}
    if not (paths or may_be_empty or needed):
        fix = "put each addon's files into a subdirectory with its name"
        report.problems.append(Problem(at, f"{directory} contains no addon", fix))
    found = {path.name: _read_addon(at, path, spec, report) for path in paths}
    for name in (name for name in needed if name not in found):
        fix = did_you_mean(name, [*found, *addons.shipped()]) or REMOVAL_ADVICE
        message = f"there is no such addon, and no directory {pathlib.Path(directory, name)}"
        report.problems.append(Problem(("addons", name), message, addons.core_component_hint(name) or fix))
    return {name: files for name, files in found.items() if files}


def _read_addon(
    at: FieldPath, path: pathlib.Path, spec: ClusterSpec, report: _Report
) -> AddonTemplate | None:
    if not user_files.is_missing(path / addons.DESCRIPTION):
        known = len(report.problems)
        document = _read_document(at, str(path / addons.DESCRIPTION), report)
        text = _read_text(at, path / addons.OBJECTS, report, addons.MAX_TEMPLATE_BYTES)
        files = AddonTemplate(description=document.data, objects=text or "")
        if len(report.problems) == known and (problem := _check_addon(path, files, spec, document.origins)):
            report.problems.append(problem)
        return files
    if path.name in spec.addons and not addons.is_enabled(spec, path.name):
        return None
    files, problems = plain_addons.read(path)
    wrong_name = _check_addon(path, files, spec, {})
    problems = [wrong_name] if wrong_name else problems
    if path.name in spec.addons:
        report.problems += problems
    elif problems:  # The directory may have another purpose.
        report.warnings.append(f"{path} cannot be used as an addon: {problems[0]}")
    return None if wrong_name else files


def _check_addon(
    path: pathlib.Path, files: AddonTemplate, spec: ClusterSpec, origins: Mapping[FieldPath, Origin]
) -> Problem | None:
    """The rules check the same, but they cannot name the file."""
    if path.name in (*addons.shipped(), spec.networking.traits.addon):
        message = f"`{path.name}` is the name of a built-in addon"
        return Problem((), message, "give your addon another name", Origin(str(path)))
    try:
        addons.parse(path.name, files)
    except addons.InvalidDescription as error:
        origin = nearest_origin(error.path, origins) or Origin(str(path / addons.DESCRIPTION))
        return Problem(error.path, error.problem, None, origin)
    except ValueError as error:
        return Problem((), str(error), "rename the directory", Origin(str(path)))
    return None


def _read_document(at: FieldPath, path: str, report: _Report) -> yaml_document.Document:
    """Return the file's mapping, which is empty if it cannot be read."""
    if (text := _read_text(at, pathlib.Path(path), report)) is not None:
        documents, problems = yaml_document.parse(text, path)
        report.problems += [*problems, *(problem for document in documents for problem in document.problems)]
        if len(documents) == 1 and isinstance(documents[0].data, dict):
            return dataclasses.replace(documents[0], data=dict(tuples_to_lists(documents[0].data)))
        if not problems:
            report.problems.append(Problem(at, f"{path} must contain exactly one YAML document, a mapping"))
    return yaml_document.Document(path, 0, {}, {})


def _read_text(
    at: FieldPath, path: pathlib.Path, report: _Report, limit: int = yaml_document.MAX_BYTES
) -> str | None:
    try:
        return user_files.read_text(path, limit)
    except OSError as error:
        report.problems.append(Problem(at, f"{path} cannot be read: {user_files.describe(error)}"))
    return None


def _read_patches(directory: str, report: _Report) -> Iterable[Patch]:
    at: FieldPath = ("patches", "directory")
    try:
        paths = sorted(p for p in pathlib.Path(directory).iterdir() if not p.is_dir())
    except OSError as error:
        message = f"{directory} cannot be read: {user_files.describe(error)}"
        report.problems.append(Problem(at, message))
        return []
    return [patch for path in paths if (patch := _read_patch(at, path, report)) is not None]


def _read_patch(at: FieldPath, path: pathlib.Path, report: _Report) -> Patch | None:
    """Read TARGET[SUFFIX][+TYPE].yaml|json, as kubeadm names patches."""
    stem, plus, kind = path.stem.partition("+")
    target = next((t for t in TARGETS if stem.startswith(t)), None)
    if path.suffix not in _SUFFIXES or target is None:
        report.warnings.append(f"{path} is ignored: patch files must be named TARGET[SUFFIX][+TYPE].yaml")
        return None
    if plus and kind not in PATCH_TYPES:
        message = f"{path.name}: `{kind}` is not one of {', '.join(PATCH_TYPES)}"
        report.problems.append(Problem(at, message))
        return None
    text = _read_text(at, path, report)
    if text is None:
        return None
    if problem := characters.find_control_character(text, str(path)):
        report.problems.append(problem)
        return None
    data = {"target": target, "type": kind or PATCH_TYPES[0], "patch": text}
    report.problems += [
        dataclasses.replace(problem, message=f"{path.name}: {problem.message}")
        for problem in check_patch(at, data["type"], text)
    ]
    return Patch.model_validate(data)
