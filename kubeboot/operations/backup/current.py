"""Finds the data that the restored cluster will use, which can be newer than the backup.

A surviving etcd keeps its data, and a cluster can change between two runs of a restore. The settings must
then come from that data, and the backup's keys must fit it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection, Mapping

from kubeboot.base import errors
from kubeboot.components.backup import saved_files
from kubeboot.components.cluster import cluster_description
from kubeboot.components.etcd import local_member
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.events import Emit, Notice
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.etcd import etcd_client, stored_objects
from kubeboot.kube.etcd.stored_api import StoredApi
from kubeboot.kube.objects import cluster, configmaps, environment
from kubeboot.kube.records import unfinished_changes
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.operations.backup.contents import Backup
from kubeboot.operations.certs.rotate.plans.rotation import COMMAND as ROTATE
from kubeboot.pki import pem, sealed, stored_secret
from kubeboot.plans import upgrade
from kubeboot.preflight import external_etcd

ReadValues = Callable[[str], Mapping[str, bytes]]
"""Returns etcd's values under a key prefix."""
_KEYS = (
    stored_objects.NAMESPACE,
    stored_objects.NODES,
    etcd_client.CLUSTER_INFO,
    f"configmaps/{KUBE_SYSTEM}/kubeboot-",
    "secrets/",
)


def connect_external(host: HostView, spec: ClusterSpec, files: Mapping[str, bytes]) -> etcd_client.Client:
    """Return a client for an etcd on other machines, with the API server's client certificate."""
    credentials = etcd_client.ClientCredentials(*(files[name] for name in sealed.EXTERNAL_ETCD_FILES))
    servers = external_etcd.servers(spec)
    return etcd_client.Client(credentials, servers, dialler=host.dial, tls_server_name="")


def from_etcd(backup: Backup, read: ReadValues, emit: Emit) -> Backup:
    """Return the backup with the settings and Nodes of a surviving etcd. Raise if its keys do not fit."""
    prefix = external_etcd.prefix(backup.spec)
    values = {key: value for start in _KEYS for key, value in read(prefix + start).items()}
    api = StoredApi(values, prefix, backup.encryption)
    latest, saved = Rotation.read(api), Rotation.read(backup.api)
    rotation = None if latest == saved else latest
    _require_keys(backup, values, rotation, saved)
    text = "the external etcd keeps its own data; the backup's snapshot is not used"
    if api.get("v1", "ConfigMap", configmaps.KUBEBOOT, KUBE_SYSTEM) is None:
        unchecked = "the backup's version, settings and keys could not be compared with that data"
        emit(Notice("warning", f"{text}, and {unchecked}: it has no readable settings"))
        return backup
    newer = _with_objects(backup, api)
    emit(Notice("warning", f"{text}, and {newer.spec.kubernetes_version} and the settings come from etcd"))
    return newer


def _require_keys(
    backup: Backup, values: Mapping[str, bytes], rotation: Rotation | None, saved: Rotation | None
) -> None:
    """Raise unless the backup's keys fit the data. `rotation` has advanced since the backup's `saved`."""
    stored = stored_objects.read_cluster(values.items())
    samples = {key: value for key, value in values.items() if value in stored.encrypted}
    published = set(pem.certificates(stored.authorities)) if stored.authorities else set()
    own = set(pem.certificates(backup.shared_files["ca.crt"]))
    if published and published.isdisjoint(own) and rotation is None:
        raise errors.Occupied(
            "the external etcd holds the data of a cluster with another CA; nothing was changed",
            hint="check that the backup and the etcd machines belong to the same cluster",
            reason="KB_OTHER_CLUSTER",
        )
    if rotation and not published <= own:
        problem = "does not have the cluster CA of the data in etcd, which a rotation has changed"
    elif not all(stored_secret.can_decrypt(backup.encryption, value, key) for key, value in samples.items()):
        problem = "does not have the key that decrypts the Secrets in etcd"
    elif rotation and not rotation.finished and (saved is None or saved.new != rotation.new):
        problem = f"does not have the new key of {rotation.sentence}"
    else:
        return
    raise errors.ConfigInvalid(
        f"the external etcd is newer than the backup, which {problem}; nothing was changed",
        hint="use a newer backup. To discard the newer data instead, keep a copy with `sudo kubeboot etcd "
        "snapshot save /root/newer.db` and run `sudo kubeboot reset --force` on each etcd machine, or "
        "restore your own etcd from the output of `kubeboot backup extract`",
        reason="KB_BACKUP",
    )


def _with_objects(backup: Backup, api: ApiView) -> Backup:
    spec = cluster.cluster_spec(api)
    if api.get("v1", "Secret", environment.ENVIRONMENT_SECRET, KUBE_SYSTEM) is None:
        spec = environment.with_values_of(spec, backup.spec)
    return dataclasses.replace(
        backup, spec=spec, api=api, nodes=cluster.read_nodes(api), changes=unfinished_changes.read(api)
    )


def from_earlier_run(
    backup: Backup, first: ConnectedMachine, running: Cluster | None, joined: Collection[str]
) -> Backup:
    """Return the backup with the keys and settings that the restored cluster has now.

    `joined` are the addresses of control planes that were added since, and whose Nodes are not lost.
    """
    kept = {
        path: file
        for path, file in backup.files.items()
        if not any(saved_files.matches(path, pattern) for pattern in saved_files.PATTERNS)
    }
    files = kept | saved_files.read(first.host, saved_files.required(backup.spec))
    if running is None:
        described = cluster_description.read_description(first.host) or backup.spec
        addons = {"addons": backup.spec.addons, "addon_templates": backup.spec.addon_templates}
        return dataclasses.replace(backup, files=files, spec=described.model_copy(update=addons))
    newer = _with_objects(backup, running.api)
    nodes = tuple(node for node in newer.nodes if set(node.addresses).isdisjoint(joined))
    return dataclasses.replace(newer, files=files, nodes=nodes)


def require_no_later_change(first: ConnectedMachine, running: Cluster) -> None:
    """Raise Occupied if a rerun would undo a part of an upgrade or rotation of the restored cluster."""
    runs = {entry.get("run") for entry in journal.read_entries(first.host)}
    for change in running.facts.changes:
        if not change.finished and not runs.isdisjoint((upgrade.PHASE, ROTATE)):
            raise change.refusal()


def control_plane_addresses(running: Cluster) -> tuple[str, ...]:
    """Return the addresses of the control planes. A stacked etcd also knows those that are down."""
    if running.facts.spec.etcd.external is not None:
        return tuple(address for address, _ in running.facts.control_planes)
    members = running.access(running.lead.name).etcd.members()
    return tuple(local_member.host_of(member.peer_urls[0]) for member in members)
