"""The user's own kubeconfig: the files in KUBECONFIG, merged as kubectl merges them, or ~/.kube/config."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kubeboot.base import errors, yaml_text
from kubeboot.cluster.machine import cluster_access
from kubeboot.config import yaml_mistakes
from kubeboot.kube.clients import client, kubeconfig
from kubeboot.kube.clients.http import Endpoint
from kubeboot.pki import pem

_FILE_FIELDS = {
    "cluster": ("certificate-authority",),
    "user": ("client-certificate", "client-key", "tokenFile"),
    "context": (),
}
"""The kinds of entries, each with the fields that are paths relative to the entry's own file."""
_EXTENSION = "kubeboot.io/cluster"


@dataclasses.dataclass(frozen=True)
class Link:
    """What kubeboot records in a cluster's entry. Unlike the CA, the cluster ID survives a rotation."""

    id: str = ""
    config: str = ""
    """The path of the Cluster file."""
    retired: bool = False
    """Whether the cluster was removed, so that its successor may take over the entry."""


def read_link(entry: Mapping[str, Any]) -> Link:
    """Return the link in an entry of `clusters`, or an empty one."""
    try:
        data = _entry(entry, "extension", _EXTENSION)
        return Link(str(data.get("id", "")), str(data.get("config", "")), data.get("retired") is True)
    except (KeyError, TypeError, AttributeError):
        return Link()


def with_link(entry: Mapping[str, Any], link: Link) -> dict[str, Any]:
    """Return an entry of `clusters` with this link."""
    others = [row for row in entry.get("extensions", ()) if row["name"] != _EXTENSION]
    data = {name: value for name, value in dataclasses.asdict(link).items() if value}
    return {**entry, "extensions": [*others, {"name": _EXTENSION, "extension": data}]}


@dataclasses.dataclass(frozen=True)
class UserKubeconfig:
    """The merged content of the files in `source`."""

    source: str
    document: Mapping[str, Any] = dataclasses.field(repr=False)
    user_paths: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The file from which each entry of `users` was taken."""

    @property
    def context(self) -> str:
        return str(self.document["current-context"])

    @property
    def has_context(self) -> bool:
        return bool(self.cluster_entry)

    @property
    def cluster_entry(self) -> Mapping[str, Any]:
        """The current context's entry in `clusters`, which is empty if either is missing."""
        try:
            return _entry(self.document, "cluster", _entry(self.document, "context", self.context)["cluster"])
        except (KeyError, TypeError):
            return {}

    @property
    def link(self) -> Link:
        return read_link(self.cluster_entry)

    @property
    def authority(self) -> bytes:
        """The CA certificates with which the current context verifies its server."""
        with kubeconfig.errors_with_path(self.source):
            return self._endpoint().authority

    @property
    def user_path(self) -> str:
        """The file with the credentials of the current context."""
        return self.user_paths.get(
            _entry(self.document, "context", self.context).get("user", ""), self.source
        )

    @property
    def has_plugin(self) -> bool:
        """Whether the user of the current context has `exec`."""
        try:
            return bool(
                _entry(self.document, "user", _entry(self.document, "context", self.context)["user"])["exec"]
            )
        except (KeyError, TypeError):
            return False

    def connect(self) -> client.Client:
        """Return a client for the current context."""
        with kubeconfig.errors_with_path(self.source):
            return client.connect_as_user(self._endpoint())

    def trusts(self, authority: bytes) -> bool:
        """Return whether the current context verifies its server with this CA."""
        return bool(pem.share_certificate(self.authority, authority))

    def cluster_file(self) -> str | None:
        """Return the Cluster file that `up` saved together with the current context, if it still exists."""
        moved = Path(self.user_path).absolute().parent / Path(self.link.config).name
        return next(filter(os.path.isfile, (self.link.config, str(moved))), None)

    def _endpoint(self) -> Endpoint:
        return kubeconfig.to_own_endpoint(
            self.document, cluster_access.read_credential, self.user_paths.__getitem__
        )


def _entry(parent: Mapping[str, Any], kind: str, name: str) -> Mapping[str, Any]:
    return next((row[kind] for row in parent[f"{kind}s"] if row["name"] == name), {})


def search_paths(environ: Mapping[str, str]) -> tuple[str, ...]:
    """Return the files that kubectl would read. If KUBECONFIG is set, ~/.kube/config is not one of them."""
    if listed := environ.get("KUBECONFIG"):
        return tuple(dict.fromkeys(filter(None, listed.split(os.pathsep))))
    return (f"{environ.get('HOME', '~')}/.kube/config",)


def find(environ: Mapping[str, str], context: str | None = None) -> UserKubeconfig | None:
    """Return the user's kubeconfig, or None if its files are missing or list no cluster."""
    paths = (path for path in search_paths(environ) if path != os.devnull)
    found = load(*filter(os.path.exists, paths), context=context)
    return found if found.document["clusters"] else None


def load(*paths: str, context: str | None = None) -> UserKubeconfig:
    """Merge the files. The first one that sets the current context, or has an entry of some name, wins."""
    entries: dict[str, dict[str, Any]] = {kind: {} for kind in _FILE_FIELDS}
    user_paths: dict[str, str] = {}
    for path in paths:
        data = cluster_access.read_file(path)
        try:
            document = yaml_text.load_untrusted(data) or {}
            context = context or document.get("current-context")
            for kind, rows in entries.items():
                for row in document.get(f"{kind}s") or ():
                    rows.setdefault(row.get("name", ""), _with_absolute_paths(row, kind, path))
            user_paths = dict.fromkeys(map(str, entries["user"]), path) | user_paths
        except (ValueError, TypeError, AttributeError):
            raise errors.ConfigInvalid(
                str(yaml_mistakes.find(data, path) or f"{path}: not a kubeconfig"),
                hint="inspect it with `kubectl config view --kubeconfig FILE`, or select another file",
                reason="KB_KUBECONFIG",
            ) from None
    tables = {f"{kind}s": list(rows.values()) for kind, rows in entries.items()}
    return UserKubeconfig(os.pathsep.join(paths), {"current-context": context or "", **tables}, user_paths)


def _with_absolute_paths(row: Mapping[str, Any], kind: str, path: str) -> Mapping[str, Any]:
    fields, directory = row.get(kind) or {}, Path(path).absolute().parent
    files = {name: str(directory / fields[name]) for name in _FILE_FIELDS[kind] if fields.get(name)}
    return {**row, kind: {**fields, **files}} if files else row
