"""The control plane files that a backup contains in addition to the snapshot."""

from __future__ import annotations

import fnmatch
import posixpath
from collections.abc import Iterable

from kubeboot.components.backup.archive import MAX_FILE_BYTES, SavedFile
from kubeboot.components.cluster import cluster_description
from kubeboot.components.etcd import external_etcd
from kubeboot.components.node import machine_paths
from kubeboot.components.rotation.rotation_steps import DIRECTORY as ROTATION_DIRECTORY
from kubeboot.components.rotation.rotation_steps import SIGNING_CERTIFICATE
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import View
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import NoApi
from kubeboot.pki import sealed
from kubeboot.pki.profiles import PKI_DIRECTORY
from kubeboot.steps import files

FORMER_ENCRYPTION = f"{PKI_DIRECTORY}/encryption-*"
PATTERNS = (FORMER_ENCRYPTION, f"{ROTATION_DIRECTORY}/*", SIGNING_CERTIFICATE)
"""Shell patterns for the keys that rotations leave behind, or need while they are in progress."""
_PER_MACHINE = frozenset(
    {"kubelet.resolvConf", "kubelet.tlsCertFile", "kubelet.tlsPrivateKeyFile", "--resolv-conf",
     "--tls-cert-file", "--tls-private-key-file"}
)  # fmt: skip


def required(spec: ClusterSpec) -> tuple[str, ...]:
    """Return the keys without which the cluster cannot be restored."""
    external = external_etcd.certificate_files(spec.etcd.external) if spec.etcd.external else {}
    encryption = (sealed.ENCRYPTION_CONFIG,) if spec.api_server.encrypt_secrets else ()
    names = (*sealed.shared_files(bool(external)), *encryption)
    return tuple(external.get(name, f"{PKI_DIRECTORY}/{name}") for name in names)


def configured(spec: ClusterSpec, node: NodeSettings) -> tuple[str, ...]:
    """Return the user-managed files that the configuration refers to for a machine of this role."""
    paths = [
        each.path
        for each in machine_paths.list_paths(spec, node)
        if each.kind in ("file", "any") and not (each.component == "kubelet" and each.setting in _PER_MACHINE)
    ]
    store = spec.etcd.snapshots.s3
    if store is not None and node.role in ("control_plane", "etcd"):
        paths += filter(None, (store.credentials_file, store.ca_file))
    return tuple(dict.fromkeys(paths))


def optional(spec: ClusterSpec, node: NodeSettings) -> tuple[str, ...]:
    """Return the files that a backup contains if the machine has them, apart from PATTERNS."""
    return (cluster_description.PATH, *configured(spec, node))


def matches(path: str, pattern: str) -> bool:
    """Return whether a shell would expand the pattern to this path."""
    return posixpath.dirname(path) == posixpath.dirname(pattern) and fnmatch.fnmatchcase(path, pattern)


def read(host: HostView, paths: Iterable[str]) -> dict[str, SavedFile]:
    """Read the given files and those that match PATTERNS, if they exist."""
    directories = dict.fromkeys(map(posixpath.dirname, PATTERNS))
    listed = (f"{directory}/{name}" for directory in directories for name in host.listdir(directory))
    saved = {}
    for path in (*paths, *(path for path in listed if any(matches(path, each) for each in PATTERNS))):
        stat = host.stat(files.resolve_links(View(host, NoApi()), path))
        if stat is not None and stat.kind == "file" and stat.size <= MAX_FILE_BYTES:
            saved[path] = SavedFile(host.read(path) or b"", stat.mode & 0o777)
    return saved
