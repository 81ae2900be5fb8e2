"""The control plane files that a backup contains in addition to the snapshot."""

from __future__ import annotations

import fnmatch
import posixpath
from collections.abc import Iterable, Mapping
from pathlib import PurePosixPath

from kubeboot.base import yaml_text
from kubeboot.base.paths import KUBERNETES_DIR, MANIFEST_DIR, PKI_DIR, POOL_RECORD
from kubeboot.components.backup.archive import MAX_FILE_BYTES, SavedFile
from kubeboot.components.cluster import cluster_description
from kubeboot.components.control_plane import signing_certificate
from kubeboot.components.etcd import external_etcd
from kubeboot.components.node import machine_paths
from kubeboot.components.node.machine_paths import MachinePath
from kubeboot.components.rotation.rotation_steps import DIRECTORY as ROTATION_DIRECTORY
from kubeboot.components.runtime.containerd import KUBELET_CREDENTIALS
from kubeboot.config import own_address
from kubeboot.config.etcd_access import with_local_etcd
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.api import HostView
from kubeboot.pki import sealed
from kubeboot.pki.profiles import AUTHORITIES
from kubeboot.steps import files
from kubeboot.steps.restarts import INPUTS_ANNOTATION

FORMER_ENCRYPTION = f"{PKI_DIR}/encryption-*"
PATTERNS = (FORMER_ENCRYPTION, f"{ROTATION_DIRECTORY}/*", signing_certificate.PATH)
"""Shell patterns for the keys that rotations leave behind, or need while they are in progress."""
MANIFESTS = f"{MANIFEST_DIR}/*"
RESTORED_MANIFESTS = f"{KUBERNETES_DIR}/restored-manifests"
"""Where a restore puts user-managed static pods. They do not start, because one may claim an address."""
_CA_KEYS = frozenset(f"{PKI_DIR}/{row.file}.key" for row in AUTHORITIES)
_PER_MACHINE = frozenset(
    {"kubelet.resolvConf", "kubelet.tlsCertFile", "kubelet.tlsPrivateKeyFile", "--resolv-conf",
     "--tls-cert-file", "--tls-private-key-file"}
)  # fmt: skip


def any_control_plane(kubelet_arguments: Iterable[tuple[str, str]] = ()) -> NodeSettings:
    """Return settings for listing a control plane's paths, which do not depend on its name or address."""
    return NodeSettings("any", "127.0.0.1", "control_plane", kubelet_arguments=tuple(kubelet_arguments))


def keys(spec: ClusterSpec) -> tuple[str, ...]:
    """Return the keys without which the cluster cannot be restored."""
    external = external_etcd.certificate_files(spec.etcd.external) if spec.etcd.external else {}
    encryption = (sealed.ENCRYPTION_CONFIG,) if spec.api_server.encrypt_secrets else ()
    names = (*sealed.shared_files(bool(external)), *encryption)
    return tuple(external.get(name, f"{PKI_DIR}/{name}") for name in names)


def required(spec: ClusterSpec) -> tuple[str, ...]:
    """Return the keys that every backup contains. The keys of the CAs may be offline."""
    return tuple(path for path in keys(spec) if path not in _CA_KEYS)


def ca_keys(spec: ClusterSpec) -> tuple[str, ...]:
    """Return the keys that the user provides at the restore if they are not in the backup."""
    return tuple(path for path in keys(spec) if path in _CA_KEYS)


def needed(spec: ClusterSpec, node: NodeSettings) -> tuple[MachinePath, ...]:
    """Return the user-managed paths that a new machine needs, except those that differ between machines."""
    paths = machine_paths.list_paths(spec, node)
    return tuple(each for each in paths if not (each.component == "kubelet" and each.setting in _PER_MACHINE))


def configured(spec: ClusterSpec, node: NodeSettings) -> tuple[str, ...]:
    """Return the user-managed files that the configuration refers to for a machine of this role.

    The kubelet's copy of the registry credentials is among them, because the user may delete the original.
    """
    paths = [each.path for each in needed(spec, node) if each.kind in ("file", "any")]
    paths += [KUBELET_CREDENTIALS] if spec.registry_credentials_file else []
    store = spec.etcd.snapshots.s3
    if store is not None and node.role in ("control_plane", "etcd"):
        paths += filter(None, (store.credentials_file, store.ca_file))
    return tuple(dict.fromkeys(paths))


def optional(spec: ClusterSpec, node: NodeSettings) -> tuple[str, ...]:
    """Return the files that a backup contains if the machine has them, apart from PATTERNS and MANIFESTS."""
    offline = ca_keys(spec) if node.role == "control_plane" else ()
    pools = (POOL_RECORD,) if spec.pools else ()
    return (*offline, cluster_description.PATH, *pools, *configured(spec, node))


def encryption_config(spec: ClusterSpec) -> str:
    """Return the path of the API server's EncryptionConfiguration, which an adopted cluster has chosen."""
    paths = () if spec.api_server.encrypt_secrets else needed(spec, any_control_plane())
    own = (each.path for each in paths if each.setting == "--encryption-provider-config")
    return next(own, f"{PKI_DIR}/{sealed.ENCRYPTION_CONFIG}")


def static_pods(saved: Mapping[str, SavedFile]) -> dict[str, str]:
    """Return the names of the user-managed static pods among the files, by path."""
    names = {path: _pod_name(file.data) for path, file in saved.items() if matches(path, MANIFESTS)}
    return {path: name for path, name in names.items() if name}


def _pod_name(manifest: bytes) -> str:
    """Return the name of a user-managed pod. With kubeadm, that includes haproxy and keepalived."""
    try:
        name = str(yaml_text.load_untrusted(manifest)["metadata"]["name"])
    except (ValueError, LookupError, TypeError):
        return ""
    return "" if name in own_address.SECTIONS or INPUTS_ANNOTATION.encode() in manifest else name


def for_machine(
    saved: Mapping[str, SavedFile], spec: ClusterSpec, node: NodeSettings
) -> dict[str, SavedFile]:
    """Return the files to restore on a new machine, except those that the plans install themselves."""
    named = configured(with_local_etcd(spec) if node.role == "etcd" else spec, node)
    copies = {KUBELET_CREDENTIALS} - {spec.registry_credentials_file}
    restored = {path: saved[path] for path in named if path in saved and path not in copies}
    if node.role == "control_plane":
        restored |= {path: saved[path] for path in saved if any(matches(path, each) for each in PATTERNS)}
        restored |= {f"{RESTORED_MANIFESTS}/{posixpath.basename(p)}": saved[p] for p in static_pods(saved)}
    return restored


def matches(path: str, pattern: str) -> bool:
    """Return whether a shell would expand the pattern to this path."""
    directory, name = posixpath.split(path)
    return directory == posixpath.dirname(pattern) and name[:1] != "." and fnmatch.fnmatchcase(path, pattern)


def read(host: HostView, paths: Iterable[str]) -> dict[str, SavedFile]:
    """Read the given files, those that match PATTERNS, and user-managed static pods, if they exist."""
    patterns = (*PATTERNS, MANIFESTS)
    directories = dict.fromkeys(map(posixpath.dirname, patterns))
    listed = (f"{directory}/{name}" for directory in directories for name in host.listdir(directory))
    saved = {}
    for path in (*paths, *(path for path in listed if any(matches(path, each) for each in patterns))):
        target = files.resolve_links(host, path)
        stat = host.stat(target)
        if stat is not None and stat.kind == "file" and stat.size <= MAX_FILE_BYTES:
            mask = 0o777 if stat.mode & 0o077 and _is_reachable(host, target) else 0o700
            saved[path] = SavedFile(host.read(path) or b"", stat.mode & mask)
    return {
        path: file for path, file in saved.items() if not matches(path, MANIFESTS) or _pod_name(file.data)
    }


def _is_reachable(host: HostView, path: str) -> bool:
    """Return whether every user may enter all directories above the file. A linked one counts as closed."""
    stats = host.stats(tuple(map(str, PurePosixPath(path).parents[:-1]))).values()
    return all(stat is not None and stat.kind == "dir" and stat.mode & 0o001 for stat in stats)
