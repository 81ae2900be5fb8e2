"""`kubeboot kubeconfig --merge`: adds administrator access to the user's kubeconfig."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from kubeboot import errors, render, user_files
from kubeboot.actions.machine import cluster_access
from kubeboot.fleet.access import connect, login
from kubeboot.fleet.options import MergeOptions
from kubeboot.pki import kubeconfig

_TABLES = ("clusters", "users", "contexts")


def merge(options: MergeOptions, opener: login.OpenHost = login.open_host) -> str:
    """Add a context for the cluster and make it the current one; returns its name."""
    config = _decode(_read_admin_conf(options, opener), options.path)
    name = options.context or config.cluster
    config = dataclasses.replace(config, server=options.server or config.server)
    path = Path(options.target).expanduser()
    _write(path, render.dump(with_context(_read(path), config, name, str(path))))
    return name


def with_context(
    existing: Mapping[str, Any], config: kubeconfig.Kubeconfig, name: str, path: str
) -> dict[str, Any]:
    """Return the kubeconfig with an added context. Raise ConfigInvalid if the name is taken."""
    added = render.load(kubeconfig.encode(dataclasses.replace(config, cluster=name, user=f"{name}-admin")))
    added["contexts"][0]["name"] = name
    _require_free_names(existing, added, name, path)
    tables = {
        table: [
            *(row for row in _rows(existing, table, path) if row["name"] != added[table][0]["name"]),
            *added[table],
        ]
        for table in _TABLES
    }
    return {**existing, "apiVersion": "v1", "kind": "Config", **tables, "current-context": name}


def _require_free_names(existing: Mapping[str, Any], added: Mapping[str, Any], name: str, path: str) -> None:
    """Raise ConfigInvalid if a cluster, context or user of another cluster would be replaced."""
    field, user = "certificate-authority-data", added["users"][0]["name"]
    clusters = {row["name"]: row.get("cluster") or {} for row in _rows(existing, "clusters", path)}
    authority = added["clusters"][0]["cluster"][field]
    taken = "cluster" if name in clusters and clusters[name].get(field) != authority else ""
    for row in _rows(existing, "contexts", path):
        context = row.get("context") or {}
        if context.get("cluster") != name:
            taken = taken or ("context" if row["name"] == name else "")
            taken = taken or ("cluster's user" if context.get("user") == user else "")
    if taken:
        raise errors.ConfigInvalid(
            f"{path} already has another {taken} called {user if 'user' in taken else name}",
            hint="choose another name for this cluster with --context NAME",
            reason="KB_KUBECONFIG",
        )


def _rows(config: Mapping[str, Any], table: str, path: str) -> Sequence[Mapping[str, Any]]:
    """Return the entries of `clusters`, `users` or `contexts`. Raise ConfigInvalid if they are malformed."""
    rows = config.get(table) or []
    if not isinstance(rows, list) or not all(isinstance(row, Mapping) and "name" in row for row in rows):
        raise _invalid(f"{path} is not a valid kubeconfig: its `{table}` field is malformed")
    return rows


def _read(path: Path) -> Mapping[str, Any]:
    """Return the user's kubeconfig, or an empty one if the file does not exist."""
    try:
        document = render.load_untrusted(user_files.read(path, cluster_access.MAX_KUBECONFIG))
    except FileNotFoundError:
        return {}
    except (OSError, ValueError) as error:
        raise _invalid(f"{path} cannot be read: {error}") from None
    if not isinstance(document, Mapping | None):
        raise _invalid(f"{path} is not a kubeconfig")
    return document or {}


def _decode(data: bytes, path: str) -> kubeconfig.Kubeconfig:
    try:
        return kubeconfig.decode(data)
    except ValueError as error:
        raise _invalid(f"{path} is {error}") from None


def _invalid(message: str) -> errors.ConfigInvalid:
    hint = "the file was not changed; `kubectl config view --kubeconfig FILE` shows how kubectl reads it"
    return errors.ConfigInvalid(message, hint=hint, reason="KB_KUBECONFIG")


def _write(path: Path, text: str) -> None:
    """Write the file and remove access for other users, because it now contains a key to the cluster."""
    try:
        path.resolve().parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        mode = path.stat().st_mode & 0o770 if path.exists() else 0o600
        with user_files.replacing(path, mode) as file:
            file.write(text.encode())
    except OSError as error:
        raise errors.KubebootError(
            f"{path} cannot be written: {(error.strerror or str(error)).lower()}",
            hint="choose another file with `export KUBECONFIG=FILE`, then run the same command again",
            reason="KB_OUTPUT",
        ) from None


def _read_admin_conf(options: MergeOptions, opener: login.OpenHost) -> bytes:
    """Read admin.conf from this machine, or from the first control plane that has it."""
    if options.inventory is None:
        return cluster_access.read_kubeconfig(options.path, None).reveal().encode()
    machines = options.inventory.with_role("control_plane")
    with connect.connect_all(machines, lambda event: None, opener) as connected:
        for reached in connected.machines:
            if (data := reached.host.read(options.path)) is not None:
                return data
    raise errors.Unreachable(
        f"no reachable control plane has {options.path}",
        hint="`kubeboot plan` shows the state of the machines",
        reason="KB_KUBECONFIG",
    )
