"""`kubeboot kubeconfig --merge`: adds administrator access to the user's kubeconfig."""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from kubeboot.base import errors, printable, retries, unknown, user_files, yaml_text
from kubeboot.base.paths import ADMIN_CONF
from kubeboot.cluster.machine import cluster_access, endpoint_check
from kubeboot.cluster.machine.user_kubeconfig import Link, read_link, with_link
from kubeboot.components.cluster import drill_machine, identity, succession
from kubeboot.config import yaml_mistakes
from kubeboot.fleet.access import admin_api, api_address, connect, login
from kubeboot.fleet.access.api_address import AdminAccess
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.options import MergeOptions
from kubeboot.host.local import LocalView
from kubeboot.inventory.model import Inventory
from kubeboot.pki import kubeconfig, pem, profiles

_TABLES = ("clusters", "users", "contexts")


def merge(
    options: MergeOptions,
    opener: login.OpenHost = login.open_host,
    *,
    dry_run: bool = False,
    warn: Callable[[str], None] = lambda text: None,
) -> str:
    """Add a context for the cluster and make it the current one; returns its name."""
    access = read_access(options, opener, warn)
    config, cluster_id = access.config, access.cluster_id
    name = options.context or config.cluster
    path = Path(options.target).expanduser()
    existing = _read(path)
    merged = with_context(existing, config, name, str(path), cluster_id, options.cluster_file)
    former = _cluster_entry(existing, name, str(path)) or {}
    server = str(former.get("server") or config.server)
    if server != config.server and not (cluster_id and cluster_id == read_link(former).id):
        asked = dataclasses.replace(config, server=server, tls_server_name=profiles.SERVER_NAME)
        with contextlib.suppress(ValueError):  # A cluster that was created from a copy has another CA.
            own = kubeconfig.decode({**existing, "current-context": name})
            asked = asked if own.authority == config.authority else own
        former_id = ask_for_id(asked)
        if former_id not in (None, cluster_id):
            raise _name_taken(
                f"the context {name} in {path} belongs to another cluster, which still runs at {server}; "
                "one of the two is a copy"
            )
        if not former_id:
            warn(
                f"the context {name} moves from {server} to {config.server}, and whether both are the same "
                "cluster could not be checked; give a restored copy its own name with --context NAME"
            )
    _write(path, yaml_text.dump(merged), dry_run=dry_run)
    return name


def ask_for_id(config: kubeconfig.Kubeconfig) -> str | None:
    """Return the ID of the cluster at this server, which may have none. None: the server stays unusable."""
    found = unknown.attempt(lambda: endpoint_check.read_cluster_id(config))
    return None if isinstance(found, unknown.Unknown) else found


def with_context(
    existing: Mapping[str, Any],
    config: kubeconfig.Kubeconfig,
    name: str,
    path: str,
    cluster_id: str = "",
    cluster_file: str = "",
) -> dict[str, Any]:
    """Return the kubeconfig with an added context. Raise ConfigInvalid if the name is taken."""
    added = yaml_text.load(kubeconfig.encode(dataclasses.replace(config, cluster=name, user=f"{name}-admin")))
    added["contexts"][0]["name"] = name
    if cluster_id:
        former = read_link(_cluster_entry(existing, name, path) or {})
        is_same = succession.stands_for(former.id, cluster_id)
        link = Link(cluster_id, cluster_file or (former.config if is_same else ""))
        added["clusters"][0]["cluster"] = with_link(added["clusters"][0]["cluster"], link)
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
    user, former = added["users"][0]["name"], _cluster_entry(existing, name, path)
    taken = "" if former is None or _may_be_same(former, added["clusters"][0]["cluster"]) else "cluster"
    for row in _rows(existing, "contexts", path):
        context = row.get("context") or {}
        if context.get("cluster") != name:
            taken = taken or ("context" if row["name"] == name else "")
            taken = taken or ("cluster's user" if context.get("user") == user else "")
    if taken:
        raise _name_taken(f"{path} already has another {taken} called {user if 'user' in taken else name}")


def _name_taken(message: str) -> errors.ConfigInvalid:
    hint = "choose another name for this cluster with --context NAME"
    return errors.ConfigInvalid(message, hint=hint, reason="KB_KUBECONFIG")


def _may_be_same(former: Mapping[str, Any], new: Mapping[str, Any]) -> bool:
    """Return whether two entries have the same ID or a common CA. An entry has two CAs during a rotation."""
    before, after = (entry.get("certificate-authority-data") for entry in (former, new))
    link = read_link(former)
    if before == after or succession.stands_for(link.id, read_link(new).id) or link.retired:
        return True
    try:
        old, current = (set(pem.certificates(base64.b64decode(str(data)))) for data in (before, after))
    except ValueError:
        return False
    return not old.isdisjoint(current)


def _cluster_entry(config: Mapping[str, Any], name: str, path: str) -> Mapping[str, Any] | None:
    entries = (row.get("cluster") for row in _rows(config, "clusters", path) if row["name"] == name)
    return next((entry if isinstance(entry, Mapping) else {} for entry in entries), None)


def _rows(config: Mapping[str, Any], table: str, path: str) -> Sequence[Mapping[str, Any]]:
    """Return the entries of `clusters`, `users` or `contexts`. Raise ConfigInvalid if they are malformed."""
    rows = config.get(table) or []
    if not isinstance(rows, list) or not all(isinstance(row, Mapping) and "name" in row for row in rows):
        raise _invalid(f"{path} is not a valid kubeconfig: its `{table}` field is malformed")
    return rows


def _read(path: Path) -> Mapping[str, Any]:
    """Return the user's kubeconfig, or an empty one if the file does not exist."""
    text = ""
    try:
        text = user_files.read_text(path, cluster_access.MAX_KUBECONFIG)
        document = yaml_text.load_untrusted(text)
    except FileNotFoundError:
        return {}
    except (OSError, ValueError) as error:
        problem = f"{path} cannot be read: {getattr(error, 'strerror', error)}"
        raise _invalid(str(yaml_mistakes.find(text, str(path)) or problem)) from None
    if not isinstance(document, Mapping | None):
        raise _invalid(str(yaml_mistakes.find(text, str(path)) or f"{path} is not a kubeconfig"))
    return document or {}


def _decode(data: bytes, path: str) -> kubeconfig.Kubeconfig:
    try:
        return kubeconfig.decode(data)
    except ValueError as error:
        raise _invalid(f"{path} is {error}") from None


def _invalid(message: str) -> errors.ConfigInvalid:
    hint = "the file was not changed; `kubectl config view --kubeconfig FILE` shows how kubectl reads it"
    return errors.ConfigInvalid(message, hint=hint, reason="KB_KUBECONFIG")


def _write(path: Path, text: str, *, dry_run: bool) -> None:
    """Write the file and remove access for other users, because it now contains a key to the cluster."""
    hint = "choose another file with `export KUBECONFIG=FILE`, then run the same command again"
    with errors.writing(path, hint):
        user_files.check_writable(path, user_files.SECRET, parents=True)
        if not dry_run:
            path.resolve().parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            user_files.replace(path, text.encode(), user_files.SECRET)


def read_local(options: MergeOptions, warn: Callable[[str], None]) -> str:
    """Return the text of this machine's admin.conf, and warn unless it works."""
    text = cluster_access.read_kubeconfig(
        drill_machine.local_kubeconfig(options.path), options.server
    ).reveal()
    with retries.as_brief_command():  # An outage causes only a warning.
        endpoint_check.check_kubeconfig(text, warn)
    return text


def read_access(options: MergeOptions, opener: login.OpenHost, warn: Callable[[str], None]) -> AdminAccess:
    """Read admin.conf from this machine or over SSH, and warn unless it works from here."""
    if options.inventory is None:
        text = read_local(options, warn)
        cluster_id = identity.read(LocalView()) if os.access(identity.PATH, os.R_OK) else ""
        return AdminAccess(_decode(text.encode(), options.path), cluster_id)
    with retries.as_brief_command():  # An outage causes only a warning.
        access = fetch(options.inventory, opener, server=options.server, warn=warn)
    if access.outage:
        headline = (
            "the kubeconfig cannot be tested, because no API server is ready; `kubeboot doctor` looks for "
            "the cause"
        )
        warn(printable.lines(headline, "  " + printable.continued(access.outage)))
    elif access.problems:
        headline = (
            "this computer cannot reach the cluster; open the port in the firewall, or pass --server URL"
        )
        warn(printable.lines(headline, *(f"  {problem}" for problem in access.problems)))
    return access


def _with_valid_keys(machines: Sequence[ConnectedMachine]) -> Sequence[ConnectedMachine]:
    """Leave out a machine that was rolled back to a retired CA, if the kubeconfigs show different ones."""
    configs = (kubeconfig.decode_or_none(each.host.read(ADMIN_CONF)) for each in machines)
    if len({each.authority for each in configs if each}) < 2:
        return machines
    from kubeboot.cluster.state import own_keys

    return [each for each in machines if own_keys.has_valid_authorities(each.view())] or machines


def fetch(
    inventory: Inventory, opener: login.OpenHost, *, server: str | None = None, warn: Callable[[str], None]
) -> AdminAccess:
    """Read admin.conf from the first control plane that has it, and choose a server that works from here."""
    with connect.connect_all(inventory.with_role("control_plane"), lambda event: None, opener) as connected:
        admin_api.require_one_cluster(connected.machines)
        for reached in _with_valid_keys(connected.machines):
            for path in (ADMIN_CONF, drill_machine.KUBECONFIG):
                if (data := reached.host.read(path)) is not None:
                    stored, cluster_id = _decode(data, path), identity.read(reached.host)
                    access = api_address.choose(stored, cluster_id, connected.machines, server, warn)
                    outage = admin_api.find_outage(connected.machines) if access.problems else ""
                    return dataclasses.replace(access, outage=outage)
    raise errors.Unreachable(
        f"no reachable control plane has {ADMIN_CONF}",
        hint="`kubeboot plan` shows the state of the machines",
        reason="KB_KUBECONFIG",
    )
