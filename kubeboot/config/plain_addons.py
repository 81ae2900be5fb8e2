"""Reads a directory of plain Kubernetes manifests as an addon."""

from __future__ import annotations

import stat
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from kubeboot.base import user_files
from kubeboot.config import built_in_kinds, kubernetes_yaml, manifests, yaml_mistakes
from kubeboot.config.addons import DESCRIPTION, MAX_TEMPLATE_BYTES
from kubeboot.config.problems import Origin, Problem
from kubeboot.config.spec import AddonTemplate

_SUFFIXES = (".yaml", ".yml", ".json")
_KUSTOMIZE = "kubeboot does not run Kustomize", "keep only the output of `kubectl kustomize` here"
_OTHER_TOOLS = {
    **dict.fromkeys(("kustomization.yaml", "kustomization.yml", "Kustomization"), _KUSTOMIZE),
    "Chart.yaml": ("a Helm chart is not plain YAML", "`kubeboot addon import` turns it into an addon"),
}
"""Files whose neighbours would give other objects than their author means."""
_OF_SERVER = ("creationTimestamp", "generation", "managedFields", "resourceVersion", "uid")
"""`kubectl get` prints these fields, with which no other cluster accepts the object."""
REMOVAL_ADVICE = "to remove the addon with its objects, give it `enabled: false` in `addons`"

_Found = tuple[Origin, dict[str, Any]]


def read(directory: Path) -> tuple[AddonTemplate, list[Problem]]:
    """Return the addon, and its problems. With problems, it has no objects, so that it cannot be applied.

    The objects are sorted and written anew, so comments and the names of files change nothing in a cluster.
    """
    problems: list[Problem] = []
    try:
        paths = list(_files(directory, set()))
    except OSError as error:
        paths, problems = [], [_unreadable(error.filename or directory, error)]
    problems += filter(None, map(_of_other_tool, paths))
    wanted = [path for path in paths if path.suffix.lower() in _SUFFIXES and not problems]
    objects = _by_identity([each for path in wanted for each in _objects(path, problems)], problems)
    if not (objects or problems):
        message = f"the directory is empty: no file that ends with {', '.join(_SUFFIXES)} has an object"
        problems.append(Problem((), message, REMOVAL_ADVICE, Origin(str(directory))))
    text = "" if problems else "---\n".join(kubernetes_yaml.dump(objects[key][1]) for key in sorted(objects))
    title = str(problems[0]) if problems else "a directory of manifests"
    return AddonTemplate(description={"title": title, "plain": True}, objects=text), problems


def _files(directory: Path, seen: set[Path]) -> Iterator[Path]:
    """Follow links and raise errors, because the objects of a file that is passed over would be deleted."""
    seen.add(directory.resolve())
    for path in sorted(each for each in directory.iterdir() if not each.name.startswith(".")):
        if not stat.S_ISDIR(path.stat().st_mode):
            yield path
        elif path.resolve() not in seen:
            yield from _files(path, seen)


def _unreadable(path: str | Path, error: OSError) -> Problem:
    return Problem((), f"cannot be read: {user_files.describe(error)}", None, Origin(str(path)))


def _of_other_tool(path: Path) -> Problem | None:
    template = f"a template needs {DESCRIPTION} beside it", "see docs/writing-addons.md"
    found = template if path.suffix == ".j2" else _OTHER_TOOLS.get(path.name)
    return Problem((), *found, Origin(str(path))) if found else None


def _objects(path: Path, problems: list[Problem]) -> Iterator[_Found]:
    try:
        text = user_files.read_text(path, MAX_TEMPLATE_BYTES)
        documents = list(kubernetes_yaml.load_with_lines(text, unique_keys=True))
    except OSError as error:
        problems.append(_unreadable(path, error))
        return
    except ValueError as error:
        problems.append(Problem((), str(error), None, Origin(str(path))))
        return
    for line, document in documents:
        for obj in manifests.without_lists([document]):
            try:
                manifests.require_object(obj)
                manifests.require_storable(obj)
            except ValueError as error:
                misread = yaml_mistakes.find_misread(text, str(path), lambda keys: len(keys) < 3)
                problems.append(misread or Problem((), str(error), None, Origin(str(path), line)))
            else:
                yield Origin(str(path), line), obj


def _by_identity(found: list[_Found], problems: list[Problem]) -> dict[tuple[str, ...], _Found]:
    definitions = (obj["spec"] for _, obj in found if obj["kind"] == "CustomResourceDefinition")
    scopes = {
        (str(spec.get("group")), str((spec.get("names") or {}).get("kind"))): str(spec.get("scope"))
        for spec in definitions
    }
    objects: dict[tuple[str, ...], _Found] = {}
    for origin, obj in found:
        scope = _scope(obj, scopes)
        dropped = (*_OF_SERVER, "namespace") if scope == "Cluster" else _OF_SERVER
        meta = {name: value for name, value in obj["metadata"].items() if name not in dropped}
        group, name = built_in_kinds.group_of(obj["apiVersion"]), f"{obj['kind']} {meta['name']}"
        key = obj["kind"], group, meta.get("namespace") or "", meta["name"]
        if scope == "Namespaced" and not meta.get("namespace"):
            fix = "add it; kubeboot does not assume `default`"
            problems.append(Problem((), f"{name} has no metadata.namespace", fix, origin))
        elif key in objects:
            problems.append(Problem((), f"{name} is also in {objects[key][0]}", "remove one of them", origin))
        else:
            fields = {name: value for name, value in obj.items() if name != "status"}
            objects[key] = origin, {**fields, "metadata": meta}
    return objects


def _scope(obj: Mapping[str, Any], custom: Mapping[tuple[str, str], str]) -> str:
    """Return "" if only the cluster knows the scope."""
    version, kind = obj["apiVersion"], obj["kind"]
    if built_in_kinds.is_custom(version):
        return custom.get((built_in_kinds.group_of(version), kind), "")
    if kind in built_in_kinds.CLUSTER_SCOPED:
        return "Cluster"
    return "Namespaced" if f"{version}/{kind}" in built_in_kinds.ALWAYS_SERVED else ""
