"""Inlines the files that a configuration refers to, so that the configuration is complete on any machine."""

from __future__ import annotations

import dataclasses
import pathlib
from collections.abc import Iterable
from typing import Any

from kubeboot import user_files
from kubeboot.config import addons, characters, yaml_document
from kubeboot.config.problems import FieldPath, Problem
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
        policy = _read_mapping(("audit", "policyFile"), audit.policy_file, report)
        audit = audit.model_copy(update={"policy": policy, "policy_file": None})
    if admission.config_file is not None:
        config = _read_mapping(("admission", "configFile"), admission.config_file, report)
        admission = admission.model_copy(update={"config": config, "config_file": None})
    if patches.directory is not None:
        inline = (*_read_patches(patches.directory, report), *patches.inline)
        patches = patches.model_copy(update={"inline": inline, "directory": None})
    templates = spec.addon_templates
    if templates.directory is not None:
        own = {**_read_addons(templates.directory, report), **templates.inline}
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


def _read_addons(directory: str, report: _Report) -> dict[str, AddonTemplate]:
    """Read NAME/addon.yaml and NAME/objects.yaml.j2 for each directory in this one."""
    at: FieldPath = ("addonTemplates", "directory")
    try:
        entries = pathlib.Path(directory).iterdir()
        paths = sorted(p for p in entries if not user_files.is_missing(p / addons.DESCRIPTION))
    except OSError as error:
        message = f"{directory} cannot be read: {user_files.describe(error)}"
        report.problems.append(Problem(at, message))
        return {}
    if not paths:
        report.problems.append(Problem(at, f"{directory} contains no NAME/{addons.DESCRIPTION}"))
    found = {}
    for path in paths:
        description = _read_mapping(at, str(path / addons.DESCRIPTION), report)
        text = _read_text(at, path / addons.OBJECTS, report, addons.MAX_TEMPLATE_BYTES)
        found[path.name] = AddonTemplate(description=description, objects=text or "")
    return found


def _read_mapping(at: FieldPath, path: str, report: _Report) -> dict[str, Any]:
    text = _read_text(at, pathlib.Path(path), report)
    if text is None:
        return {}
    documents, problems = yaml_document.parse(text, path)
    report.problems += [*problems, *(problem for document in documents for problem in document.problems)]
    if len(documents) == 1 and isinstance(documents[0].data, dict):
        return dict(tuples_to_lists(documents[0].data))
    if not problems:
        report.problems.append(Problem(at, f"{path} must contain exactly one YAML document, a mapping"))
    return {}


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
