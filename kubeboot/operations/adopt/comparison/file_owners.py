"""Files that a static pod mounts, and that root cannot open once it has dropped its capabilities.

kubeadm's containers keep CAP_DAC_OVERRIDE, so they work after the `chown -R etcd:etcd` of a CIS benchmark.
"""

from __future__ import annotations

import functools
import json
import posixpath
from collections.abc import Iterator, Mapping

from kubeboot.config.spec import Patch
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.host.model import Stat
from kubeboot.operations.adopt.comparison import documents, static_pods
from kubeboot.operations.adopt.comparison.static_pods import PodChange
from kubeboot.preflight.model import Finding, read_each

_DEPTH, _WIDTH = 6, 1000
"""Limits of the search, for a pod that mounts a large directory."""
_READ, _WRITE, _SEARCH = 4, 2, 1


def find_inaccessible(host: HostView, change: PodChange) -> str | None:
    """Return the first inaccessible file and its owner, or None if the future pod can open everything."""
    pod, name = documents.normalize(change.future), change.pod.name
    container = pod["spec"]["containers"][name]
    capabilities = container.get("securityContext", {}).get("capabilities", {})
    if "ALL" not in capabilities.get("drop", ()) or "DAC_OVERRIDE" in capabilities.get("add", ()):
        return None
    paths = dict.fromkeys(static_pods.flag_paths(pod, name).values(), False)
    for point, mount in container["volumeMounts"].items():
        path = static_pods.host_path(pod, name, point)
        if path and path not in change.present:  # these have the distribution's public certificates
            paths[path] = not mount.get("readOnly")
    return next(_search(host, paths), None)


def _search(host: HostView, paths: Mapping[str, bool]) -> Iterator[str]:
    """Yield the inaccessible files. `paths` maps each path to whether it is mounted for writing."""
    for _ in range(_DEPTH):
        stats = batch_reads.fetch_and_read(host, functools.partial(host.stats, tuple(paths)[:_WIDTH]))
        found = {path: stat for path, stat in stats.items() if stat}
        for path, stat in found.items():
            if not _is_accessible(stat, is_written=paths[path]):
                yield f"{path} (owner {stat.uid}:{stat.gid}, mode {stat.mode:04o})"
        directories = [path for path, stat in found.items() if stat.kind == "dir"]
        listings = batch_reads.fetch_and_read(host, functools.partial(read_each, host.listdir, directories))
        paths = {
            posixpath.join(posixpath.dirname(path), stat.target): paths[path]
            for path, stat in found.items()
            if stat.target
        } | {f"{path}/{name}": paths[path] for path, names in listings.items() for name in names}
        if not paths:
            return


def _is_accessible(stat: Stat, *, is_written: bool) -> bool:
    """Return whether root has access. A socket (of a KMS plugin) must be writable in any mount."""
    granted = stat.mode >> (6 if stat.uid == 0 else 3 if stat.gid == 0 else 0)
    needs_write = stat.kind == "other" or (is_written and (stat.uid != 0 or stat.kind == "dir"))
    needed = _READ | (_WRITE if needs_write else 0) | (_SEARCH if stat.kind == "dir" else 0)
    return stat.kind == "link" or granted & needed == needed


def keeping_patch(component: str) -> Patch:
    """Return the patch with which a component keeps the runtime's default capabilities."""
    container = {"name": component, "securityContext": {"capabilities": None}}
    return Patch.model_validate(
        {"target": component, "patch": json.dumps({"spec": {"containers": [container]}})}
    )


def find_other_user(change: PodChange) -> Iterator[Finding]:
    """Report a component that does not run as root, since it could not read the keys that kubeboot writes."""
    spec, name = documents.normalize(change.future)["spec"], change.pod.name
    context = {**spec.get("securityContext", {}), **spec["containers"][name].get("securityContext", {})}
    if user := context.get("runAsUser"):
        yield Finding(
            "ControlPlaneUser",
            f"{name} runs as user {user}, but only root can read the keys that kubeboot writes",
            f"remove runAsUser and runAsNonRoot from {change.pod.path}",
        )
