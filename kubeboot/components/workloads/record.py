"""What a command is waiting for, which it stores in the cluster so that later runs of any command know it."""

from __future__ import annotations

import base64
import dataclasses
import gzip
import json
import zlib
from collections.abc import Sequence

from kubeboot.components.workloads.replicas import Workload
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import Api, ApiView, Object
from kubeboot.kube.records.workload_records import PREFIX

_KEY = "awaited.json.gz"
"""It is compressed, because a ConfigMap holds 1 MiB, and a network switch concerns all workloads."""


@dataclasses.dataclass(frozen=True)
class Row:
    """A workload that must have `ready` ready pods again. A DaemonSet has a row for each `node`."""

    workload: Workload
    node: str
    ready: int
    generation: int


@dataclasses.dataclass(frozen=True)
class Awaited:
    """The Nodes that are being `disrupted`, all disrupted workloads, and the Nodes that were `ready`."""

    disrupted: Sequence[str] = ()
    workloads: Sequence[Row] = ()
    ready: Sequence[str] = ()


def read(api: ApiView, command: str) -> Awaited | None:
    """Return what the last run of this command has left."""
    stored = api.get("v1", "ConfigMap", PREFIX + command, KUBE_SYSTEM)
    return None if stored is None else _decode(stored)


def read_all(api: ApiView) -> dict[str, Awaited]:
    """Return the record of each command that has left one, with one request."""

    def keep(stored: Object) -> tuple[str, Awaited] | None:
        name = str(stored["metadata"]["name"])
        return (name.removeprefix(PREFIX), _decode(stored)) if name.startswith(PREFIX) else None

    return dict(filter(None, api.list("v1", "ConfigMap", KUBE_SYSTEM, keep=keep)))


def describe(command: str) -> str:
    """Name the runs that write this command's record."""
    return f"run of kubeboot {'node remove' if command == 'remove' else command}"


def _decode(stored: Object) -> Awaited:
    """A damaged record is an empty one."""
    try:
        data = json.loads(gzip.decompress(base64.b64decode(stored["binaryData"][_KEY])))
        rows = [
            Row(Workload(**r["workload"]), r["node"], r["ready"], r["generation"]) for r in data["workloads"]
        ]
        return Awaited(data["disrupted"], rows, data["ready"])
    except (EOFError, KeyError, OSError, TypeError, ValueError, zlib.error):
        return Awaited()


def write(api: Api, command: str, awaited: Awaited) -> None:
    """Replace the record."""
    data = gzip.compress(json.dumps(dataclasses.asdict(awaited)).encode(), mtime=0)
    meta = {"name": PREFIX + command, "namespace": KUBE_SYSTEM}
    content = {_KEY: base64.b64encode(data).decode()}
    api.apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta, "binaryData": content})


def delete(api: Api, command: str) -> None:
    """Delete the record, once nothing is left to wait for."""
    api.delete("v1", "ConfigMap", PREFIX + command, KUBE_SYSTEM)
