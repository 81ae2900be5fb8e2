"""Copying etcd's data before the kubelet starts a joining member, which saves 7 s.

etcd 3.7 publishes its name to the other members as soon as it knows the leader. A member without data then
receives the leader's snapshot, which often contains the name already, so that the request gets no response:
etcd repeats it after 7 s (`ReqTimeout`), and opens its client port only then. A member that starts with data
gets the response at once. So the manifest's container runs first without a pod and copies the data. It is a
learner, on which the quorum does not depend, and it exits before the kubelet starts the pod.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any

from kubeboot.base import yaml_text
from kubeboot.components.control_plane import static_pod
from kubeboot.components.etcd.learner import quorum_read_problem
from kubeboot.config import memory
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.host.model import CONTAINER_PREFIX, StandaloneContainer, container_log
from kubeboot.steps import files
from kubeboot.steps.restarts import KUBELET_UNIT

COPY = "etcd/copy"
COPIED = "etcd/copied"
CONTAINER_ID = f"{CONTAINER_PREFIX}etcd-copy"
LOG = container_log(CONTAINER_ID)
_IDLE = ("inactive", "failed")
_LOG_LINES = 8
_SUPPORTED_FIELDS = frozenset(
    {"name", "image", "imagePullPolicy", "command", "ports", "livenessProbe", "readinessProbe",
     "startupProbe", "resources", "securityContext", "volumeMounts", "env"}
)  # fmt: skip
"""The container fields that work without a kubelet or do not matter to etcd."""
_DISPENSABLE_VARIABLES = tuple({"name": name, "value": value} for name, value in memory.ALL)
"""The copy runs without variables, because they may be secret and other users can read a command line."""


@dataclasses.dataclass(frozen=True)
class DataCopied:
    """The data is copied, or the container has failed: the pod will fail in the same way, with an error."""

    address: str
    deadline: float = 240.0
    sentence: str = "etcd to copy the data from its leader"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        if view.host.stat(LOG) is None:
            return None
        problem = quorum_read_problem(view, self.address)
        return problem if problem and _is_running(view.host) else None

    def explain(self, view: View) -> str:
        log = (view.host.read(LOG) or b"").decode(errors="replace")
        return "\n".join(("etcd:", *log.splitlines()[-_LOG_LINES:]))


class CopyData(Step):
    """etcd has its data or is copying it. If the kubelet is already running, the pod copies it (slower)."""

    manifest: str
    data_dir: str
    has_containerd: bool = True
    """With an external runtime the pod copies the data too."""

    def check(self, view: View, values: Values) -> Check:
        if not self.has_containerd or view.host.stat(f"{self.data_dir}/member") or view.host.stat(LOG):
            return Ok()
        if view.host.unit(KUBELET_UNIT).active not in _IDLE:
            return Ok()
        if view.host.stat(self.manifest) and copy_container(view.host, self.manifest) is None:
            return Ok()
        return Drift(f"copy etcd's data to {self.data_dir}")

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_tree(view, self.data_dir)

    def apply(self, target: Target, values: Values) -> None:
        etcd = copy_container(target.host, self.manifest)
        if etcd is not None:
            target.host.start_container(etcd)


def copy_container(view: HostView, manifest: str) -> StandaloneContainer | None:
    """Return the manifest's container, or None if there is no manifest or a patch requires a kubelet."""
    data = view.read(manifest)
    spec: dict[str, Any] = yaml_text.load(data)["spec"] if data and static_pod.read_container(data) else {}
    if not data or not _is_supported(spec):
        return None
    etcd = spec["containers"][0]
    paths = {volume["name"]: volume["hostPath"]["path"] for volume in spec["volumes"]}
    bind_mounts = tuple(
        (paths[mount["name"]], mount["mountPath"], _mode(mount)) for mount in etcd["volumeMounts"]
    )
    if not all(view.stat(path) for path, _, _ in bind_mounts):
        return None
    command = tuple(static_pod.unescape(str(word)) for word in etcd["command"])
    return StandaloneContainer(CONTAINER_ID, str(etcd["image"]), command, bind_mounts)


def _is_supported(spec: Mapping[str, Any]) -> bool:
    """Return whether the pod is a single container that runs as root with only flags and host paths."""
    contexts = [part.get("securityContext") or {} for part in (spec, *spec["containers"])]
    return (
        len(spec["containers"]) == 1
        and spec.keys().isdisjoint({"initContainers"})
        and spec["containers"][0].keys() <= _SUPPORTED_FIELDS
        and all(each in _DISPENSABLE_VARIABLES for each in spec["containers"][0].get("env") or ())
        and all("hostPath" in volume for volume in spec.get("volumes") or ())
        and not any("runAsUser" in context for context in contexts)
    )


def _mode(mount: Mapping[str, Any]) -> str:
    return "ro" if mount.get("readOnly") else "rw"


def _is_running(view: HostView) -> bool:
    etcd = StandaloneContainer(CONTAINER_ID, "", ())
    return any(etcd.contains(process) for process in view.processes())
