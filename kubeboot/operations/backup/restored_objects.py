"""Reads all objects of a backup through the API server of its drill."""

from __future__ import annotations

import dataclasses
import posixpath
from collections.abc import Iterator, Mapping

from kubeboot.components.backup import archive, drill_api_server
from kubeboot.kube.clients.api import ApiError, ApiView, Object
from kubeboot.kube.clients.kinds import api_path
from kubeboot.kube.etcd import etcd_snapshot
from kubeboot.kube.objects import names
from kubeboot.operations.backup.contents import Backup

_NOT_STORED = frozenset({"ComponentStatus", "Event.events.k8s.io"})
"""Kinds that are computed for each request, or that are another view of the same objects."""


@dataclasses.dataclass(frozen=True)
class Secrets:
    """The Secrets in the snapshot. `unreadable` has the API server's error for each namespace/name."""

    total: int
    decrypted: int
    """The number of readable Secrets that are stored encrypted."""
    unreadable: Mapping[str, str]


@dataclasses.dataclass(frozen=True)
class Objects:
    """The results by kind, such as `Deployment.apps`."""

    counts: Mapping[str, int]
    unreadable: Mapping[str, str]
    unchecked: Mapping[str, str]
    """The kinds and APIs that need one of the cluster's workloads, with the reason."""


def read_secrets(api: ApiView, backup: Backup) -> Secrets:
    """Read each Secret that the snapshot contains. Their values are dropped at once."""
    prefix = dict(drill_api_server.storage_flags(backup.spec)).get("etcd-prefix", "registry")
    directory = posixpath.join("/", prefix, "secrets/")
    values = etcd_snapshot.values_in(backup.snapshot, archive.SNAPSHOT, lambda key: key.startswith(directory))
    is_encrypted = {key.removeprefix(directory): value.startswith(b"k8s:enc:") for key, value in values}
    try:
        listed = set(api.list("v1", "Secret", keep=names.full_name))
    except ApiError:  # one undecryptable Secret fails the whole list
        listed = set()
    problems = {name: _secret_problem(api, name) for name in sorted(is_encrypted.keys() - listed)}
    unreadable = {name: problem for name, problem in problems.items() if problem}
    decrypted = sum(encrypted for name, encrypted in is_encrypted.items() if name not in unreadable)
    return Secrets(len(is_encrypted), decrypted, unreadable)


def _secret_problem(api: ApiView, full_name: str) -> str | None:
    namespace, _, name = full_name.partition("/")
    try:
        return None if api.get("v1", "Secret", name, namespace) else "the API server does not have it"
    except ApiError as error:
        return error.message


def read_objects(api: ApiView) -> Objects:
    """List all objects of all kinds, so that the API server decodes each of them."""
    services = (each.get("spec", {}) for each in api.list("apiregistration.k8s.io/v1", "APIService"))
    aggregated = frozenset(f"{each['group']}/{each['version']}" for each in services if each.get("service"))
    custom = dict(api.list("apiextensions.k8s.io/v1", "CustomResourceDefinition", keep=_custom_kind))
    counts, unreadable = {}, {}
    unchecked = dict.fromkeys(sorted(aggregated), "an aggregated API server provides it")
    for name, version in sorted({**dict(_served_kinds(api, aggregated)), **custom}.items()):
        if not version:
            unchecked[name] = "none of its versions is served"
            continue
        try:
            counts[name] = len(api.list(version, name.partition(".")[0], keep=bool))
        except ApiError as error:
            if "conversion webhook" in error.message:
                unchecked[name] = "its conversion webhook does not run in a drill"
            else:
                unreadable[name] = error.message
    return Objects({name: count for name, count in counts.items() if count}, unreadable, unchecked)


def _served_kinds(api: ApiView, aggregated: frozenset[str]) -> Iterator[tuple[str, str]]:
    """Yield each kind with each of its API versions, the preferred version last."""
    versions = [each["groupVersion"] for group in api.ask("/apis")["groups"] for each in group["versions"]]
    for version in ("v1", *(each for each in reversed(versions) if each not in aggregated)):
        group = version.rpartition("/")[0]
        for resource in api.ask(api_path(version))["resources"]:
            name = f"{resource['kind']}.{group}" if group else resource["kind"]
            if "list" in resource["verbs"] and name not in _NOT_STORED:
                yield name, version


def _custom_kind(definition: Object) -> tuple[str, str]:
    """Return the kind and a served API version. The storage version is best, as it needs no conversion."""
    spec = definition["spec"]
    served = sorted((each["storage"], each["name"]) for each in spec["versions"] if each["served"])
    return f"{spec['names']['kind']}.{spec['group']}", f"{spec['group']}/{served[-1][1]}" if served else ""
