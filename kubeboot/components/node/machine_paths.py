"""The paths that a configuration refers to and that the user must provide on a machine.

Paths are taken from the finished manifests and kubelet settings, so that those of patches count too.
"""

from __future__ import annotations

import dataclasses
import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import PurePosixPath
from typing import Any, Literal

from kubeboot.base import yaml_text
from kubeboot.base.paths import KUBELET_DIR, KUBERNETES_DIR, PKI_DIR
from kubeboot.components.control_plane import control_plane_pods, static_pod
from kubeboot.components.control_plane.static_pod import StaticPod
from kubeboot.components.etcd import data, stacked_etcd
from kubeboot.components.kubelet import config as kubelet_config
from kubeboot.config import derived
from kubeboot.config.node import NodeSettings
from kubeboot.config.patches import user_patches
from kubeboot.config.spec import ClusterSpec
from kubeboot.pki import profiles
from kubeboot.steps.files import EnsureFile

Kind = Literal["file", "dir", "other", "any"]

_FILE_FLAG = re.compile(
    r".*(file|config|-conf|-manifest|-filepath-\w+|-mounter-path|-certificate-authority)"
    r"|kubelet-client-(certificate|key)|tls-sni-cert-key|discovery-(cert|key|cacert)"
)
_OUTPUT_FLAGS = frozenset({"lock-file"})
_DIRECTORY_FLAGS = frozenset({"image-credential-provider-bin-dir"})
_KUBELET_FIELDS = {
    "resolvConf": "resolv-conf",
    "tlsCertFile": "tls-cert-file",
    "tlsPrivateKeyFile": "tls-private-key-file",
}
"""The settings that specify a file, each with its equivalent flag."""
_RELOADED = re.compile(
    r"tls-.*|.*client-ca-file|cluster-signing-.*|(proxy|kubelet)-client-.*|etcd-(cert|key)file"
    r"|(peer-)?(client-)?(cert|key|crl)-file|(authentication|authorization)-config|resolv-conf|.*-(dir|path)"
)
"""Flags whose files a component reads again while it runs."""
_VOLUME_KINDS: Mapping[str, Kind] = {
    "": "any", "File": "file", "Directory": "dir", "Socket": "other", "CharDevice": "other",
    "BlockDevice": "other",
}  # fmt: skip
"""The types of hostPath volumes that the kubelet does not create."""
CA_STORES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
)
"""The system's CA certificates on Debian, RHEL and SUSE. A Go program loads them once."""


@dataclasses.dataclass(frozen=True)
class MachinePath:
    """A path that `component` reads because of `setting`."""

    component: str
    setting: str
    path: str
    kind: Kind = "file"
    is_read_once: bool = False
    """The component reads the path only at startup, and kubeboot does not restart it after a change."""
    is_mounted: bool = True
    """False if no volume mounts the path into the component's container."""


def list_paths(spec: ClusterSpec, node: NodeSettings) -> tuple[MachinePath, ...]:
    """Return the paths for a machine of this role, without the files that kubeboot writes."""
    runs_etcd = node.role == "etcd" or (node.role == "control_plane" and spec.etcd.external is None)
    paths = [
        *(_node_paths(spec, node) if node.is_node else ()),
        *(_etcd_paths(spec, node) if runs_etcd else ()),
        *(_control_plane_paths(spec, node) if node.role == "control_plane" else ()),
    ]
    if spec.registry_credentials_file:
        paths.append(MachinePath("kubelet", "registryCredentialsFile", spec.registry_credentials_file))
    written = _written_paths(spec, node) if paths else set()
    return tuple(each for each in dict.fromkeys(paths) if each.path not in written or not each.is_mounted)


def _written_paths(spec: ClusterSpec, node: NodeSettings) -> set[str]:
    """Return kubeboot's files and their directories. The files for an external etcd are checked elsewhere."""
    paths = {f"{PKI_DIR}/ca.crt", node.resolv_conf, f"{KUBERNETES_DIR}/kubelet.conf"}
    if node.role in ("control_plane", "etcd"):
        rows = (*profiles.AUTHORITIES, *profiles.CERTIFICATES)
        paths |= {f"{PKI_DIR}/{row.file}.{suffix}" for row in rows for suffix in ("crt", "key")}
        paths |= {f"{PKI_DIR}/sa.key", f"{PKI_DIR}/sa.pub", spec.etcd.data_dir, data.LINK}
        paths |= {row.path for row in profiles.IDENTITIES}
        paths |= {profiles.component_kubeconfig(row.name) for row in profiles.IDENTITIES if row.local}
        paths |= {value for _, value in derived.encryption_flags(spec)}
        steps = control_plane_pods.api_server_file_steps(spec, node)
        paths |= {step.path for step in steps if isinstance(step, EnsureFile)}
    if external := spec.etcd.external:
        paths |= {external.ca_file, external.cert_file, external.key_file}
    return paths | {posixpath.dirname(path) for path in paths}


def _node_paths(spec: ClusterSpec, node: NodeSettings) -> Iterator[MachinePath]:
    for registry in spec.registries:
        if registry.ca_file:
            yield MachinePath("containerd", f"caFile of the registry {registry.host}", registry.ca_file)
    patches = user_patches.for_target(spec, user_patches.KUBELET)
    settings = user_patches.apply(kubelet_config.kubelet_config(spec), patches) if patches else spec.kubelet
    settings = {**settings, **node.pools.kubelet}
    for field, flag in _KUBELET_FIELDS.items():
        if settings.get(field) and flag not in dict(node.kubelet_arguments):
            yield MachinePath("kubelet", f"kubelet.{field}", posixpath.join(KUBELET_DIR, settings[field]))
    yield from flag_paths("kubelet", node.kubelet_arguments)


def _etcd_paths(spec: ClusterSpec, node: NodeSettings) -> Iterator[MachinePath]:
    snapshots = spec.etcd.snapshots
    if snapshots.enabled and snapshots.s3 and snapshots.s3.ca_file:
        yield MachinePath("the upload of snapshots", "etcd.snapshots.s3.caFile", snapshots.s3.ca_file)
    if spec.etcd.extra_args or spec.etcd.extra_volumes or spec.patches.inline:
        yield from _pod_paths(stacked_etcd.pod(spec, node, ""))


def _control_plane_paths(spec: ClusterSpec, node: NodeSettings) -> Iterator[MachinePath]:
    for section, pod, more in (
        (spec.api_server, control_plane_pods.api_server_pod(spec, node, ""), tuple(_admission_paths(spec))),
        (spec.controller_manager, control_plane_pods.controller_manager_pod(spec, ""), ()),
        (spec.scheduler, control_plane_pods.scheduler_pod(spec, ""), ()),
    ):
        if section.extra_args or section.extra_volumes or spec.patches.inline or more:
            yield from _pod_paths(static_pod.with_patches(pod, spec), more)


def _admission_paths(spec: ClusterSpec) -> Iterator[MachinePath]:
    for plugin in spec.admission.config.get("plugins") or ():
        if plugin.get("path") and not plugin.get("configuration"):
            path = posixpath.join(posixpath.dirname(derived.ADMISSION_CONFIG), plugin["path"])
            setting = f"the admission plugin {plugin.get('name')}"
            yield MachinePath("kube-apiserver", setting, posixpath.normpath(path), is_read_once=True)


def flag_paths(component: str, flags: Iterable[tuple[str, str]]) -> Iterator[MachinePath]:
    """Yield the files and directories that a component reads because of these flags."""
    flags = tuple(flags)
    for name, value in flags:
        if name in _DIRECTORY_FLAGS or (_FILE_FLAG.fullmatch(name) and name not in _OUTPUT_FLAGS):
            values = value.partition(":")[0].split(",") if name == "tls-sni-cert-key" else [value]
            is_reloaded = _RELOADED.fullmatch(name) or (f"{name}-automatic-reload", "true") in flags
            kind: Kind = "dir" if name in _DIRECTORY_FLAGS else "file"
            for path in (posixpath.normpath(posixpath.join("/", text)) for text in values if text):
                if not path.startswith("/dev/"):
                    yield MachinePath(component, f"--{name}", path, kind, not is_reloaded)


def _pod_paths(pod: StaticPod, more: Iterable[MachinePath] = ()) -> Iterator[MachinePath]:
    manifest = yaml_text.load(pod.render("", [volume.path for volume in pod.volumes]))["spec"]
    container: Mapping[str, Any] = next(
        (each for each in manifest["containers"] if each.get("name") == pod.name), {}
    )
    sources = {volume.get("name"): volume.get("hostPath") or {} for volume in manifest.get("volumes") or ()}
    mounts = container.get("volumeMounts") or ()
    writable = {mount.get("name") for mount in mounts if not mount.get("readOnly")}
    words = (*(container.get("command") or ())[1:], *(container.get("args") or ()))
    flags = (static_pod.unescape(str(word)).lstrip("-").partition("=")[::2] for word in words)
    for inside in (*flag_paths(pod.name, flags), *more):
        if outside := _on_machine(inside, mounts, sources):
            yield dataclasses.replace(outside, is_read_once=False) if outside.path in pod.inputs else outside
    for name, source in sources.items():
        kind = _VOLUME_KINDS.get(source.get("type") or "")
        if source.get("path") and kind and not (kind == "any" and name in writable):
            yield MachinePath(pod.name, f"the volume {name}", posixpath.normpath(source["path"]), kind)


def _on_machine(
    inside: MachinePath, mounts: Iterable[Mapping[str, Any]], sources: Mapping[str, Mapping[str, str]]
) -> MachinePath | None:
    """Translate a container path to a host path. Return None if its volume is not a hostPath."""
    path = PurePosixPath(inside.path)
    around = [mount for mount in mounts if path.is_relative_to(mount.get("mountPath", ""))]
    if not around:
        return dataclasses.replace(inside, is_mounted=False)
    mount = max(around, key=lambda each: len(each["mountPath"]))
    source = sources.get(mount.get("name", ""), {}).get("path")
    if not source:
        return None
    outside = PurePosixPath(source, mount.get("subPath", ""), path.relative_to(mount["mountPath"]))
    return dataclasses.replace(inside, path=str(outside))
