"""The Cluster file and the kubeconfig that `up` saves when it is given addresses."""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from kubeboot.base import errors, unknown, user_files, waiting, yaml_text
from kubeboot.base.quoting import arg
from kubeboot.cluster.machine import endpoint_check
from kubeboot.cluster.machine.cluster_access import MAX_KUBECONFIG
from kubeboot.cluster.machine.user_kubeconfig import Link
from kubeboot.components.cluster import succession
from kubeboot.config import layers, loader, versions
from kubeboot.config.schema import KIND
from kubeboot.config.spec import API_VERSION, ClusterSpec, HostEntry
from kubeboot.fleet.access import api_address
from kubeboot.inventory import addresses
from kubeboot.kube.bootstrap import administrators
from kubeboot.kube.clients.api import ApiTimeout
from kubeboot.operations.kubeconfig import kubeconfig as fleet_kubeconfig
from kubeboot.operations.up import saved_identity
from kubeboot.pki import kubeconfig, pem

_ELSEWHERE = "choose another directory with --save-to DIR"


def read_cluster_file(path: Path, given: Sequence[HostEntry]) -> ClusterSpec | None:
    """Return what an earlier run saved for these machines. Raise ConfigInvalid for any other file."""
    if not os.path.lexists(path):
        with errors.writing(path, _ELSEWHERE):
            user_files.check_writable(path, parents=True)
        return None
    quoted = arg(path, own=True)
    try:
        spec = loader.load(loader.Sources(files=(str(path),)), layers.CREATE).spec
    except errors.ConfigInvalid:
        hint = f"check it with `kubeboot config validate {quoted}`, or {_ELSEWHERE}"
        raise _exists(path, "is not a valid Cluster file", hint) from None
    if not spec.hosts:
        raise _exists(path, "lists no machines", _ELSEWHERE)
    with_key = any(entry.ssh.key_file for entry in given)
    given = [spec.ssh.apply(entry) for entry in given]
    saved, wanted = ({_describe(entry, with_key) for entry in hosts} for hosts in (spec.hosts, given))
    if saved != wanted:
        sides = (("lists", saved - wanted), ("lacks", wanted - saved))
        raise _exists(
            path,
            " but ".join(f"{verb} {', '.join(sorted(names))}" for verb, names in sides if names),
            f"to add or remove machines, edit `hosts` in that file, and run `kubeboot up --config {quoted}`; "
            f"for another cluster, {_ELSEWHERE}",
        )
    return spec


def _describe(entry: HostEntry, with_key: bool) -> str:
    login = entry.ssh.model_copy(update={"host": entry.ssh.host or entry.address or entry.name})
    key = f" with the key {login.key_file}" if with_key and login.key_file else ""
    return f"the {entry.role.replace('-', ' ')} {addresses.describe(login)}{key}"


def _exists(path: Path, difference: str, hint: str) -> errors.ConfigInvalid:
    message = f"{path} already exists, and {difference}; nothing was changed"
    return errors.ConfigInvalid(message, hint=hint, reason="KB_CLUSTER_FILE_EXISTS")


def document(spec: ClusterSpec) -> dict[str, Any]:
    """Return the specified settings as a Cluster file. Defaults would undo later changes to the cluster."""
    fields = spec.model_dump(mode="json", by_alias=True, exclude_unset=True, exclude_none=True)
    if "kubernetesVersion" in fields and spec.leaves_patch_open:
        fields["kubernetesVersion"] = versions.minor_of(spec.kubernetes_version)
    fields = {name: value for name, value in fields.items() if value != {}}
    hosts = fields.pop("hosts", [])
    return {"apiVersion": API_VERSION, "kind": KIND, **fields, "hosts": hosts}


def save_cluster_file(path: Path, spec: ClusterSpec, cluster_id: str) -> None:
    """Create the Cluster file of a cluster that may not exist yet."""
    spec = spec.model_copy(update={"cluster_id": cluster_id})
    content, comment = document(spec), f"{saved_identity.HEADER}{path.name}`.\n"
    if "kubernetesVersion" in content:
        comment += "# When you upgrade the cluster, update or remove kubernetesVersion.\n"
    _create(path, comment + yaml_text.dump(content), _ELSEWHERE)


def save_kubeconfig(cluster_file: Path, access: api_address.AdminAccess, warn: Callable[[str], None]) -> Path:
    """Return a working kubeconfig next to the Cluster file: that of an earlier run, or else a new file."""
    names = itertools.chain(("kubeconfig",), (f"kubeconfig-{number}" for number in itertools.count(2)))
    paths = map(cluster_file.absolute().with_name, names)
    while os.path.lexists(path := next(paths)):
        if _works(path, access):
            return path
    config, source = access.config, str(cluster_file.absolute())
    content = fleet_kubeconfig.with_context({}, config, config.cluster, str(path), access.cluster_id, source)
    _create(path, yaml_text.dump(content), "`kubeboot kubeconfig --config FILE` prints it")
    for saved, other in _read_entries(cluster_file):
        if saved.link.id != access.cluster_id and saved_identity.is_linked(saved.link, cluster_file):
            warn(f"{saved.path} leads to another cluster, at {other.server}; for this cluster, use {path}")
    return path


def lacks_kubeconfig(cluster_file: Path, cluster_id: str) -> bool:
    """Return whether kubeconfigs were saved for the file, but none for the cluster that it means now."""
    links = [each.link for each in saved_identity.find_kubeconfigs(cluster_file)]
    is_expected = any(
        saved_identity.is_linked(link, cluster_file) or _is_replaced(link, cluster_file, cluster_id)
        for link in links
    )
    return is_expected and not any(link.id == cluster_id and not link.retired for link in links)


def _is_replaced(link: Link, cluster_file: Path, cluster_id: str) -> bool:
    """Return whether this cluster has taken the place of the link's, which may still run elsewhere."""
    is_own = saved_identity.is_linked(link, cluster_file)
    return (is_own or link.retired) if succession.stands_for(link.id, cluster_id) else is_own and link.retired


def _read_entries(
    cluster_file: Path,
) -> Iterator[tuple[saved_identity.SavedKubeconfig, kubeconfig.Kubeconfig]]:
    for saved in saved_identity.find_kubeconfigs(cluster_file):
        with contextlib.suppress(ValueError):  # The user has renamed the context or changed its credentials.
            yield saved, kubeconfig.decode(yaml_text.dump({**saved.document, "current-context": saved.name}))


def newest_group(cluster_file: Path, authority: bytes) -> str:
    """Return the newest administrators' group in the saved kubeconfigs that trust this CA."""
    configs = (config for _, config in _read_entries(cluster_file))
    own = (each for each in configs if pem.share_certificate(each.authority, authority))
    return administrators.newest(*(administrators.group_of(each.certificate) for each in own))


def has_revoked(cluster_file: Path, cluster_id: str, group: str) -> bool:
    """Return whether a saved kubeconfig of this cluster precedes its administrators' group."""
    entries = _read_entries(cluster_file)
    return any(saved.link.id == cluster_id and _is_revoked(config, group) for saved, config in entries)


def _is_revoked(config: kubeconfig.Kubeconfig, group: str) -> bool:
    own = administrators.group_of(config.certificate)
    return bool(own) and administrators.newest(own, group) != own


def renew_kubeconfigs(cluster_file: Path, access: api_address.AdminAccess) -> list[Path]:
    """Replace the outdated entries in the kubeconfigs beside the Cluster file, and return their paths."""
    renewed: dict[Path, Mapping[str, Any]] = {}
    for saved, former in _read_entries(cluster_file):
        config, link = access.config, saved.link
        if link.id == access.cluster_id:
            is_outdated = link.retired or former.authority != config.authority
            is_outdated = is_outdated or _is_revoked(former, administrators.group_of(config.certificate))
            is_outdated = is_outdated or fleet_kubeconfig.ask_for_id(_at(former, config)) is None
            config = _at(config, former)
        else:  # After the restore of a copy, the entry still leads to the original.
            is_taken_over = former.server == config.server and not access.problems
            is_outdated = _is_replaced(link, cluster_file, access.cluster_id) and (
                is_taken_over or not _still_runs(former, link.id)
            )
        if is_outdated:
            document, source = renewed.get(saved.path, saved.document), str(cluster_file.absolute())
            merged = fleet_kubeconfig.with_context(
                document, config, saved.name, str(saved.path), access.cluster_id, source
            )
            renewed[saved.path] = {**merged, "current-context": document.get("current-context", saved.name)}
    for path, document in renewed.items():
        saved_identity.write_kubeconfig(path, document)
    return list(renewed)


def _still_runs(config: kubeconfig.Kubeconfig, cluster_id: str) -> bool:
    """Ask a replaced cluster's server. A refusal is expected, so only silence is confirmed."""
    with waiting.probing():
        found = unknown.attempt(lambda: endpoint_check.read_cluster_id(config))
    if isinstance(found, unknown.Unknown):
        return isinstance(found.error, ApiTimeout) and fleet_kubeconfig.ask_for_id(config) == cluster_id
    return found == cluster_id


def _at(config: kubeconfig.Kubeconfig, other: kubeconfig.Kubeconfig) -> kubeconfig.Kubeconfig:
    """Return the kubeconfig with the server of the other one."""
    return dataclasses.replace(config, server=other.server, tls_server_name=other.tls_server_name)


def _works(path: Path, access: api_address.AdminAccess) -> bool:
    try:
        config = kubeconfig.decode(user_files.read_text(path, MAX_KUBECONFIG))
    except (OSError, ValueError):
        return False
    return config.authority == access.config.authority and not endpoint_check.find_problem(
        config, access.cluster_id
    )


def _create(path: Path, text: str, hint: str) -> None:
    """Create a file that only its owner can read. Settings can contain passwords too."""
    with errors.writing(path, hint):
        path.parent.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        try:
            with os.fdopen(descriptor, "wb") as file:
                file.write(text.encode())
        except BaseException:
            path.unlink()
            raise
