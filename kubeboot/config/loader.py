"""Loads files, flags and environment variables into one ClusterSpec, and reports all problems together."""

from __future__ import annotations

import dataclasses
import functools
import pathlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, BinaryIO

from kubeboot.base import user_files
from kubeboot.config import (
    derived,
    file_kinds,
    file_sources,
    included_files,
    layers,
    placeholders,
    removals,
    syntax,
    versions,
    workstation_paths,
    yaml_document,
)
from kubeboot.config.kubeadm import combine, kubeadm_documents
from kubeboot.config.kubeadm.kubeadm_documents import Translation
from kubeboot.config.layers import INSPECT, Layer, Purpose, RunSettings, Setting
from kubeboot.config.problems import (
    ConfigProblems,
    FieldPath,
    Origin,
    Problem,
    did_you_mean,
    quote_value,
    with_origins,
)
from kubeboot.config.rules import all_rules
from kubeboot.config.schema import KIND
from kubeboot.config.spec import API_VERSION, ApiServer, ClusterSpec
from kubeboot.config.validate import validate
from kubeboot.config.yaml_document import Document
from kubeboot.migrations.documents import cluster_file
from kubeboot.pki import addresses

DEFAULT_FILE = pathlib.Path("/etc/kubeboot/cluster.yaml")
Read = Callable[[str], list[tuple[str, str, Problem | None]]]


@dataclasses.dataclass(frozen=True)
class Sources:
    """The sources of a configuration, in ascending order of precedence.

    `default` need not exist. Later `files` win; `-` is `stdin`, and a directory stands for its files.
    `texts` are documents by their names, such as ConfigMaps of a cluster. `read` replaces `stdin`.
    `inventory` has the settings of an inventory, and `inventory_path` its path, unless it is a cluster's.
    """

    default: pathlib.Path | None = None
    environment: Sequence[Setting] = ()
    files: Sequence[str] = ()
    flags: Sequence[Setting] = ()
    stdin: BinaryIO | None = None
    texts: Sequence[tuple[str, str]] = ()
    read: Read | None = None
    inventory: Sequence[Setting] = ()
    inventory_path: str = ""


@dataclasses.dataclass(frozen=True)
class LoadedConfig:
    """The spec, settings of this run, warnings, and the names of the files that were read.

    `default_conflicts` are conflicts between values and defaults, which may not apply to an existing cluster.
    """

    spec: ClusterSpec
    run: RunSettings = dataclasses.field(default_factory=RunSettings)
    warnings: tuple[str, ...] = ()
    sources: tuple[str, ...] = ()
    default_conflicts: tuple[Problem, ...] = ()
    implies_flannel: bool = False
    """Whether kubeadm documents configure the network without anything selecting a pod network."""
    may_create: bool = False
    """Whether the files allow the creation of the cluster that `clusterID` names."""
    written_paths: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The text in its file for each SSH key or playbook that was found beside that file."""
    origins: Mapping[FieldPath, Origin] = dataclasses.field(default_factory=dict, compare=False)
    problems: tuple[Problem, ...] = ()
    """Empty, unless the purpose keeps them."""


def load(sources: Sources, purpose: Purpose = INSPECT) -> LoadedConfig:
    """Load, merge and validate a configuration. Raise ConfigProblems with all problems."""
    default = (
        [] if sources.default is None or user_files.is_missing(sources.default) else [str(sources.default)]
    )
    read = sources.read or reader(sources.stdin)
    paths = workstation_paths.Resolver(sources.inventory_path, purpose.local_artifacts)
    base = _read_all(default, read, purpose.ignored_kinds, paths)
    named = _read_all(sources.files, read, purpose.ignored_kinds, paths, sources.texts)
    if purpose.omits_unsupported_version:
        named = _without_unsupported_version(named)
    environment, flags = layers.from_settings(sources.environment), layers.from_settings(sources.flags)
    inventory = paths.resolve_inventory(layers.from_settings(sources.inventory))
    merged = layers.merge(base.layer, inventory, environment, named.layer, flags)
    data, state = cluster_file(merged.data)
    merged, removed = removals.extract(Layer(data, merged.origins))
    merged, hidden = placeholders.extract(merged)
    complete = (*base.complete, *named.complete, *_complete_parts(inventory))
    beside = {*removals.paths_in(data)}.difference(*map(removals.paths_in, complete))
    joins = purpose.joins_cluster or named.run.endpoint is not None
    may_exist = joins or purpose.cluster_may_exist
    if not may_exist:  # an existing cluster keeps its parts, and only skips their phases
        merged = layers.merge(combine.disabled_parts(named.run.skip_phases), merged)
    spec, invalid = validate(_canonical(merged.data), merged.origins, partial=purpose.keeps_problems)
    invalid = [problem for problem in invalid if not (spec and placeholders.explain(problem, hidden))]
    certain, conflicts = _split_conflicts(invalid, merged.origins)
    problems = [*base.problems, *named.problems, *(certain if may_exist else invalid)]
    if spec is None:
        raise ConfigProblems(problems)
    notes = list[str]()
    if purpose.include_files and not problems:
        spec, unreadable, notes = included_files.read(spec)
        if purpose.reads_secrets:
            own = (base.layer, *((inventory,) if sources.inventory_path else ()))
            files = {*named.sources, *(each.source for layer in own for each in layer.origins.values())}
            spec, more = file_sources.read(spec, merged.origins, files)
            unreadable += more
        invalid = (
            []
            if unreadable
            else [included_files.move_to_file_field(problem) for problem in all_rules.check(spec)]
        )
        invalid = [problem for problem in invalid if not placeholders.explain(problem, hidden)]
        invalid = with_origins([*unreadable, *invalid], merged.origins)
        certain, conflicts = _split_conflicts(invalid, merged.origins)
        problems = certain if may_exist else invalid
    if problems and not purpose.keeps_problems:
        raise ConfigProblems(problems)
    if versions.is_minor(str(merged.data.get("kubernetesVersion"))):
        spec = spec.naming_minor_only()
    candidate = versions.candidate_warning(spec.kubernetes_version)
    warnings = (
        *base.warnings,
        *named.warnings,
        *paths.warnings,
        *notes,
        *filter(None, [candidate]),
    )
    names = (*base.sources, *named.sources)
    return LoadedConfig(
        spec.written_with(spec.notation, removed=removed, placeholders=hidden, beside=frozenset(beside)),
        named.run.merged_over(base.run),
        warnings,
        names,
        () if joins else tuple(conflicts),
        not joins and _implies_flannel(merged, named),
        bool(state),
        written_paths=paths.written,
        origins=merged.origins,
        problems=tuple(problems),
    )


def _complete_parts(layer: Layer) -> tuple[Mapping[str, Any], ...]:
    return (layer.data,) if layer.data.get("complete") is True else ()


def _without_unsupported_version(files: _Content) -> _Content:
    data, origins = dict(files.layer.data), dict(files.layer.origins)
    text = data.pop("kubernetesVersion", None)
    if not isinstance(text, str) or ((version := versions.parse(text)) and versions.is_supported(version)):
        return files
    warning = (
        f"{origins.pop(('kubernetesVersion',))}: kubernetesVersion {quote_value(text)} is left out, because "
        f"kubeboot supports only {versions.list_supported()}; a new cluster gets 1.{versions.DEFAULT}"
    )
    return dataclasses.replace(files, layer=Layer(data, origins), warnings=(*files.warnings, warning))


def _implies_flannel(merged: Layer, files: _Content) -> bool:
    converted = {path[0] for path, origin in files.layer.origins.items() if path and origin.field}
    has_network = "networking" in (*converted, *combine.disabled_parts(files.run.skip_phases).data)
    return has_network and derived.value_at(merged.data, "networking.podNetwork") is None


def _split_conflicts(
    problems: Iterable[Problem], origins: Mapping[FieldPath, Origin]
) -> tuple[list[Problem], list[Problem]]:
    """Split problems into definite ones and conflicts with defaults."""
    certain: list[Problem] = []
    conflicts: list[Problem] = []
    for problem in problems:
        (conflicts if _conflicts_with_default(problem, origins) else certain).append(problem)
    return certain, conflicts


def _conflicts_with_default(problem: Problem, origins: Mapping[FieldPath, Origin]) -> bool:
    """Return whether the conflicting value is an address range, version or endpoint that was not set."""
    of_the_cluster = ("networking", "kubernetesVersion", "controlPlaneEndpoint")
    others = [path for path in problem.related_paths if path[0] in of_the_cluster]
    return bool(others) and not any(path in origins for path in others)


def _canonical(data: Any) -> dict[str, Any]:  # noqa: ANN401 - not validated yet
    canonical = dict(data)
    if isinstance(version := data.get("kubernetesVersion"), str):
        canonical["kubernetesVersion"] = versions.normalize(version)
    for name in ("podSubnet", "serviceSubnet"):
        if isinstance(text := derived.value_at(data, f"networking.{name}"), str):
            canonical["networking"] = {**canonical["networking"], name: syntax.normalize_ranges(text)}
    return canonical


# Reading documents from files and standard input, by their apiVersion and kind.

_SUFFIXES = (".yaml", ".yml", ".json")
_HEAD = f"put `apiVersion: {API_VERSION}` and `kind: {KIND}` at the top"


@dataclasses.dataclass(frozen=True)
class _Content:
    """The merged content of some files."""

    layer: Layer = dataclasses.field(default_factory=Layer)
    run: RunSettings = dataclasses.field(default_factory=RunSettings)
    warnings: tuple[str, ...] = ()
    problems: tuple[Problem, ...] = ()
    sources: tuple[str, ...] = ()
    complete: tuple[Mapping[str, Any], ...] = ()
    """The fields of each file that has `complete: true`."""


def reader(stdin: BinaryIO | None) -> Read:
    """Return a function that reads each source only once, because it may be a pipe."""
    return functools.cache(lambda source: _read_source(source, stdin))


def read_each(sources: Iterable[str], read: Read) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the name and the fields of each readable file, without validating them."""
    for source in sources:
        for name, text, problem in read(source):
            if problem is None:
                yield name, _parse(name, text, frozenset()).layer.data


def _read_all(
    sources: Iterable[str],
    read: Read,
    unwanted: frozenset[str],
    paths: workstation_paths.Resolver,
    texts: Iterable[tuple[str, str]] = (),
) -> _Content:
    """Read and merge files, with errors as problems. Documents of `unwanted` kinds give a warning."""
    parts = [_parse(name, text, unwanted) for name, text in texts]
    for source in sources:
        for name, text, problem in read(source):
            part = _Content(problems=(problem,)) if problem else _parse(name, text, unwanted)
            layer = paths.resolve(part.layer, workstation_paths.directories_of(name))
            complete = _complete_parts(layer)
            parts.append(dataclasses.replace(part, layer=layer, sources=(name,), complete=complete))
    content = _merge(parts)
    return dataclasses.replace(content, layer=_add_kubeadm_port(content.layer))


def _add_kubeadm_port(layer: Layer) -> Layer:
    """Add kubeadm's default port to the endpoint, which is the API server's port and not haproxy's."""
    path = ("controlPlaneEndpoint",)
    text, origin = layer.data.get(path[0]), layer.origins.get(path)
    if not isinstance(text, str) or origin is None or origin.field is None:
        return layer
    try:
        host, port = syntax.split_endpoint(text)
    except ValueError:
        return layer
    api = derived.value_at(layer.data, "apiServer.bindPort") or ApiServer().bind_port
    if port is not None or not isinstance(api, int):
        return layer
    return layers.merge(layer, Layer({path[0]: addresses.join(host, api)}, {path: origin}))


def _merge(parts: Sequence[_Content]) -> _Content:
    """Merge the content of all parts. Later parts take precedence."""
    return _Content(
        layers.merge(*(part.layer for part in parts)),
        functools.reduce(lambda lower, part: part.run.merged_over(lower), parts, RunSettings()),
        tuple(warning for part in parts for warning in part.warnings),
        tuple(problem for part in parts for problem in part.problems),
        tuple(source for part in parts for source in part.sources),
        tuple(fields for part in parts for fields in part.complete),
    )


def _read_source(source: str, stdin: BinaryIO | None) -> list[tuple[str, str, Problem | None]]:
    """Return the texts of one --config: a file, the files of a directory in order, or standard input."""
    name = "<stdin>" if source == "-" else source
    try:
        if source == "-":
            return [(name, user_files.decode(user_files.read_stream(stdin, yaml_document.MAX_BYTES)), None)]
        if not source:
            raise ValueError(source)
        path = pathlib.Path(source)
        if path.is_dir():
            paths = sorted(p for p in path.iterdir() if p.suffix in _SUFFIXES and not p.name.startswith("."))
            if not paths and (any(path.glob("*.ini")) or (path / "group_vars").is_dir()):
                return [(source, "", _inventory_problem(source))]
            if not paths:
                return [_unreadable(source, f"no {', '.join(_SUFFIXES)} file in this directory")]
            return [text for p in paths for text in _read_source(str(p), None)]
        return [(source, user_files.read_text(source, yaml_document.MAX_BYTES), None)]
    except OSError as error:
        return [_unreadable(name, f"cannot be read: {user_files.describe(error)}")]
    except ValueError:
        return [_unreadable(source, "is not a valid file name")]


def _unreadable(source: str, message: str) -> tuple[str, str, Problem]:
    return source, "", Problem((), message, None, Origin(source))


def _parse(source: str, text: str, unwanted: frozenset[str]) -> _Content:
    documents, problems = yaml_document.parse(text, source)
    if not documents and not problems:
        problems = [Problem((), "is empty", _HEAD, Origin(source))]
    parts = [_interpret(document, unwanted) for document in documents]
    translations = combine.reconcile([part for part in parts if isinstance(part, Translation)])
    reconciled = (next(translations) if isinstance(part, Translation) else part for part in parts)
    contents = (_Content(part.layer, part.run, part.warnings, part.problems) for part in reconciled)
    content = _merge([_Content(problems=tuple(problems)), *contents])
    if content.problems and file_kinds.is_inventory(text):
        return _Content(problems=(_inventory_problem(source),))
    return content


def _inventory_problem(source: str) -> Problem:
    fix = "pass it with -i instead of --config, as in `kubeboot up --inventory FILE`"
    return Problem((), "is an Ansible inventory, not a cluster configuration", fix, Origin(source))


def _interpret(doc: Document, unwanted: frozenset[str]) -> _Content | Translation:
    """Read one document according to its apiVersion and kind."""
    if not isinstance(doc.data, dict):
        return _Content(
            problems=(*doc.problems, Problem((), "must be a mapping of fields", _HEAD, _origin(doc)))
        )
    version, kind = doc.data.get("apiVersion"), doc.data.get("kind")
    if (version, kind) == (API_VERSION, KIND):
        data = {key: value for key, value in doc.data.items() if key not in ("apiVersion", "kind")}
        return _Content(Layer(data, doc.origins), problems=doc.problems)
    if isinstance(version, str) and isinstance(kind, str) and (version, kind) in kubeadm_documents.KINDS:
        if kind in unwanted:
            return _Content(warnings=(f"{_origin(doc)}: {kind} has no effect on this command",))
        return kubeadm_documents.translate(doc, kind)
    if (version, kind) in kubeadm_documents.OTHER_COMMANDS:
        return _Content(warnings=(f"{_origin(doc)}: {kind} has no effect: `reset` and `upgrade` take flags",))
    return _Content(problems=(*doc.problems, *_explain_unknown(doc, version, kind)))


def _explain_unknown(doc: Document, version: object, kind: object) -> list[Problem]:
    problems = []
    for field, value in (("apiVersion", version), ("kind", kind)):
        if value is None:
            problems.append(Problem((field,), "is missing", _HEAD, doc.origins.get((field,), _origin(doc))))
    if problems:
        return problems
    if (
        isinstance(version, str)
        and version.startswith("kubeadm.k8s.io/")
        and all(version != known for known, _ in kubeadm_documents.KINDS)
    ):
        fix = f"write it as {kubeadm_documents.API_VERSION}"
        if last := kubeadm_documents.MIGRATED_BY.get(version):
            fix = f"`kubeadm config migrate` of kubeadm {last} converts it to a newer version"
        origin = doc.origins.get(("apiVersion",))
        return [Problem(("apiVersion",), f"`{version}` is not supported", fix, origin)]
    field, value, known = _unknown_field(version, kind)
    fix = did_you_mean(str(value), known) or f"known: {', '.join(known)}"
    return [Problem((field,), f"{quote_value(value)} is not known", fix, doc.origins.get((field,)))]


def _unknown_field(version: object, kind: object) -> tuple[str, object, list[str]]:
    """Return which of apiVersion and kind is unknown, its value, and the known values."""
    supported = [(API_VERSION, KIND), *kubeadm_documents.KINDS]
    if kinds := [known_kind for known_version, known_kind in supported if known_version == version]:
        return "kind", kind, kinds
    return "apiVersion", version, list(dict.fromkeys(known_version for known_version, _ in supported))


def _origin(doc: Document) -> Origin:
    return Origin(doc.source, doc.line)
